//! No process of a command outlives a killed `dsctl`, or `--stop-leftovers`.

use std::collections::BTreeSet;
use std::fs;

use super::shell_doubts::Shell;

/// A script that holds a file lock both in the foreground and in a daemon, which has its own
/// session and an empty environment.
const JOB: &str = "exec 9> busy; flock 9; (env -i setsid sleep 40 &); echo $PPID > guardian; touch began; sleep 40; true";

#[tokio::test]
async fn all_descendants_of_a_command_die_when_dsctl_is_killed() {
    let shell = Shell::start();
    fs::write(shell.folder().join("job"), JOB).unwrap();
    for (verb, victim) in [
        ("lock run a", "$!"),
        ("lock run b", "-$!"),
        ("lock run e", "$(cat guardian)"),
        ("lock run c -- dsctl lock run d", "$!"),
        ("queue work q --concurrency 2", "-$!"),
    ] {
        let script = format!(
            "set -m; rm -f began; dsctl queue push q x; dsctl {verb} -- sh job >/dev/null 2>&1 &
            until [ -e began ]; do sleep 0.05; done; kill -KILL -- {victim}; flock -w 20 busy true"
        );
        shell.run(&script).await.expect(0);
    }
}

#[tokio::test]
async fn a_daemon_is_stopped_only_on_request_or_after_a_signal() {
    let shell = Shell::start();
    let job = "setsid sleep 40 >/dev/null 2>&1 & echo $! > pid; exit $1";
    fs::write(shell.folder().join("job"), job).unwrap();
    for verb in ["lock run l", "queue work q --max-jobs 1"] {
        for (flag, code, fate, note) in [
            ("", 0, "runs", None),
            ("", 1, "runs", None),
            ("", 141, "gone", Some("exit code 141")),
            ("--stop-leftovers", 0, "gone", Some("stopping")),
            ("--stop-leftovers", 124, "gone", Some("stopping")),
        ] {
            let script = format!(
                "dsctl queue push q x >/dev/null; dsctl {verb} {flag} -- sh job {code}
                kill $(cat pid) 2>/dev/null && echo runs || echo gone"
            );
            let run = shell.run(&script).await;
            assert_eq!(
                (run.stdout.trim(), run.stderr.contains("(pid ")),
                (fate, note.is_some()),
                "{run}"
            );
            assert!(run.stderr.contains(note.unwrap_or_default()), "{run}");
        }
    }
}

#[tokio::test]
async fn a_guardian_starts_one_job_after_the_other() {
    let shell = Shell::start();
    // The long header of the last job does not fit into the buffer of the earlier guardian.
    let script = r"seq 20 | dsctl queue push q --lines >/dev/null
        dsctl queue push q 21 --header long=$(printf %08000d 0 | tr 0 '\001') >/dev/null
        dsctl queue work q --drain -- sh -c 'echo $PPID $(cat) $DSYNC_JOB_ID >&9' 9> log; cat log";
    let run = shell.run(script).await;
    let distinct = |column| {
        run.stdout.lines().filter_map(|line| line.split(' ').nth(column)).collect::<BTreeSet<_>>()
    };
    assert_eq!((distinct(1).len(), distinct(2).len()), (21, 21), "{run}");
    // A guardian is replaced every second.
    assert!((2..20).contains(&distinct(0).len()), "{run}");
}

#[tokio::test]
async fn a_guardian_that_is_killed_or_suspended_between_two_jobs_stops_no_job() {
    let shell = Shell::start();
    for signal in ["KILL", "STOP", "TERM"] {
        let script = format!(
            "rm -f guardian; dsctl queue push q x --id a{signal} >/dev/null
            dsctl queue work q --max-jobs 2 -- sh -c 'echo $PPID > guardian' &
            dsctl queue job wait q a{signal} >/dev/null; kill -{signal} $(cat guardian)
            dsctl queue push q y >/dev/null; wait $!"
        );
        let run = shell.run(&script).await;
        assert!(run.stderr.contains("2 jobs: 2 done"), "{run}");
    }
}

#[tokio::test]
async fn later_jobs_get_the_new_priority_of_a_busy_worker() {
    let script = r"seq 8 | dsctl queue push q --lines >/dev/null
        dsctl queue work q --drain -- sh -c 'nice >&9; renice -n 19 -p $DSYNC_DSCTL_PID; sleep 0.2' \
            9> log >/dev/null; tail -n 1 log";
    let run = Shell::start().run(script).await;
    assert_eq!(run.stdout.trim(), "19", "{run}");
}

#[tokio::test]
async fn a_reused_guardian_kills_its_job_but_not_the_daemon_of_an_earlier_one() {
    let shell = Shell::start();
    fs::write(shell.folder().join("stays"), JOB).unwrap();
    fs::write(shell.folder().join("quick"), "").unwrap();
    let daemon = "setsid sleep 40 >/dev/null 2>&1 & echo $! > pid";
    fs::write(shell.folder().join("daemon"), daemon).unwrap();
    for (queue, victim) in [("a", "$!"), ("b", "$(cat guardian)")] {
        let script = format!(
            "rm -f began; printf '%s\\n' daemon quick stays | dsctl queue push {queue} --lines >/dev/null
            dsctl queue work {queue} --max-jobs 3 -- sh -c 'exec sh $(cat)' >/dev/null 2>&1 &
            until [ -e began ]; do sleep 0.05; done; kill -KILL {victim}
            flock -w 20 busy true && kill $(cat pid)"
        );
        shell.run(&script).await.expect(0);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_signal_to_the_guardian_reaches_dsctl_once() {
        let shell = Shell::start();
        let start = "-- sh -c 'echo $PPID > guardian; sleep 3' & until [ -s guardian ]; do sleep 0.05; done";
        let alone = format!("dsctl lock run l {start}; kill $(cat guardian); wait $!; echo $?");
        assert_eq!(shell.run(&alone).await.stdout, "143\n");
        let both = format!(
            "rm guardian; dsctl queue push q x; dsctl queue work q {start}; (kill $! $(cat guardian)); wait"
        );
        let run = shell.run(&both).await;
        assert!(run.stderr.contains("1 job: 1 done"), "{run}");
    }
}
