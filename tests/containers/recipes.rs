//! Tests the manual's procedures for operators of the Compose stack, including their failure cases.

use std::fs;
use std::path::Path;

use dsync_harness::process::compose::Compose;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::dsctl;
use dsync_harness::source::root;
use tempfile::TempDir;

/// An empty endpoint list, so that `dsctl` uses its defaults, which are the published ports.
const ANY: &str = "";

/// Runs the shell block `name` from docs/operate, with the backup in `home`. Returns whether it
/// succeeded, and its stderr.
fn run_documented_procedure(compose: &Compose, home: &Path, name: &str) -> (bool, String) {
    let page = dsync_harness::source::read_procedure_pages();
    let begins = format!("<!-- test: {name} -->\n```sh\n");
    let commands = page.split_once(&begins).and_then(|(_, rest)| rest.split_once("```"));
    let (commands, _) = commands.expect("a block of commands");
    let commands = commands.replace(" redis.rdb", " \"$HOME/redis.rdb\"");
    let output = compose.shell(home, &commands).output().expect("there is a shell");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Starts one node of each role and Redis, and waits until they are healthy.
async fn start_compose_stack(compose: &Compose) {
    compose.run(&["up", "-d", "--no-build"]);
    compose.wait_healthy(4).await;
    compose.use_cluster_credentials();
}

async fn assert_output_contains(command: &[&str], what: &str) {
    let run = dsctl::run(ANY, &[command, &["-o", "json", "--timeout", "30s"]].concat()).await;
    assert!(run.expect(0).stdout.contains(what), "{run}");
}

#[tokio::test]
async fn the_documented_redis_restore_works_after_all_volumes_are_lost() {
    const SAVE: &str = "Redis is backed up in Compose";
    const RESTORE: &str = "Redis is restored in Compose";
    let compose = Compose::of("docker-compose.single.yml");
    let home = TempDir::new().expect("a home");
    let backup = home.path().join("redis.rdb");
    let ends = |name: &str, well: bool| {
        let (succeeded, said) = run_documented_procedure(&compose, home.path(), name);
        assert_eq!(succeeded, well, "{name}\n{said}");
    };
    start_compose_stack(&compose).await;
    assert_output_contains(&["queue", "push", "q", "kept", "--id", "kept"], "kept").await;
    fs::write(&backup, "REDIS0010").expect("it is writable");
    ends(RESTORE, false);
    assert_output_contains(&["queue", "peek", "q"], "kept").await;
    ends(SAVE, true);
    let saved = fs::read(&backup).expect("a backup");
    compose.run(&["stop", "redis"]);
    ends(SAVE, false);
    assert_eq!(fs::read(&backup).expect("a backup"), saved);

    compose.down(&["--volumes"]);
    start_compose_stack(&compose).await;
    ends(RESTORE, true);
    assert_output_contains(&["queue", "peek", "q"], "kept").await;
    // A false report of data loss would make an operator restore again, and lose the writes made
    // since.
    let status = dsctl::run(ANY, &["cluster", "status", "-o", "json"]).await;
    assert!(!status.stdout.contains("has lost"), "{status}");
    assert!(!compose.run(&["logs"]).contains("redis-emptied"));
}

/// Compose 2 creates the other containers and does not start them; version 1 does not create them.
#[tokio::test]
async fn a_failed_init_container_is_reported_as_the_root_cause() {
    let compose = Compose::of("docker-compose.yml");
    compose.run(&["run", "--rm", "-T", "init", "sh", "-c", "echo no > /etc/dsync/cluster.secret"]);
    assert!(!compose.output(&["up", "-d", "--no-build"]).status.success());
    for doctor in [&["doctor", "docker"][..], &["doctor", "cluster", "health"]] {
        let mut command = dsctl::command(ANY, &[doctor, &["-o", "json"]].concat());
        command.current_dir(root());
        let report = Diagnosis::from(dsctl::run_command(command).await);
        let fix = report.document["root_cause"]["fix"].as_str().expect("a root cause");
        let names_init = fix.starts_with("docker logs") && fix.contains("init");
        assert!(names_init && !fix.contains("docker start"), "{}", report.run);
    }
}

#[tokio::test]
async fn three_nodes_with_all_roles_serve_and_keep_their_data() {
    let compose = Compose::of("docker-compose.all.yml");
    let in_node = |node, line: &str| {
        let words =
            ["exec", "-T", node, "dsctl", "--timeout", "60s"].into_iter().chain(line.split(' '));
        compose.run(&words.collect::<Vec<_>>())
    };
    compose.run(&["up", "-d", "--no-build"]);
    for line in
        ["cluster init", "token create shop --role writer", "lock acquire a", "queue push q kept"]
    {
        in_node("node1", line);
    }
    compose.down(&[]);
    compose.run(&["up", "-d", "--no-build"]);
    compose.wait_healthy(3).await;
    for line in ["doctor cluster health --wait 60s", "queue pop q"] {
        in_node("node2", line);
    }
}
