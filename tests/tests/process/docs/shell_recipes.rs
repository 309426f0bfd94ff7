//! The recipes of `docs/use/locks.md`: each is run as it is, and does what the page says.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use dsync_core::node::Role;
use dsync_tests::process::node::send;
use dsync_tests::process::ports::Ports;
use dsync_tests::process::{Background, Cluster, Plan, Run, binaries, dsctl};
use dsync_tests::source::root;
use rustix::process::Signal;

use super::documents::blocks;

/// The recipes whose commands contain that, and a cluster with the scripts that they run.
async fn desk(about: &str) -> (Cluster, String) {
    let page = fs::read_to_string(root().join("docs/use/locks.md")).unwrap();
    let (_, section) = page.split_once("\n## Recipes for scripts\n").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let (found, _) = blocks(section);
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

async fn shell(cluster: &Cluster, commands: &str) -> Run {
    let mut shell = Command::new("timeout");
    shell.args(["100", "sh", "-c", commands]).current_dir(cluster.folder()).env_clear();
    shell.env("PATH", binaries::path()).env("HOME", cluster.folder());
    shell.env("DSCTL_ENDPOINTS", cluster.endpoints());
    dsctl::run_command(shell).await
}

fn ran(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.folder().join("ran")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn a_job_of_cron_runs_on_one_host() {
    let (cluster, commands) = desk("--hold-at-least").await;
    for host in 0..3 {
        let run = shell(&cluster, &commands).await;
        run.expect(0);
        assert_eq!((run.stdout.as_str(), run.stderr.as_str()), ("", ""), "host {host}");
    }
    assert_eq!(ran(&cluster).len(), 1, "the first host is done, and the lock is still held");
    // A command that never ran holds nothing, and one that failed says so.
    let never = ["lock", "run", "y", "--hold-at-least", "1h", "--", "/nonexistent"];
    cluster.dsctl(&never).await.expect(127);
    cluster.dsctl(&["lock", "run", "y", "-n", "-E", "9", "--", "false"]).await.expect(1);
    // It is over after that time. Both durations must outlast a stall on a busy machine.
    let short = ["lock", "run", "z", "--ttl", "5s", "--hold-at-least", "8", "--", "true"];
    cluster.dsctl(&short).await.expect(0);
    cluster.dsctl(&["lock", "acquire", "z", "-n", "-E", "9"]).await.expect(9);
    cluster.dsctl(&["lock", "acquire", "z", "-w", "60"]).await.expect(0);
    // And not only after its lease, if that is longer.
    let long = ["lock", "run", "v", "--ttl", "10m", "--hold-at-least", "1", "--", "true"];
    cluster.dsctl(&long).await.expect(0);
    cluster.dsctl(&["lock", "acquire", "v", "-w", "60"]).await.expect(0);
}

#[tokio::test]
async fn a_deployment_stops_without_the_lock() {
    let (cluster, commands) = desk("--fencing-token").await;
    shell(&cluster, &commands).await.expect(0);
    assert!(ran(&cluster).concat().trim().starts_with("--fencing-token "), "{:?}", ran(&cluster));
    cluster.dsctl(&["lock", "acquire", "deploy/prod", "--ttl", "1h"]).await.expect(0);
    let run = shell(&cluster, &commands.replace("--wait 30", "--wait 1")).await;
    assert!(run.expect(75).stdout.is_empty(), "{run}");
    assert_eq!(ran(&cluster).len(), 1, "it went on without the lock");
}

#[tokio::test]
async fn one_that_lost_the_lead_stands_in_line_again() {
    let (cluster, commands) = desk("--again").await;
    // The page's own words, with a command that leads until it is stopped.
    let file = cluster.folder().join("ran").display().to_string();
    let leads = format!("#!/bin/sh\necho \"$DSYNC_LOCK_TOKEN\" >> {file}\nexec sleep 300\n");
    fs::write(cluster.folder().join("billing.sh"), leads).unwrap();
    let program = cluster.folder().join("billing.sh").display().to_string();
    let commands = commands.replace("./billing.sh", &program);
    let words: Vec<&str> = commands.split_whitespace().skip(1).collect();
    let mut leader = Background::start(&cluster.endpoints(), &words);
    let last = async || ran(&cluster).pop();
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
async fn several_commands_are_one_owner() {
    let (cluster, commands) = desk("--id").await;
    shell(&cluster, &commands).await.expect(0);
    assert_eq!(ran(&cluster), [" ada bob"]);
    let list = ["lock", "list", "-o", "name"];
    assert_eq!(cluster.dsctl(&list).await.expect(0).stdout, "");
    // A second one stops before it does anything, and releases nothing.
    cluster.dsctl(&["lock", "acquire", "accounts/bob", "--ttl", "1h"]).await.expect(0);
    shell(&cluster, &commands.replace("--wait 10", "--wait 1")).await.expect(75);
    assert_eq!(ran(&cluster).len(), 1, "it went on without the lock");
    let held = cluster.dsctl(&["lock", "show", "accounts/bob", "-o", "name"]).await;
    assert_eq!(held.expect(0).stdout.trim(), "accounts/bob");
}

#[tokio::test]
async fn the_curl_recipe_names_a_redis_that_cannot_be_reached() {
    let mut ports = Ports::claim();
    let lines = format!("STORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", ports.take());
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.spawn_all().await;
    let page = fs::read_to_string(root().join("docs/clients/http.md")).unwrap();
    let (_, recipes) = page.split_once("\n## Recipes for scripts\n").unwrap();
    let functions = recipes.split("```").nth(1).unwrap().trim_start_matches("bash");
    let script = format!("{functions}\nnodes=($DSCTL_ENDPOINTS); DS_TIMEOUT=3 push q x");
    fs::write(cluster.folder().join("script"), script).unwrap();
    let run = shell(&cluster, "bash script").await;
    assert!(run.expect(1).stderr.contains("cannot be reached"), "{run}");
}
