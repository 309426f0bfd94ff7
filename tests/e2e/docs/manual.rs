//! Runs the procedures of `docs/operate` as written, after causing the failure that they fix.
//!
//! Some commands are simulated: `systemctl` stops and starts the test's own processes, data folders
//! are temporary, `docker/redis-data` gets the port of the test's Redis, and logrotate's
//! `copytruncate` is `cp` followed by `truncate`.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::{Node, send};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, binaries, dsctl};
use dsync_harness::source::{read_procedure_pages, root};
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::documents::{Block, PROCEDURE_MARKER, split_blocks_and_prose};

pub(super) const WRITTEN: &str = "a file is written";
pub(super) const FOUNDED: &str = "a cluster is founded";
pub(super) const TOKEN: &str = "a token is created and revoked";
const ADDED: &str = "members are added";
const REMOVED: &str = "a member is removed";
const REPLACED: &str = "a node is replaced";
const MAJORITY: &str = "a majority is gone";
pub(crate) const MAJORITY_OF_ALL: &str = "a majority with all roles is gone";
const FORMED: &str = "a new cluster is formed";
const RAISED: &str = "versions are raised";
const REDIS_SAVED: &str = "Redis is backed up";
/// Procedures run by `tests/containers/recipes.rs`.
const IN_COMPOSE: [&str; 2] = ["Redis is backed up in Compose", "Redis is restored in Compose"];
/// Procedures run by `tests/suites/rigs` and `tests/suites/upgrade/upgraded-in-compose`.
const UPGRADES: [&str; 12] = [
    "backup before the upgrade",
    "upgrade",
    "Compose is upgraded",
    "pods are upgraded",
    "nine pods are upgraded",
    "finish",
    "rollback",
    "all nodes are restarted",
    "pods are stopped",
    "Compose is stopped",
    "Compose is started",
    "Compose goes back",
];
const REDIS_RESTORED: &str = "Redis is restored";
const REDIS_MOVED: &str = "Redis is moved";

pub(super) fn procedure_pages() -> String {
    read_procedure_pages() + &fs::read_to_string(root().join("docs/operate/secrets.md")).unwrap()
}

fn procedure_name(block: &Block) -> Option<String> {
    block.before.strip_prefix(PROCEDURE_MARKER)?.strip_suffix(" -->").map(str::to_owned)
}

/// Returns the commands of the procedure called `name`.
pub(crate) fn procedure_commands(name: &str) -> String {
    let (blocks, _) = split_blocks_and_prose(&procedure_pages());
    let found = blocks.into_iter().find(|block| procedure_name(block).as_deref() == Some(name));
    found.unwrap_or_else(|| panic!("{name:?} is not on the page")).commands
}

#[test]
fn every_documented_procedure_has_a_test() {
    let (blocks, _) = split_blocks_and_prose(&procedure_pages());
    let names: Vec<String> = blocks.iter().filter_map(procedure_name).collect();
    assert_eq!(
        names,
        [
            &[WRITTEN, FOUNDED, REDIS_SAVED, REDIS_RESTORED][..],
            &IN_COMPOSE,
            &UPGRADES,
            &[ADDED, REMOVED, REPLACED, REDIS_MOVED],
            &[MAJORITY_OF_ALL, MAJORITY, FORMED, RAISED, TOKEN]
        ]
        .concat()
    );
}

/// Runs `commands` in `folder` with `sh -eu`, and panics if one of them fails.
pub(crate) fn run_shell_commands(folder: &Path, endpoints: &str, commands: &str) {
    let mut shell = Command::new("timeout");
    shell.args(["120", "sh", "-euc", commands]).current_dir(folder).env_clear();
    shell.env("PATH", binaries::search_path()).env("HOME", folder);
    if !endpoints.is_empty() {
        shell.env("DSCTL_ENDPOINTS", endpoints);
    }
    let run = shell.stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
    assert!(run.status.success(), "{}\n{commands}\n{said}", run.status);
}

/// The node addresses that the manual uses in its examples.
const NODES: &str = "10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001";

/// Runs a procedure as if on the machine of node `at`, using a `dsctl` context if one exists.
async fn run_procedure(cluster: &mut Cluster, at: usize, name: &str, changed: &[(&str, &str)]) {
    let mut steps = procedure_commands(name);
    for (from, to) in changed {
        assert!(steps.contains(from), "{steps}");
        steps = steps.replace(from, to);
    }
    for step in steps.lines() {
        let words: Vec<&str> = step.split('#').next().unwrap().split_whitespace().collect();
        match &words[..] {
            [] => {}
            ["systemctl", "stop" | "disable", ..] => {
                let node = cluster.node(at);
                if node.is_running() {
                    node.signal(Signal::TERM);
                    assert_eq!(node.exit_code(Duration::from_secs(30)).await, 0);
                }
            }
            ["systemctl", "enable", ..] => {
                // Simulate a new, empty machine.
                let port = cluster.spare_port();
                let node = cluster.node(at);
                node.wipe();
                node.move_to(port);
                node.spawn();
            }
            ["systemctl", "start", ..] => cluster.node(at).spawn(),
            _ => {
                let data = cluster.node(at).data_dir.display().to_string();
                let nodes = cluster.endpoints();
                let step = step.replace("/var/lib/dsync/lock", &data).replace(NODES, &nodes);
                let has_context = cluster.folder().join(".config").exists();
                run_shell_commands(cluster.folder(), if has_context { "" } else { &nodes }, &step);
            }
        }
    }
}

/// Returns the fencing token of the holder of the lock `kept`.
async fn holder_token(cluster: &Cluster) -> Value {
    let mut show = cluster.dsctl(&["lock", "show", "kept", "-o", "json"]).await.ok();
    show["holders"][0]["token"].take()
}

/// Writes a lock, job or value, retrying until the write is acknowledged.
async fn write_sample(cluster: &Cluster, role: Role) {
    let put: &[&str] = match role {
        Role::Lock => &["lock", "acquire", "kept", "--ttl", "1h"],
        Role::Queue => &["queue", "push", "q", "kept", "--id", "kept"],
        Role::Cache => &["cache", "set", "k", "kept"],
    };
    let done = async || (cluster.dsctl(put).await.code == 0).then_some(());
    cluster.wait_until("the first change", done).await;
}

async fn find_sample(cluster: &Cluster, role: Role) -> Option<()> {
    let look: &[&str] = match role {
        Role::Lock => &["lock", "show", "kept", "-o", "json"],
        Role::Queue => &["queue", "peek", "q", "-o", "json"],
        Role::Cache => &["cache", "get", "k", "-o", "json"],
    };
    let found = cluster.dsctl(look).await;
    (found.code == 0 && found.stdout.contains("kept")).then_some(())
}

async fn check_majority_loss_recovery(role: Role) {
    let lines = if role == Role::Lock { "" } else { "STORE=raft\n" }.to_owned();
    let mut cluster =
        Cluster::start_plan(Plan { role: Some(role), lines, ..Plan::default() }).await;
    write_sample(&cluster, role).await;
    let context = format!("dsctl context add local -e {} --use", cluster.endpoints());
    run_shell_commands(cluster.folder(), "", &context);
    if role == Role::Lock {
        // The first acquire binds the context to this cluster.
        run_shell_commands(cluster.folder(), "", "dsctl lock acquire other --ttl 1h");
    }
    cluster.wait_for_convergence().await;
    for at in [1, 2] {
        cluster.node(at).kill();
        cluster.node(at).wipe();
        cluster.node(at).spawn();
    }
    run_procedure(&mut cluster, 0, MAJORITY, &[]).await;
    let line = "dsctl lock raise-token ";
    let others = [(line, "true "), ("--role lock", "--role queue")];
    let skip: &[(&str, &str)] = if role == Role::Lock { &[] } else { &others };
    run_procedure(&mut cluster, 0, FORMED, skip).await;
    assert!(find_sample(&cluster, role).await.is_some(), "it is back");
    if role == Role::Lock {
        let next = cluster.dsctl(&["lock", "acquire", "next", "-o", "json"]).await.ok();
        let token: u64 = next["token"].as_str().unwrap().parse().unwrap();
        assert!(token > 1 << 50, "above all that the lost cluster gave: {token}");
    }
}

#[tokio::test]
async fn locks_are_recovered_after_losing_a_majority_of_the_nodes() {
    check_majority_loss_recovery(Role::Lock).await;
}

#[tokio::test]
async fn queues_are_recovered_after_losing_a_majority_of_the_nodes() {
    check_majority_loss_recovery(Role::Queue).await;
}

/// Uses the backup command that the manual gives for cache nodes.
#[tokio::test]
async fn the_cache_is_restored_from_a_backup_after_losing_all_disks() {
    let role = Some(Role::Cache);
    let lines = "STORE=raft\n".to_owned();
    let mut cluster = Cluster::start_plan(Plan { role, lines, ..Plan::default() }).await;
    write_sample(&cluster, Role::Cache).await;
    run_shell_commands(
        cluster.folder(),
        "",
        &format!("dsctl context add local -e {} --use", cluster.endpoints()),
    );
    let page = procedure_pages();
    let save = page.lines().find(|line| line.contains("save") && line.contains("--role cache"));
    run_shell_commands(cluster.folder(), &cluster.endpoints(), save.unwrap());
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(Node::wipe);
    cluster.spawn_all().await;
    let changed = [
        ("dsctl lock raise-token ", "true "),
        ("lock.snap", "values.snap"),
        ("--role lock", "--role cache"),
    ];
    run_procedure(&mut cluster, 0, FORMED, &changed).await;
    assert!(find_sample(&cluster, Role::Cache).await.is_some(), "it is back");

    // Also test the procedure that raises versions, which is meant for when there is no backup.
    let version = async || {
        let set = cluster.dsctl(&["cache", "set", "k", "new", "-o", "json"]).await.ok();
        set["version"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let before = version().await;
    assert!(before > 1 << 50, "above all that the lost cluster gave: {before}");
    run_shell_commands(cluster.folder(), &cluster.endpoints(), &procedure_commands(RAISED));
    assert!(version().await > before + 1);
}

/// Runs a Redis procedure in the folder that holds the backup.
async fn run_redis_procedure(redis: &mut Redis, backup: &Path, name: &str) {
    let script = root().join("docker/redis-data").display().to_string();
    let steps = procedure_commands(name)
        .replace("docker/redis-data", &script)
        .replace("--user dsync", &format!("--user dsync -p {}", redis.port()))
        .replace("/var/lib/redis", &redis.folder().display().to_string());
    for step in steps.lines() {
        match step {
            "systemctl stop redis-server" => redis.kill9(),
            "systemctl start redis-server" => redis.restart().await,
            _ => run_shell_commands(backup, "", step),
        }
    }
}

/// Log rotation often sends SIGHUP, which must not stop the node.
#[tokio::test]
async fn a_node_keeps_logging_after_log_rotation_and_sighup() {
    let text = procedure_pages();
    assert!(text.contains("    copytruncate\n") && text.contains(" 2>> /var/log/dsync/lock1.log"));
    let lines = "LOG_LEVEL=off\n".to_owned();
    let mut cluster = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
    let log = cluster.node(0).log.clone();
    let act = async |to: &str| {
        cluster.dsctl(&["lock", "raise-token", "--to", to]).await.expect(0);
        // The node answers without waiting for its log.
        let is_logged = async || fs::read_to_string(&log).ok().filter(|text| text.ends_with('\n'));
        cluster.wait_until("the line in the log", is_logged).await
    };
    let first = act("100").await;
    let line = "admin action: lock raise-token 100";
    assert!(first.contains(line) && first.contains("node{id=node-lock-1}"), "{first:?}");
    run_shell_commands(
        cluster.folder(),
        "",
        "cp node-lock-1.log node-lock-1.log.1; truncate -s 0 node-lock-1.log",
    );
    cluster.nodes.first().unwrap().signal(Signal::HUP);
    let second = act("200").await;
    assert_eq!((second.lines().count(), first.lines().count()), (1, 1), "{first:?} {second:?}");
    assert_eq!(cluster.stop_all().await, [0]);
}

/// A node on a pseudo terminal, which util-linux `script` provides.
struct NodeInTerminal {
    script: Child,
    node: u32,
}

impl Drop for NodeInTerminal {
    fn drop(&mut self) {
        drop(self.script.kill());
        drop(self.script.wait());
        if is_alive(self.node) {
            send(self.node, Signal::KILL);
        }
    }
}

fn is_alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "dsd")
}

/// The node must keep serving although nothing reads its output any more.
#[tokio::test]
async fn a_node_keeps_serving_after_its_terminal_is_closed() {
    let cluster = Cluster::prepare(Plan { size: 1, ..Plan::default() });
    let node = cluster.nodes.first().unwrap();
    let inner = format!(
        "sh -c 'echo $$ > pid; exec {} --env-file {} --node-type lock'",
        binaries::dsd().display(),
        node.env_file.display()
    );
    let mut script = Command::new("script");
    script.args(["-qfc", &inner, "/dev/null"]).current_dir(cluster.folder()).env_clear();
    script.env("PATH", binaries::search_path()).env("SHELL", "/bin/sh");
    let script = script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let pid = async || fs::read_to_string(cluster.folder().join("pid")).ok()?.trim().parse().ok();
    let pid: u32 = cluster.wait_until("the process", pid).await;
    let mut terminal = NodeInTerminal { script, node: pid };
    let take = async |lock: &str| dsctl::run(&node.listen, &["lock", "acquire", lock]).await.code;
    cluster.wait_until("a leader", async || (take("one").await == 0).then_some(())).await;
    terminal.script.kill().unwrap();
    terminal.script.wait().unwrap();
    // The kernel sends SIGHUP asynchronously, and each iteration makes the node write a log line.
    for lock in ["two", "three", "four"] {
        sleep(Duration::from_millis(200)).await;
        assert_eq!(take(lock).await, 0);
        dsctl::run(&node.listen, &["lock", "raise-token"]).await.expect(0);
    }
    send(pid, Signal::TERM);
    let deadline = Instant::now() + Duration::from_secs(20);
    while is_alive(pid) {
        assert!(Instant::now() < deadline, "it does not stop");
        sleep(Duration::from_millis(50)).await;
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_lock_survives_replacing_a_dead_node_and_then_moving_every_node() {
        let mut cluster = Cluster::start(3).await;
        cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
        let before = holder_token(&cluster).await;
        cluster.node(2).kill();
        for at in [2, 0, 1, 2] {
            let old = cluster.node(at).listen.clone();
            run_procedure(&mut cluster, at, REPLACED, &[]).await;
            let new = cluster.node(at).listen.clone();
            // The new node learns the names behind its PEER_ADDRESSES through discovery. If the next
            // node moved before that, its old address would count as a fourth node until a restart.
            let knows_its_peers = async || {
                let info = dsctl::run(&new, &["node", "info", &new, "-o", "json"]).await.json();
                info["peers"].as_array()?.iter().all(|peer| peer["node"].is_string()).then_some(())
            };
            cluster.wait_until("the new node to greet its peers", knows_its_peers).await;
            for other in cluster.nodes.iter().filter(|node| node.listen != new) {
                other.edit_env_file(&old, &new);
            }
            assert_eq!(holder_token(&cluster).await, before, "after node {at}");
        }
        // After a restart, the nodes find each other through their updated env files.
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_convergence().await;
        cluster.dsctl(&["lock", "acquire", "next", "--timeout", "20s"]).await.expect(0);
        assert_eq!(holder_token(&cluster).await, before);

        // A node that starts with an unknown name logs how to replace a lost member.
        cluster.node(2).kill();
        cluster.node(2).wipe();
        let name = cluster.node(2).name.clone();
        cluster.node(2).edit_env_file(&format!("NODE_ID={name}\n"), "NODE_ID=node-lock-9\n");
        cluster.node(2).spawn();
        let told = "If it replaces a lost member, restart it with that member's NODE_ID";
        let says = async || cluster.nodes.get(2)?.logged().contains(told).then_some(());
        cluster.wait_until("it to be told its name", says).await;
    }

    #[tokio::test]
    async fn a_single_node_of_any_role_can_be_replaced_by_three_new_members() {
        for role in [Role::Lock, Role::Queue, Role::Cache] {
            let lines = if role == Role::Lock { "" } else { "STORE=raft\n" }.to_owned();
            let mut cluster =
                Cluster::prepare(Plan { size: 4, role: Some(role), lines, ..Plan::default() });
            let join = format!("JOIN={}", cluster.nodes[0].listen);
            cluster.nodes.iter().for_each(|node| node.replace_peers(&join));
            cluster.node(0).spawn();
            cluster.nodes[0].wait_until_logged("dsctl cluster init").await;
            run_procedure(&mut cluster, 0, FOUNDED, &[]).await;
            write_sample(&cluster, role).await;
            cluster.spawn_all().await;
            let newcomers: Vec<_> =
                cluster.nodes[1..].iter().map(|node| node.listen.clone()).collect();
            let newcomers = newcomers.join(" ");
            let first = cluster.node(0).name.clone();
            let lock = "--role lock";
            let ours = &*format!("--role {role}");
            run_procedure(
                &mut cluster,
                0,
                ADDED,
                &[("10.0.0.2:8001 10.0.0.3:8001", &newcomers), (lock, ours)],
            )
            .await;
            run_procedure(&mut cluster, 0, REMOVED, &[("lock-1", &first)]).await;
            assert_eq!(cluster.node(0).exit_code(Duration::from_secs(30)).await, 77);
            cluster
                .wait_until("the data at the new nodes", async || find_sample(&cluster, role).await)
                .await;
            let rest = newcomers.replace(' ', ",");
            Diagnosis::run_command(&rest, &["doctor", "cluster", "health", "--wait", "30s"])
                .await
                .expect_healthy();
        }
    }

    #[tokio::test]
    async fn redis_is_restored_from_a_backup_after_losing_its_disk() {
        // Redis has ACL users, as in the Compose setup.
        let secrets = tempfile::TempDir::new().unwrap();
        let file = |name: &str| secrets.path().join(name).display().to_string();
        let secret = file("cluster.secret");
        let acl = file("users.acl");
        let password = file("redis.password");
        let init = ["init", "--no-context", "--secret", &secret, "--redis-acl", &acl];
        dsctl::run("", &init).await.expect(0);
        let args = vec!["--aclfile".to_owned(), acl];
        let plan = RedisPlan { append_only: true, args, ..RedisPlan::default() };
        let mut redis = Redis::start(plan).await;
        let lines = format!(
            "REDIS_HOST=127.0.0.1\nREDIS_PORT={}\nREDIS_USERNAME=dsync\nREDIS_PASSWORD_FILE={password}\n",
            redis.port()
        );
        let mut queue =
            Cluster::prepare(Plan { role: Some(Role::Queue), size: 2, lines, ..Plan::default() });
        queue.spawn_all().await;
        write_sample(&queue, Role::Queue).await;
        let backup = queue.folder().to_owned();
        fs::copy(password, backup.join("redis.password")).unwrap();
        run_redis_procedure(&mut redis, &backup, REDIS_SAVED).await;

        // Delete all Redis data. Copying the RDB file back is not enough to restore it.
        redis.kill9();
        for entry in fs::read_dir(redis.folder()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
        fs::copy(backup.join("redis.rdb"), redis.folder().join("dump.rdb")).unwrap();
        // Restart one node too, which must then detect the data loss from its own disk.
        queue.node(1).kill();
        redis.restart().await;
        queue.spawn_all().await;
        for node in &queue.nodes {
            let told = async || node.logged().contains("redis-emptied").then_some(());
            queue.wait_until("it to miss everything", told).await;
        }
        let problems = async || {
            let status = queue.dsctl(&["cluster", "status", "-o", "json"]).await.json().to_string();
            status.contains("has lost all its data")
        };
        assert!(problems().await, "it is told to who asks");

        run_redis_procedure(&mut redis, &backup, REDIS_RESTORED).await;
        queue.wait_until("the job", async || find_sample(&queue, Role::Queue).await).await;
        queue.wait_until("nobody to miss it", async || (!problems().await).then_some(())).await;
    }

    /// A test cannot repoint a host name, so the node is given the new port instead. An operator makes
    /// a similar edit if `REDIS_HOST` is an IP address.
    #[tokio::test]
    async fn redis_can_be_moved_to_a_new_server_without_losing_jobs() {
        let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
        let old = Redis::start(plan.clone()).await;
        let new = Redis::start(plan).await;
        let [from, to] = [&old, &new].map(|redis| format!("REDIS_PORT={}\n", redis.port()));
        let lines = format!("REDIS_HOST=127.0.0.1\n{from}");
        let role = Some(Role::Queue);
        let mut queue = Cluster::prepare(Plan { role, size: 1, lines, ..Plan::default() });
        queue.spawn_all().await;
        write_sample(&queue, Role::Queue).await;
        let commands = procedure_commands(REDIS_MOVED)
            .replace("docker/redis-data", &root().join("docker/redis-data").display().to_string())
            .replace("old-redis:6379", &format!("localhost:{}", old.port()))
            .replace("new-redis:6379", &format!("localhost:{}", new.port()));
        run_shell_commands(queue.folder(), "", &commands);
        queue.node(0).kill();
        queue.node(0).edit_env_file(&from, &to);
        queue.spawn_all().await;
        queue.wait_until("the job", async || find_sample(&queue, Role::Queue).await).await;
    }
}
