//! How `lock run` and `queue work` stop a command: TERM once, the whole grace period, and KILL
//! before the next grant.

use std::fs;
use std::time::Duration;

use dsync_harness::process::node::http_get;
use dsync_harness::process::{Background, Cluster};

use super::shell_doubts::Shell;

/// A worker script that logs each SIGTERM, and takes `$1` tenths of a second to clean up after the
/// first one.
const WORKER: &str = "trap 'echo term >> log; asked=1' TERM; touch began
until [ -n \"$asked\" ]; do sleep 0.05; done
for _ in $(seq $1); do sleep 0.1; done; echo clean >> log";
const UNTIL_BEGUN: &str = "until [ -e began ]; do sleep 0.05; done";

fn shell_with_worker() -> Shell {
    let shell = Shell::start();
    fs::write(shell.folder().join("worker"), WORKER).unwrap();
    shell
}

#[tokio::test]
async fn an_earlier_sighup_does_not_delay_stopping_leftover_processes() {
    let job = "trap \"touch reloaded\" HUP; (trap : HUP; . ./worker) &
        until [ -e reloaded ]; do sleep 0.05; done; exit 1";
    let script = format!(
        "dsctl lock run l --grace 1h --stop-leftovers -- sh -c '{job}' sh 0 & {UNTIL_BEGUN}
        kill -HUP $!; wait; cat log"
    );
    assert_eq!(shell_with_worker().run(&script).await.stdout, "term\nclean\n");
}

#[tokio::test]
async fn a_standby_without_a_terminal_keeps_waiting_after_sighup() {
    let script = "token=$(dsctl lock acquire l --ttl 5m -o token)
        setsid dsctl lock run l --again -- echo leads 2> said & standby=$!
        until grep -q waiting said; do sleep 0.05; done; kill -HUP $standby; sleep 0.5
        dsctl lock release l --token $token >/dev/null; wait $standby; echo $?";
    assert_eq!(Shell::start().run(script).await.stdout, "leads\n0\n");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_command_of_a_suspended_dsctl_is_dead_before_the_next_grant() {
        let shell = Shell::start();
        // The file lock is free only when all processes are dead.
        let job = "exec 9> busy; flock 9; setsid sleep 60 & touch began; sleep 60; true";
        fs::write(shell.folder().join("job"), job).unwrap();
        for (first, next, code) in [
            ("lock run l --ttl 4s", "lock run l", 80),
            ("queue work q --lease 4s --max-jobs 1", "queue work q --max-jobs 1", 0),
        ] {
            let script = format!(
            "set -m; rm -f began; dsctl queue purge q --confirm q --yes >/dev/null; dsctl queue push q x >/dev/null
            dsctl {first} -- sh job >/dev/null 2>&1 & run=$!; set +m; {UNTIL_BEGUN}; kill -STOP -- -$run
            dsctl {next} -- sh -c 'flock -n busy echo alone; true' > seen; grep -c alone seen
            kill -CONT $run; wait -f $run; echo $?"
        );
            let run = shell.run(&script).await;
            assert_eq!(run.stdout, format!("1\n{code}\n"), "{first}: {run}");
        }
    }

    #[tokio::test]
    async fn a_worker_started_by_a_script_gets_its_grace_period_at_max_hold() {
        let shell = shell_with_worker();
        for job in [
            "sh worker 10",
            "dsctl lock run inner -- sh worker 10",
            "trap : TERM; setsid -w sh worker 0",
        ] {
            let script = format!(
                "rm -f log; dsctl lock run l --max-hold 9s -- sh -c '{job}; true'; echo $?; cat log
            dsctl lock run inner -n -- echo free"
            );
            let run = shell.run(&script).await;
            assert_eq!(run.stdout, "80\nterm\nclean\nfree\n", "{run}");
        }
    }

    #[tokio::test]
    async fn every_process_gets_exactly_one_sigterm_regardless_of_its_process_group() {
        let shell = shell_with_worker();
        for job in [
            "sh worker 5 & wait",
            "setsid sh worker 5 & wait",
            "setsid sh worker 5 & trap \"sleep 0.3; kill $!; wait\" TERM; wait",
            "setsid sh -c \"sh worker 5; true\" & wait",
            "dsctl lock run inner -- sh -c \"setsid sh worker 5 & wait\"; true",
        ] {
            for verb in ["lock run l --grace 20s", "queue work q --grace 20s --stop-timeout 0"] {
                let script = format!(
                    "rm -f began log; dsctl queue push q x >/dev/null
                dsctl {verb} -- sh -c '{job}' >/dev/null & {UNTIL_BEGUN}; kill $!; wait; cat log"
                );
                let run = shell.run(&script).await;
                assert_eq!(run.stdout, "term\nclean\n", "{verb}, {job}: {run}");
            }
        }
    }

    #[tokio::test]
    async fn the_grace_period_may_exceed_the_lease_while_renewals_succeed() {
        let script = format!(
            "dsctl lock run l --ttl 6s --grace 1m -- sh -c 'sh worker 70; true' & {UNTIL_BEGUN}
        kill $!; dsctl lock run l -- cat log"
        );
        assert_eq!(shell_with_worker().run(&script).await.stdout, "term\nclean\n");
    }

    #[tokio::test]
    async fn a_long_grace_period_does_not_stop_a_command_long_before_its_max_hold() {
        let script = "dsctl lock run l --ttl 6s --max-hold 24s --grace 24s -- sleep 17; echo $?";
        assert_eq!(shell_with_worker().run(script).await.stdout, "0\n");
    }

    #[tokio::test]
    async fn during_an_outage_a_worker_gets_its_grace_period_and_no_session_leaks() {
        let mut cluster = Cluster::start(1).await;
        let folder = cluster.folder().to_owned();
        fs::write(folder.join("worker"), WORKER).unwrap();
        let job = format!("cd '{}'; echo start >> log; sh worker 10; true", folder.display());
        let arguments = ["lock", "run", "l", "--again", "--ttl", "9s", "--", "sh", "-c", &job];
        let _leader = Background::start(&cluster.endpoints(), &arguments);
        let log = || fs::read_to_string(folder.join("log")).unwrap_or_default();
        cluster
            .wait_until("the worker", async || folder.join("began").exists().then_some(()))
            .await;
        cluster.kill_all();
        cluster.wait_until("its cleanup", async || log().contains("clean").then_some(())).await;
        // The first attempt to release the lock must fail.
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.spawn_all().await;
        let has_restarted = async || (log() == "start\nterm\nclean\nstart\n").then_some(());
        cluster.wait_until("the next start", has_restarted).await;
        let metrics = http_get(&cluster.node(0).metrics, "/metrics").await;
        let mut expirations =
            metrics.lines().filter(|line| line.starts_with("dsync_lock_expirations_total"));
        assert!(
            metrics.contains("dsync_lock_") && expirations.all(|line| line.ends_with(" 0")),
            "{metrics}"
        );
    }
}
