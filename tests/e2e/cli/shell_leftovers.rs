//! A lock or job stays leased while the background processes of its command run.

use std::fs;

use dsync_harness::source::root;

use super::shell_doubts::Shell;

const VERBS: [&str; 2] = ["lock run l", "queue work q --max-jobs 1"];
/// Shell functions: `await FILE TEXT` waits for a text, or until the last background job has ended.
/// `leased` prints the number of held locks and leased jobs.
const FUNCTIONS: &str = r#"
    await() { until grep -qs "$2" $1; do kill -0 $! 2>/dev/null || return; sleep 0.05; done; }
    leased() { echo $(($(dsctl lock list -o name | wc -l) + $(dsctl queue stats q -o json | jq .leased))); }
    rm -f said go log pid; dsctl queue purge q --confirm q --yes >/dev/null 2>&1
    dsctl queue push q x >/dev/null
"#;
/// A step that runs until the file `go` exists, or the test's folder is removed.
const STEP: &str = "trap 'echo stopped >> log; exit' TERM; echo $$ > pid
    until [ -e go ] || [ ! -e step ]; do sleep 0.05; done; echo finished >> log";
/// Starts a daemon, and waits until it has left the session.
const DAEMON: &str =
    "rm -f daemon; setsid sh -c 'echo $$ > daemon; exec sleep 90' >/dev/null 2>&1 &
    until [ -s daemon ]; do sleep 0.05; done";

/// Runs `job` under `verb` in the background, with its stderr in the file `said`, and then `script`.
async fn run_job(shell: &Shell, verb: &str, job: &str, script: &str, expected: &str) {
    for (name, text) in [("step", STEP), ("job", job)] {
        assert!(fs::write(shell.folder().join(name), text).is_ok());
    }
    let start = format!("set -m; dsctl {verb} -- bash job >/dev/null 2>said & set +m");
    let run = shell.run(&format!("{FUNCTIONS}{start}\n{script}; cat said >&2")).await;
    assert_eq!(run.stdout, expected, "{verb}, {job}: {run}");
}

#[tokio::test]
async fn the_lease_is_kept_until_background_processes_have_exited() {
    let shell = Shell::start();
    let script =
        "await said 'waiting for.*(pid '; leased; touch go; wait $!; echo $?; cat log; leased";
    for verb in VERBS {
        for job in ["sh step &", "(nohup sh step >/dev/null 2>&1 &)", "set -m; sh step &"] {
            run_job(&shell, verb, job, script, "1\n0\nfinished\n0\n").await;
        }
    }
}

#[tokio::test]
async fn a_leader_that_exits_stops_its_sidecar_but_not_its_daemon() {
    let job = format!("{DAEMON}; sh step & until [ -s pid ]; do sleep 0.05; done");
    let script =
        "await said waiting; touch go; wait $!; echo $?; cat log; kill $(cat daemon) && echo runs";
    run_job(&Shell::start(), "lock run l --again", &job, script, "0\nstopped\nruns\n").await;
}

#[tokio::test]
async fn a_zombie_that_a_daemon_never_reaps_is_not_awaited() {
    let job = "sh -c 'echo $$ > daemon; sleep 0.2 & exec setsid sleep 900' >/dev/null 2>&1 &";
    let script = "wait $!; echo $?; kill $(cat daemon)";
    run_job(&Shell::start(), "lock run l", job, script, "0\n").await;
}

/// By default, systemd sends TERM to every process of a service.
#[tokio::test]
async fn a_job_returns_to_the_queue_if_a_shutdown_terminates_its_awaited_processes() {
    let script = "await said waiting; kill $! $(cat guardian pid); wait $!; cat log
        dsctl queue stats q -o json | jq .ready";
    let job = "echo $PPID > guardian; sh step &";
    run_job(&Shell::start(), "queue work q", job, script, "stopped\n1\n").await;
}

#[tokio::test]
async fn the_output_of_a_background_process_is_part_of_the_result() {
    let text = "dsctl queue push q x --id j >/dev/null
        dsctl queue work q --max-jobs 1 --result -- bash -c 'echo text > >(sleep 1; tr a-z A-Z)'
        dsctl queue job wait q j";
    let run = Shell::start().run(text).await;
    assert!(run.expect(0).stdout.contains("TEXT"), "{run}");
}

#[tokio::test]
async fn the_curl_recipes_await_and_stop_background_processes() {
    let shell = Shell::start();
    let start = r#"source <(awk '/^```/ { code = /^```bash/; next } code' curl.md)
        nodes=("$DSCTL_ENDPOINTS") DS_TIMEOUT=30 DS_DRAIN=1
        strict() { set -euo pipefail; "$@"; }"#;
    let job = format!(
        "{DAEMON}; sh step & until [ -s pid ]; do sleep 0.05; done; echo $$ > command; exit $1"
    );
    assert!(fs::copy(root().join("docs/clients/curl.md"), shell.folder().join("curl.md")).is_ok());
    for (name, text) in [("step", STEP), ("job", &job)] {
        assert!(fs::write(shell.folder().join(name), text).is_ok());
    }
    // The pause gives a recipe that does not wait the time to release its lease.
    let ended = "await command .; while kill -0 $(cat command); do sleep 0.05; done; sleep 1";
    for (recipe, code, action, expected) in [
        ("with_lock l 60 0", 0, "leased; touch go", "1\n0\nfinished\n"),
        ("with_lock l 60 0", 0, "kill $!", "130\nstopped\n"),
        ("with_lock l 60 0", 0, "kill -HUP $!", "130\nstopped\n"),
        ("with_lock l 60 0", 3, ":", "3\nstopped\n"),
        ("strict with_lock l 60 0", 3, ":", "3\nstopped\n"),
        ("work q 60", 0, "kill -HUP $!; touch go", "0\nfinished\n"),
        ("strict work q 60", 0, "leased; touch go", "1\n0\nfinished\n"),
        ("work q 60", 0, "leased; touch go", "1\n0\nfinished\n"),
    ] {
        let text = format!(
            "{FUNCTIONS}{start}; rm -f command; {recipe} bash job {code} >/dev/null 2>&1 &
            {ended}; {action}; wait $!; echo $?; cat log; touch go; leased; kill $(cat daemon) && echo runs"
        );
        let run = shell.run(&text).await;
        assert_eq!(run.stdout, format!("{expected}0\nruns\n"), "{recipe}, {action}: {run}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn awaited_processes_that_were_killed_do_not_count_as_finished() {
        let shell = Shell::start();
        let job = "echo $PPID > guardian; sh step &";
        let gone = "while kill -0 $(cat pid) 2>/dev/null; do sleep 0.05; done";
        let suspend = format!("kill -STOP $! && {gone}; kill -CONT $!");
        let force = "dsctl lock force-release l --reason test --token \
        $(dsctl lock show l -o json | jq -r '.holders[0].token') >/dev/null";
        for (verb, cause, expected) in [
            ("lock run l", force, "80\n1\n"),
            ("lock run m", "kill -KILL $(cat guardian)", "137\n1\n"),
            ("lock run n --ttl 5s", &suspend, "80\n1\n"),
            ("queue work q --lease 5s --max-jobs 1", &suspend, "0\n1\n"),
        ] {
            let script = format!(
                "await said waiting; {cause}; wait -f $!; echo $?; {gone}
            dsctl queue stats q -o json | jq '.ready + .delayed + .leased'"
            );
            run_job(&shell, verb, job, &script, expected).await;
        }
    }

    #[tokio::test]
    async fn a_daemon_is_neither_awaited_nor_stopped_with_the_other_processes() {
        let shell = Shell::start();
        for verb in VERBS {
            let end = "wait $!; cat log; leased; kill $(cat daemon) && echo runs";
            let job = format!("{DAEMON}; sh step & until [ -s pid ]; do sleep 0.05; done");
            let script = format!("await said waiting; leased; touch go; {end}");
            run_job(&shell, verb, &job, &script, "1\nfinished\n0\nruns\n").await;
            run_job(&shell, verb, &format!("{job}; exit 1"), end, "stopped\n0\nruns\n").await;
        }
    }

    /// The daemon is like an ssh master with `ControlPersist`, and `cat` like its proxy.
    #[tokio::test]
    async fn a_process_that_only_serves_a_daemon_is_not_awaited() {
        let shell = Shell::start();
        let job = r#"python3 -c 'import os, subprocess, time
proxy = subprocess.Popen("cat; true", shell=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
open("daemon", "w").write(str(os.getpid()))
os.setsid()
time.sleep(900)' >/dev/null 2>&1 &"#;
        let script = "timeout 30 tail --pid=$! -f /dev/null; echo $?; kill $(cat daemon) && wait && echo runs";
        for verb in VERBS {
            run_job(&shell, verb, job, script, "0\nruns\n").await;
        }
        // This step has merely inherited the same pipes as the daemon.
        let job =
            "echo | { setsid sleep 90 <&0 & echo $! > daemon; sh step <&0 & } > >(exec setsid cat)";
        let script = "await said waiting; leased; touch go; wait $!; kill $(cat daemon); grep -ce --stop-leftovers said";
        run_job(&shell, "lock run l", job, script, "1\n1\n").await;
    }

    #[tokio::test]
    async fn a_job_that_is_stopped_after_its_command_succeeded_names_the_remaining_process() {
        let shell = Shell::start();
        let cause = "grep -c 'had succeeded, but left sleep (pid [0-9]*) running'";
        let script = format!("await said waiting; kill $!; wait $!; {cause} said");
        run_job(&shell, "queue work q --stop-timeout 0", "sleep 90 &", &script, "1\n").await;
        let text = format!(
            "dsctl queue push slow x --id j --time-limit 3s --max-attempts 1 >/dev/null
        dsctl queue work slow --max-jobs 1 -- sh -c 'sleep 90 &' >/dev/null
        dsctl queue dlq list slow -o json | {cause}"
        );
        let run = shell.run(&text).await;
        assert!(run.code == 0, "{run}");
    }

    /// A process can exit as soon as it gets TERM, and its name is then gone.
    #[tokio::test]
    async fn stopped_processes_are_reported_by_name() {
        let text = "for _ in $(seq 20); do
            dsctl lock run l --stop-leftovers -- sh -c 'sleep 90 & sleep 90 & sleep 90 &' 2>&1
        done | grep -oE '[a-z] [(]pid ' | wc -l";
        let run = Shell::start().run(text).await;
        assert_eq!(run.stdout, "60\n", "{run}");
    }

    #[tokio::test]
    async fn a_signal_stops_the_awaited_processes_and_is_not_a_success() {
        let shell = Shell::start();
        for (verb, signal, code) in [
            ("lock run l", "INT", 130),
            ("lock run l", "TERM", 143),
            ("queue work q --stop-timeout 0", "TERM", 0),
        ] {
            let script = format!(
                "await said waiting; kill -{signal} $!; wait $!; echo $?; cat log
            dsctl queue stats q -o json | jq .ready"
            );
            run_job(&shell, verb, "sh step &", &script, &format!("{code}\nstopped\n1\n")).await;
        }
    }

    /// The step becomes root, as with sudo, so the user who runs `dsctl` may not signal it.
    #[tokio::test]
    async fn the_lock_is_kept_for_a_process_of_another_user_that_cannot_be_stopped() {
        let shell = Shell::start();
        assert!(fs::write(shell.folder().join("step"), STEP).is_ok());
        let text = format!(
        "{FUNCTIONS}chmod 755 .; cp $(which dsctl setpriv) .; chmod 4755 setpriv
        setpriv --reuid=12345 --regid=12345 --clear-groups env HOME=/nonexistent \
            ./dsctl lock run l --grace 0 -- \
            sh -c './setpriv --reuid=0 sh step & until [ -s pid ]; do sleep 0.05; done; exit 3' 2>said &
        await said 'waiting for.*(pid '; leased; touch go; wait $!; echo $?; cat said >&2"
    );
        let run = shell.run(&text).await;
        assert_eq!(run.stdout, "1\n3\n", "{run}");
    }
}
