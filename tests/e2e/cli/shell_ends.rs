//! A lock or job must not be handed over while its last holder's processes still run, and a script
//! must not release another script's lock.

use std::fs;

use super::shell_doubts::Shell;

/// A worker script that ignores SIGINT and SIGHUP, and takes half a second to exit after SIGTERM.
const WORKER: &str = "trap '' INT HUP; trap 'sleep 0.5; echo worker >> log; exit' TERM; touch began
while :; do sleep 0.1; done";

/// Returns a script that starts `command`, waits until its worker runs, and then runs `stop`. Job
/// control is on, because otherwise background jobs ignore SIGINT.
fn start_and_stop_script(command: &str, stop: &str) -> String {
    format!(
        "set -m; rm -f began log; {command} & run=$!
        until [ -e began ]; do sleep 0.05; done; {stop}; wait $run; echo next >> log; cat log"
    )
}

#[tokio::test]
async fn a_command_that_exits_normally_after_sighup_leaves_its_daemon_running() {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    let job = "trap \"touch go\" HUP; setsid sh worker & echo $! > pid; until [ -e go ]; do sleep 0.05; done; true";
    let text = start_and_stop_script(
        &format!("dsctl lock run l -- sh -c '{job}' >/dev/null 2>&1"),
        "kill -HUP $run",
    );
    assert_eq!(shell.run(&format!("{text}; kill -9 $(cat pid)")).await.expect(0).stdout, "next\n");
}

#[tokio::test]
async fn the_workers_of_a_job_exit_before_it_returns_to_the_queue() {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    shell.run("dsctl queue push q x").await.expect(0);
    let work = "dsctl queue work q --max-jobs 1 --grace 30s --stop-timeout 0";
    let command =
        format!("{work} -- sh -c 'echo $$ > pid; setsid sh worker & wait' >/dev/null 2>&1");
    for stop in ["kill $run", "kill -KILL $(cat pid)"] {
        let run = shell.run(&start_and_stop_script(&command, stop)).await;
        assert_eq!(run.stdout, "worker\nnext\n", "{stop}: {run}");
    }
}

#[tokio::test]
async fn a_closed_pipe_ends_the_worker_and_costs_no_job_an_attempt() {
    let shell = Shell::start();
    let text = "seq 20 | dsctl queue push q --lines --max-attempts 1 >/dev/null
        dsctl queue work q --drain -- sh -c 'cat; echo; until [ -e gone ]; do sleep 0.05; done' |
            { head -1; exec <&-; touch gone; }
        echo ${PIPESTATUS[0]}; dsctl queue stats q -o plain | cut -f 2-5";
    assert_eq!(shell.run(text).await.stdout, "1\n70\n19\t0\t0\t0\n");
}

#[tokio::test]
async fn a_script_that_failed_to_acquire_cannot_release_another_scripts_lock() {
    let shell = Shell::start();
    let job = "trap 'dsctl lock release deploy >/dev/null; echo $1 $?' EXIT
        timeout 60 dsctl lock acquire deploy --ttl 5m >/dev/null || exit
        touch held; until [ -e go ]; do sleep 0.05; done";
    fs::write(shell.folder().join("job"), job).unwrap();
    // Run the scripts in a shared process group, and then in separate groups.
    for control in ["+m", "-m"] {
        let text = format!(
            "set {control}; rm -f held go; sh job first & until [ -e held ]; do sleep 0.05; done
            sh job second; touch go; wait"
        );
        let run = shell.run(&text).await;
        assert_eq!(run.stdout, "second 77\nfirst 0\n", "{run}");
        assert!(run.stderr.contains("was not acquired by this shell"), "{run}");
    }
}

#[tokio::test]
async fn releasing_an_http_lock_without_its_token_needs_the_owner_flag() {
    let shell = Shell::start();
    let text = "release() { \"$@\" >/dev/null; echo $?; }
        curl -sX POST \"$DSCTL_ENDPOINTS/v1/lock/acquire/a?owner=ci&ttl=5m\" >/dev/null
        release env DSCTL_OWNER=ci dsctl lock release a; release dsctl lock release a --owner ci";
    assert_eq!(shell.run(text).await.stdout, "77\n0\n");
}

#[tokio::test]
async fn lock_run_names_the_holder_while_waiting_and_times_out_even_with_again() {
    let shell = Shell::start();
    let text = "dsctl lock acquire m --owner ann --ttl 5m >/dev/null
        dsctl lock run m --again --wait 0.2 -- true 2>/dev/null; echo $?
        dsctl lock run m -- true 2> said & until grep -q waiting said; do sleep 0.05; done
        kill $!; wait; cat said";
    let waiting = "waiting for m, held by ann (position 1)";
    let interrupted = "error: interrupted by signal 15; the request was abandoned while";
    assert_eq!(shell.run(text).await.stdout, format!("75\n{waiting}\n{interrupted} {waiting}\n"));
}

#[tokio::test]
async fn lock_run_with_no_wait_does_not_skip_its_command_during_the_lock_delay() {
    let shell = Shell::start();
    let text = "token=$(dsctl lock acquire l -o token); dsctl lock run l -n -E 0 -- echo held
        dsctl lock force-release l --token $token --reason gone >/dev/null
        dsctl lock run l -n -E 0 -- echo free";
    assert_eq!(shell.run(text).await.expect(0).stdout, "free\n");
}

#[tokio::test]
async fn a_signal_stops_the_workers_even_if_the_command_exits_before_dsctl_sees_it() {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    let job = "trap \"exit 1\" TERM; echo $$ > pid; sh worker & wait";
    let text = format!(
        "dsctl lock run l --ttl 1m -- sh -c '{job}' >/dev/null 2>&1 & run=$!
        until [ -e began ]; do sleep 0.05; done; pid=$(cat pid); kill -STOP $run
        until grep -q ') T' /proc/$run/stat; do sleep 0.05; done; kill $run $pid
        while [ -e /proc/$pid ]; do sleep 0.05; done
        kill -CONT $run; wait $run; echo next >> log; cat log; kill -KILL -- -$pid"
    );
    assert_eq!(shell.run(&text).await.stdout, "worker\nnext\n");
}

#[tokio::test]
async fn the_workers_of_a_job_that_fails_during_shutdown_exit_before_its_retry() {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    shell.run("dsctl queue push q x").await.expect(0);
    let job = "trap \"exit 1\" TERM; echo $$ > pid; sh worker & wait";
    let command = format!("dsctl queue work q --grace 30s -- sh -c '{job}' >/dev/null 2>&1");
    let run = shell.run(&start_and_stop_script(&command, "kill $run $(cat pid)")).await;
    assert_eq!(run.stdout, "worker\nnext\n", "{run}");
}

#[tokio::test]
async fn queue_work_stops_its_command_on_a_signal_even_if_stderr_is_blocked() {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    let text = "dsctl queue push q x >/dev/null; mkfifo pipe; exec 7<>pipe
        dd if=/dev/zero of=pipe bs=4096 oflag=nonblock
        dsctl queue work q --grace 30s --stop-timeout 0 -- sh worker >/dev/null 2>pipe 7<&- &
        until [ -e began ]; do sleep 0.05; done; kill $!
        until [ -s log ]; do sleep 0.05; done; exec 7<&-; wait; cat log";
    assert_eq!(shell.run(text).await.stdout, "worker\n");
}

#[tokio::test]
async fn sigttin_and_sigttou_do_not_suspend_dsctl_while_its_command_runs() {
    let text = "set -m; dsctl lock run l -- sh -c 'kill -TTIN $PPID; kill -TTOU $PPID' & wait $!";
    Shell::start().run(text).await.expect(0);
}

#[tokio::test]
async fn queue_work_survives_sigusr1_and_sigusr2() {
    let text = "dsctl queue push q x
        dsctl queue work q --max-jobs 1 -- sh -c 'kill -USR1 $PPID; kill -USR2 $PPID'";
    Shell::start().run(text).await.expect(0);
}

#[tokio::test]
async fn sigalrm_terminates_dsctl_and_a_command_that_ignores_the_signal() {
    let shell = Shell::start();
    let job = "trap '' ALRM; setsid sleep 600 & echo $! > pid; kill -ALRM $PPID; wait";
    fs::write(shell.folder().join("job"), job).unwrap();
    let text = "dsctl queue push q x >/dev/null
        for verb in 'lock run l' 'queue work q'; do
            dsctl $verb -- sh job >/dev/null 2>&1; echo $?; kill -0 $(cat pid) && echo left
        done
        dsctl lock acquire k --keepalive > held & until [ -s held ]; do sleep 0.05; done
        kill -ALRM $!; wait $!; echo $?";
    assert_eq!(shell.run(text).await.stdout, "142\n142\n142\n");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn workers_exit_before_the_lock_is_released_whichever_signal_ends_the_command() {
        let shell = Shell::start();
        fs::write(shell.folder().join("worker"), WORKER).unwrap();
        for (job, stop) in [
            ("sh worker & wait", "kill -INT $run"),
            ("sh worker & wait", "kill -HUP $run"),
            ("timeout 60 sh worker; true", "kill -TERM $run"),
            ("setsid sh worker & wait", "kill -QUIT $run"),
            ("echo $$ > pid; sh worker & wait", "kill -KILL $(cat pid)"),
            ("trap \"exit 143\" TERM; echo $$ > pid; sh worker & wait", "kill $(cat pid)"),
            ("trap \"exit 139\" TERM; echo $$ > pid; sh worker & wait", "kill $(cat pid)"),
            ("trap \"exit 141\" TERM; echo $$ > pid; sh worker & wait", "kill $(cat pid)"),
            ("trap \"exit 152\" TERM; echo $$ > pid; sh worker & wait", "kill $(cat pid)"),
            ("echo $$ > pid; sh worker & wait", "kill -RTMIN+3 $(cat pid)"),
        ] {
            let command = format!("dsctl lock run l --ttl 1m -- sh -c '{job}' >/dev/null 2>&1");
            let run = shell.run(&start_and_stop_script(&command, stop)).await;
            assert_eq!(run.stdout, "worker\nnext\n", "{job}; {stop}: {run}");
        }
    }

    #[tokio::test]
    async fn losing_the_job_lease_cuts_the_shutdown_grace_period_short() {
        let job = "trap \"touch asked\" TERM; touch began; while :; do sleep 0.1; done";
        let text = format!(
        "dsctl queue push q x --id j >/dev/null
        dsctl queue work q --lease 10s --grace 1h --stop-timeout 0 -- sh -c '{job}' >/dev/null 2>&1 &
        until [ -e began ]; do sleep 0.05; done; kill $!; until [ -e asked ]; do sleep 0.05; done
        dsctl queue job force-release q j --reason stuck; wait $!"
    );
        Shell::start().run(&text).await.expect(0);
    }
}
