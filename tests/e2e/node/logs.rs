//! `dsctl logs`, `events` and `debug bundle` on real nodes that are killed, restarted and paused.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dsync::CallOptions;
use dsync::api::AdminRequest;
use dsync_core::logs::NodeEvent;
use dsync_core::node::Role;
use dsync_harness::process::node::{send, shell_code};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, clock, dsctl, shape};
use dsync_harness::source::root;
use dsync_harness::timeouts::assert_within;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::Instant;

const PASSWORD: &str = "hunter2-and-a-half";

/// Returns the log entries in the `items` field of a JSON document.
fn items(document: &Value) -> Vec<&Value> {
    document["items"].as_array().expect("a list").iter().collect()
}

fn is_event_from(line: &Value, node: &str, event: NodeEvent) -> bool {
    line["node"] == node && line["event"] == event.as_str()
}

#[tokio::test]
async fn surviving_nodes_log_a_leader_change_after_the_leader_dies() {
    let mut cluster = Cluster::start(3).await;
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    // Two nodes are enough to elect a leader, so the third may log the election later.
    let before = cluster
        .wait_until("all to tell of their start and of the leader", async || {
            let told = cluster.dsctl(&["events", "-o", "json"]).await.ok();
            let by_all = |event| {
                names
                    .iter()
                    .all(|name| items(&told).iter().any(|line| is_event_from(line, name, event)))
            };
            (by_all(NodeEvent::NodeStarted) && by_all(NodeEvent::LeaderChanged)).then_some(told)
        })
        .await;
    shape::assert_document(&before, "NodeEventList", &[("/items/0/at_ms", shape::Is::Number)]);
    let times: Vec<u64> = items(&before).iter().filter_map(|line| line["at_ms"].as_u64()).collect();
    assert!(times.is_sorted() && times.len() > 6, "{times:?}");

    let leader = cluster.wait_for_leader().await;
    cluster.node(leader.at).kill();
    let next = cluster.wait_for_leader().await;
    let dead = names[leader.at].as_str();
    let term = next.term.to_string();
    let run = cluster
        .wait_until("both others to tell of the new leader", async || {
            let run = cluster.dsctl(&["events", "-o", "json"]).await;
            let after = run.expect(0).json();
            let heard = |name: &&String| {
                items(&after).iter().any(|line| {
                    is_event_from(line, name, NodeEvent::LeaderChanged)
                        && line["fields"]["leader"] == names[next.at].as_str()
                        && line["fields"]["term"] == term.as_str()
                })
            };
            (names.iter().filter(heard).count() == 2).then_some(run)
        })
        .await;
    assert!(run.stderr.contains(&format!("{dead} does not answer")), "{run}");

    // Select one node by name, with plain output. A dead node exits 69, and an unknown one 66.
    let alive = names[next.at].as_str();
    let run = cluster.dsctl(&["logs", alive, "-n", "3", "-o", "plain"]).await;
    let lines: Vec<&str> = run.expect(0).stdout.lines().collect();
    assert!(lines.len() == 3 && lines.iter().all(|line| line.contains(alive)), "{run}");
    cluster.dsctl(&["logs", dead]).await.expect(69);
    cluster.dsctl(&["logs", "nobody"]).await.expect(66);
    cluster.kill_all();
    cluster.dsctl(&["logs"]).await.expect(69);
}

/// A `dsctl` process that follows logs or events, and is killed on drop.
struct FollowProcess(Child);

impl FollowProcess {
    fn start(endpoints: &str, arguments: &[&str], stdout: impl Into<Stdio>) -> Self {
        let mut command = dsctl::command(endpoints, arguments);
        Self(command.stdout(stdout).stderr(Stdio::null()).spawn().expect("dsctl can be started"))
    }

    async fn code(&mut self, within: Duration) -> i32 {
        let until = Instant::now() + within;
        loop {
            if let Some(status) = self.0.try_wait().expect("a child can be waited for") {
                return shell_code(status);
            }
            assert!(Instant::now() < until, "dsctl still runs after {within:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for FollowProcess {
    fn drop(&mut self) {
        // Errors are ignored because the process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Returns the JSON lines printed so far. A partially written line is left for the next call.
fn printed_lines(file: &Path) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

#[tokio::test]
async fn events_follow_resumes_after_a_node_restarts() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let at = (leader.at + 1) % 3;
    let name = cluster.node(at).name.clone();
    let file = cluster.folder().join("followed");
    let out = File::create(&file).expect("the test's folder is writable");
    let arguments = ["events", "--follow", "-n", "0", "-o", "jsonl"];
    let mut following = FollowProcess::start(&cluster.endpoints(), &arguments, out);
    // Cause events until one is printed, which proves that `dsctl` has started to follow.
    let mut locks = 0..;
    cluster
        .wait_until("something to be followed", async || {
            let lock = format!("lock-{}", locks.next()?);
            let held = cluster.dsctl(&["lock", "acquire", &lock, "-o", "json"]).await.ok();
            let token = held["token"].as_str()?;
            let force = ["lock", "force-release", &lock, "--token", token, "--reason", "test"];
            cluster.dsctl(&force).await.expect(0);
            printed_lines(&file)
                .iter()
                .any(|l| l["event"] == NodeEvent::LockForced.as_str())
                .then_some(())
        })
        .await;
    for round in 1..=2 {
        cluster.node(at).signal(Signal::TERM);
        let begun = Instant::now();
        assert_eq!(cluster.node(at).exit_code(Duration::from_secs(20)).await, 0);
        let took = begun.elapsed();
        // A client that follows the log must not delay the shutdown.
        assert_within(took, Duration::from_secs(4));
        cluster.node(at).spawn();
        cluster
            .wait_until("the restarted node to be followed", async || {
                let lines = printed_lines(&file);
                let count =
                    |event| lines.iter().filter(|line| is_event_from(line, &name, event)).count();
                let ends = count(NodeEvent::NodeStopping);
                let begins = count(NodeEvent::NodeStarted);
                assert!(ends <= round && begins <= round, "told twice: {lines:#?}");
                (ends == round && begins == round).then_some(())
            })
            .await;
    }
    send(following.0.id(), Signal::INT);
    assert_eq!(following.code(Duration::from_secs(3)).await, 130);
}

#[tokio::test]
async fn logs_follow_exits_0_when_its_stdout_is_closed() {
    let cluster = Cluster::start(1).await;
    let mut following = FollowProcess::start(&cluster.endpoints(), &["logs", "-f"], Stdio::piped());
    let mut first = String::new();
    let mut reader = BufReader::new(following.0.stdout.take().expect("it is piped"));
    reader.read_line(&mut first).expect("the first line");
    assert!(first.contains("node-lock-1"), "{first}");
    drop(reader);
    assert_eq!(following.code(Duration::from_secs(3)).await, 0);
}

/// Unpacks a bundle, and returns the contents of its files with paths relative to its top folder.
fn unpack_bundle(bundle: &Path) -> Vec<(String, Vec<u8>)> {
    let folder = TempDir::new().expect("a temporary folder can be made");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(bundle).arg("-C").arg(folder.path());
    assert!(tar.status().expect("tar is there").success());
    let mut found = Vec::new();
    let mut folders = vec![folder.path().to_owned()];
    while let Some(next) = folders.pop() {
        for entry in next.read_dir().expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let inner = path.strip_prefix(folder.path()).expect("it is in there");
            let name: Vec<_> = inner.iter().skip(1).map(|part| part.to_string_lossy()).collect();
            found.push((name.join("/"), fs::read(&path).expect("a file")));
        }
    }
    found
}

fn contains_text(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[tokio::test]
async fn a_debug_bundle_is_complete_and_contains_no_secrets() {
    let plan = RedisPlan {
        append_only: true,
        password: Some(PASSWORD.to_owned()),
        ..RedisPlan::default()
    };
    let redis = Redis::start(plan).await;
    let port = redis.port();
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\nREDIS_PASSWORD={PASSWORD}\n");
    let cluster =
        Cluster::prepare(Plan { role: Some(Role::Queue), lines, size: 2, ..Plan::default() });
    let mut cluster = cluster;
    cluster.spawn_all().await;
    let push = ["queue", "push", "password-mails", "the-payload"];
    cluster
        .wait_until("the queue to serve", async || {
            (cluster.dsctl(&push).await.code == 0).then_some(())
        })
        .await;
    // One node is enough for the push, but the requests below need both to know each other.
    let wait = ["cluster", "wait", "--for", "nodes=2", "--timeout", "30s"];
    for node in &cluster.nodes {
        dsctl::run(&node.listen, &wait).await.expect(0);
    }
    // Put the password into a request by mistake, so that the receiving node logs it.
    let to = format!("redis://default:{PASSWORD}@db");
    let options = CallOptions { target: Some("node-queue-2".to_owned()), ..CallOptions::default() };
    drop(cluster.client("careless").admin(AdminRequest::RaftTransfer { to }, options).await);
    let logged = cluster.dsctl(&["logs", "-o", "json"]).await;
    assert!(logged.expect(0).stdout.contains(PASSWORD), "the log has it: {logged}");

    let file = cluster.folder().join("bundle.tar.gz");
    let name = file.display().to_string();
    let bundle = ["debug", "bundle", "--file", &name, "-o", "json"];
    let report = cluster.dsctl(&bundle).await.ok();
    assert_eq!(report["missing"], Value::Array(vec![]), "{report:#}");
    assert_eq!(file.metadata().expect("it is there").permissions().mode() & 0o777, 0o600);
    let files = unpack_bundle(&file);
    for (name, bytes) in &files {
        let text = String::from_utf8_lossy(bytes);
        assert!(
            !contains_text(bytes, PASSWORD) && !contains_text(bytes, "the-payload"),
            "{name}: {text}"
        );
    }
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let wanted = ["README.txt", "doctor.json", "versions.json", "queues.json", "ring.json"];
    let of_node = ["info.json", "around.json", "log.jsonl", "events.jsonl"];
    let of_nodes = ["node-queue-1", "node-queue-2"]
        .iter()
        .flat_map(|node| of_node.map(|file| format!("nodes/{node}/{file}")));
    for name in wanted.map(str::to_owned).into_iter().chain(of_nodes) {
        assert!(names.contains(&name.as_str()), "no {name} in {names:?}");
    }
    let of = |name: &str| &files.iter().find(|(known, _)| known == name).expect("a file").1;
    assert!(contains_text(of("queues.json"), "password-mails"), "names stay");
    let logs = ["node-queue-1", "node-queue-2"].map(|node| of(&format!("nodes/{node}/log.jsonl")));
    assert!(logs.iter().any(|log| contains_text(log, "redis://****@db")));
    assert!(contains_text(of("nodes/node-queue-1/info.json"), "REDIS_PASSWORD"));

    // An existing bundle is not overwritten.
    let before = fs::read(&file).expect("it is there");
    shape::assert_error_document(&cluster.dsctl(&bundle).await.expect(73).json(), 73);
    assert_eq!(fs::read(&file).expect("it is there"), before);
}

#[tokio::test]
async fn a_hung_node_is_listed_as_missing_and_delays_the_bundle_only_briefly() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let folder = cluster.folder().to_owned();
    let take = async |cluster: &Cluster, name: &str| {
        let file = folder.join(name).display().to_string();
        let begun = Instant::now();
        let run = cluster.dsctl(&["debug", "bundle", "--file", &file, "-o", "json"]).await;
        (run.ok(), begun.elapsed(), file)
    };
    let (_, quick, _) = take(&cluster, "well.tar.gz").await;
    let at = (leader.at + 1) % 3;
    let name = cluster.node(at).name.clone();
    cluster.node(at).signal(Signal::STOP);
    let (report, slow, file) = take(&cluster, "held-up.tar.gz").await;
    cluster.node(at).signal(Signal::CONT);
    assert_eq!(report["nodes"].as_array().map(Vec::len), Some(2), "{report:#}");
    assert_eq!(report["missing"][0]["what"], name.as_str(), "{report:#}");
    let files = unpack_bundle(Path::new(&file));
    let readme = files.iter().find(|(name, _)| name == "README.txt").expect("a README");
    assert!(
        contains_text(&readme.1, &format!("- {name}: ")),
        "{}",
        String::from_utf8_lossy(&readme.1)
    );
    assert_within(slow, quick + Duration::from_secs(5));
}

/// Log lines carry their node's time, so `--since` must allow for a wrong clock on that node.
#[tokio::test]
async fn a_line_is_as_old_as_its_node_reports_despite_clock_skew() {
    let mut cluster = Cluster::prepare(Plan { size: 1, ..Plan::default() });
    let file = cluster.folder().join("clock");
    fs::write(&file, "-3600").expect("the folder is writable");
    cluster.node(0).environment = clock::environment(&file);
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let run = cluster.dsctl(&["events", "--since", "5m", "-o", "json"]).await;
    let events = run.expect(0).json();
    let name = &cluster.nodes[0].name;
    assert!(
        items(&events).iter().any(|line| is_event_from(line, name, NodeEvent::NodeStarted)),
        "{run}"
    );
    assert!(run.stderr.contains("behind this machine"), "{run}");
}

#[test]
fn every_event_is_in_the_documentation() {
    let mut text = String::new();
    let file = File::open(root().join("docs/clients/dsctl.md"));
    file.expect("it is there").read_to_string(&mut text).expect("it is a text");
    for event in NodeEvent::ALL {
        assert!(text.contains(&format!("| `{event}` |")), "docs/clients/dsctl.md has no {event}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn logs_follow_includes_nodes_that_start_later() {
        let cluster = Cluster::start(1).await;
        let file = cluster.folder().join("followed");
        let out = File::create(&file).expect("the test's folder is writable");
        let _following =
            FollowProcess::start(&cluster.endpoints(), &["logs", "-f", "-o", "jsonl"], out);
        let begun = async || (!printed_lines(&file).is_empty()).then_some(());
        cluster.wait_until("the first lines", begun).await;
        let lines = format!("CLUSTER_ADDRESSES={}\n", cluster.endpoints());
        let later = Plan { role: Some(Role::Queue), size: 1, lines, ..Plan::default() };
        let later = Cluster::start_plan(later).await;
        let name = later.nodes[0].name.as_str();
        let told =
            async || printed_lines(&file).iter().any(|line| line["node"] == name).then_some(());
        cluster.wait_until("lines of the one that came later", told).await;
    }
}
