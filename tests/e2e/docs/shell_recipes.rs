//! Runs each recipe of `docs/use/locks.md` as written, and checks that it does what the page says.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::process::node::send;
use dsync_harness::process::ports::Ports;
use dsync_harness::process::{Background, Cluster, Plan, Run, binaries, dsctl};
use dsync_harness::source::root;
use rustix::process::Signal;

use super::documents::split_blocks_and_prose;

/// Starts a cluster with stubs of the scripts that the recipes call. Returns the cluster and the
/// recipe that contains `about`.
async fn set_up_recipe(about: &str) -> (Cluster, String) {
    let page = fs::read_to_string(root().join("docs/use/locks.md")).unwrap();
    let (_, section) = page.split_once("\n## Recipes for scripts\n").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let (found, _) = split_blocks_and_prose(section);
    assert_eq!(found.len(), 4, "each recipe has its test here");
    let recipe = found.into_iter().find(|block| block.commands.contains(about)).unwrap();
    let cluster = Cluster::start(1).await;
    for script in ["report.sh", "deploy.sh", "billing.sh", "transfer.sh"] {
        let path = cluster.folder().join(script);
        fs::write(&path, "#!/bin/sh\necho \"$DSYNC_LOCK_TOKEN $*\" >> ran\n").unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    (cluster, recipe.commands)
}

async fn run_shell(cluster: &Cluster, commands: &str) -> Run {
    let mut shell = Command::new("timeout");
    shell.args(["100", "sh", "-c", commands]).current_dir(cluster.folder()).env_clear();
    shell.env("PATH", binaries::search_path()).env("HOME", cluster.folder());
    shell.env("DSCTL_ENDPOINTS", cluster.endpoints());
    dsctl::run_command(shell).await
}

fn recorded_runs(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.folder().join("ran")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn the_cron_recipe_stops_a_background_process_that_never_ends() {
    let (cluster, commands) = set_up_recipe("--hold-at-least").await;
    fs::write(cluster.folder().join("report.sh"), "#!/bin/sh\nsleep 300 &\n").unwrap();
    let shortened = commands.replace("least 50", "least 1").replace("hold 6h", "hold 3");
    run_shell(&cluster, &shortened).await.expect(80);
    cluster.dsctl(&["lock", "acquire", "nightly/report", "-w", "60"]).await.expect(0);
}

#[tokio::test]
async fn the_deploy_recipe_does_not_run_without_the_lock() {
    let (cluster, commands) = set_up_recipe("--fencing-token").await;
    run_shell(&cluster, &commands).await.expect(0);
    let ran = recorded_runs(&cluster).concat();
    let (token, arguments) = ran.split_once(' ').unwrap();
    assert!(!token.is_empty() && arguments == format!("--fencing-token {token}"), "{ran}");
    cluster.dsctl(&["lock", "acquire", "deploy/prod", "--ttl", "1h"]).await.expect(0);
    let run = run_shell(&cluster, &commands.replace("--wait 30", "--wait 1")).await;
    assert!(run.expect(75).stdout.is_empty(), "{run}");
    assert_eq!(recorded_runs(&cluster).len(), 1, "it went on without the lock");
}

#[tokio::test]
async fn the_leader_recipe_reacquires_the_lock_after_losing_it() {
    let (cluster, commands) = set_up_recipe("--again").await;
    // Run the documented command line with a script that leads until it is stopped.
    let file = cluster.folder().join("ran").display().to_string();
    let leads = format!("#!/bin/sh\necho \"$DSYNC_LOCK_TOKEN\" >> {file}\nexec sleep 300\n");
    fs::write(cluster.folder().join("billing.sh"), leads).unwrap();
    let program = cluster.folder().join("billing.sh").display().to_string();
    let commands = commands.replace("./billing.sh", &program);
    let words: Vec<&str> = commands.split_whitespace().skip(1).collect();
    let mut leader = Background::start(&cluster.endpoints(), &words);
    let last = async || recorded_runs(&cluster).pop();
    let first = cluster.wait_until("it to lead", last).await;
    let force = ["lock", "force-release", "billing/leader", "--token", &first, "--reason", "test"];
    cluster.dsctl(&force).await.expect(0);
    let again = async || last().await.filter(|token| *token != first);
    cluster.wait_until("it to lead again", again).await;
    send(leader.id(), Signal::TERM);
    assert_eq!(leader.code().await, 143);
    cluster.dsctl(&["lock", "acquire", "billing/leader", "-n"]).await.expect(0);
}

#[tokio::test]
async fn the_transfer_recipe_takes_both_locks_or_none() {
    let (cluster, commands) = set_up_recipe("accounts/ada").await;
    run_shell(&cluster, &commands).await.expect(0);
    // The script records one line for the token of each lock.
    let ran = recorded_runs(&cluster);
    assert!(ran.len() == 2 && ran.concat().ends_with(" ada bob"), "{ran:?}");
    let list = ["lock", "list", "-o", "name"];
    assert_eq!(cluster.dsctl(&list).await.expect(0).stdout, "");
    // If another owner holds one of the locks, the recipe stops early and leaves that lock alone.
    cluster.dsctl(&["lock", "acquire", "accounts/bob", "--ttl", "1h"]).await.expect(0);
    run_shell(&cluster, &commands.replace("--wait 10", "--wait 1")).await.expect(75);
    assert_eq!(recorded_runs(&cluster), ran, "it went on without the lock");
    let held = cluster.dsctl(&list).await;
    assert_eq!(held.expect(0).stdout.trim(), "accounts/bob");
}

#[tokio::test]
async fn the_curl_recipe_reports_an_unreachable_redis() {
    let mut ports = Ports::claim();
    let lines = format!("STORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", ports.take());
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.spawn_all().await;
    let page = fs::read_to_string(root().join("docs/clients/curl.md")).unwrap();
    let functions = page.split("```").nth(1).unwrap().trim_start_matches("bash");
    let script = format!("{functions}\nnodes=($DSCTL_ENDPOINTS); DS_TIMEOUT=3 push q x");
    fs::write(cluster.folder().join("script"), script).unwrap();
    let run = run_shell(&cluster, "bash script").await;
    assert!(run.expect(1).stderr.contains("cannot be reached"), "{run}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_cron_recipe_runs_its_job_on_only_one_host() {
        let (cluster, commands) = set_up_recipe("--hold-at-least").await;
        for host in 0..3 {
            let run = run_shell(&cluster, &commands).await;
            run.expect(0);
            assert_eq!((run.stdout.as_str(), run.stderr.as_str()), ("", ""), "host {host}");
        }
        assert_eq!(
            recorded_runs(&cluster).len(),
            1,
            "the first host is done, and the lock is still held"
        );
        // A command that cannot start does not keep the lock, and a failed command keeps its exit code.
        let never = ["lock", "run", "y", "--hold-at-least", "1h", "--", "/nonexistent"];
        cluster.dsctl(&never).await.expect(127);
        cluster.dsctl(&["lock", "run", "y", "-n", "-E", "9", "--", "false"]).await.expect(1);
        // The lock is freed after `--hold-at-least`. Both durations must outlast a stall on a busy
        // machine.
        let short = ["lock", "run", "z", "--ttl", "5s", "--hold-at-least", "8", "--", "true"];
        cluster.dsctl(&short).await.expect(0);
        cluster.dsctl(&["lock", "acquire", "z", "-n", "-E", "9"]).await.expect(9);
        cluster.dsctl(&["lock", "acquire", "z", "-w", "60"]).await.expect(0);
        // The lock is freed at that time even if its lease is longer.
        let long = ["lock", "run", "v", "--ttl", "10m", "--hold-at-least", "1", "--", "true"];
        cluster.dsctl(&long).await.expect(0);
        cluster.dsctl(&["lock", "acquire", "v", "-w", "60"]).await.expect(0);
    }
}
