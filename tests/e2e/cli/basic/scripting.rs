//! `dsctl` against a real cluster: the documents that scripts read and the exit codes they act on.

use dsync_harness::process::shape::{self, Is};
use dsync_harness::process::{Cluster, Plan, dsctl};
use serde_json::Value;

fn text_field(document: &Value, path: &str) -> String {
    shape::field(document, path, Is::Text).as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn lock_commands_return_the_documented_fields() {
    let cluster = Cluster::start(3).await;
    let acquire = ["lock", "acquire", "deploy/prod", "--ttl", "30s", "-o", "json"];
    let held = cluster.dsctl(&acquire).await.ok();
    shape::assert_document(
        &held,
        "",
        &[
            ("/name", Is::Text),
            ("/mode", Is::Text),
            ("/owner", Is::Text),
            ("/session", Is::Id),
            ("/token", Is::Id),
            ("/ttl_ms", Is::Number),
            ("/expires_in_ms", Is::Number),
            ("/served_by", Is::Text),
        ],
    );
    assert_eq!((&held["name"], &held["mode"]), (&"deploy/prod".into(), &"exclusive".into()));
    assert_eq!(held["owner"], "tester@bench");
    let token = text_field(&held, "/token");

    let show = cluster.dsctl(&["lock", "show", "deploy/prod", "-o", "json"]).await.ok();
    shape::assert_document(
        &show,
        "",
        &[
            ("/name", Is::Text),
            ("/mode", Is::Text),
            ("/holders/0/owner", Is::Text),
            ("/holders/0/session", Is::Id),
            ("/holders/0/token", Is::Id),
            ("/holders/0/expires_in_ms", Is::Number),
            ("/holders/0/count", Is::Number),
            ("/waiters", Is::List),
            ("/delayed_until_ms", Is::MsOrNull),
        ],
    );
    assert_eq!(show["holders"][0]["token"], token.as_str());

    let list = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
    shape::assert_document(
        &list,
        "",
        &[
            ("/items/0/name", Is::Text),
            ("/items/0/mode", Is::Text),
            ("/items/0/holders", Is::Number),
            ("/items/0/waiters", Is::Number),
        ],
    );

    let validate = ["lock", "validate", "deploy/prod", "--token", &token, "-o", "json"];
    cluster.dsctl(&validate).await.ok();
    cluster.dsctl(&["lock", "renew", "deploy/prod", "--token", &token, "-o", "json"]).await.ok();
    let release = ["lock", "release", "deploy/prod", "--token", &token, "-o", "json"];
    let released = cluster.dsctl(&release).await.ok();
    shape::assert_document(
        &released,
        "",
        &[("/name", Is::Text), ("/released", Is::Bool), ("/token", Is::Id)],
    );
    assert_eq!(released["released"], true);
    assert_eq!(released["token"], token.as_str());

    // The token is stale now, so both a second release and a validation exit with 73.
    let again = cluster.dsctl(&release).await;
    shape::assert_error_document(&again.expect(73).json(), 73);
    let stale = cluster.dsctl(&validate).await;
    shape::assert_error_document(&stale.expect(73).json(), 73);
}

#[tokio::test]
async fn a_held_lock_is_refused_to_others_and_granted_to_a_waiter_on_release() {
    let lines = "LOCK_DELAY_MS=5000\n".to_owned();
    let cluster = Cluster::start_plan(Plan { lines, ..Plan::default() }).await;
    let held = cluster.dsctl(&["lock", "acquire", "a", "--ttl", "60s", "-o", "json"]).await.ok();
    let other = ["lock", "acquire", "a", "--owner", "other", "-o", "json"];
    shape::assert_error_document(
        &cluster.dsctl(&[&other[..], &["--no-wait"]].concat()).await.expect(75).json(),
        75,
    );
    let late = cluster.dsctl(&[&other[..], &["--wait", "300ms"]].concat()).await;
    shape::assert_error_document(&late.expect(75).json(), 75);

    let arguments = [&other[..], &["--wait", "60s"]].concat();
    let waiting = cluster.dsctl(&arguments);
    let releasing = async {
        cluster
            .wait_until("a waiter to be queued", async || {
                let show = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
                let waiters = show["waiters"].as_array().map_or(0, Vec::len);
                (waiters == 1).then(|| {
                    shape::assert_document(
                        &show,
                        "",
                        &[
                            ("/waiters/0/owner", Is::Text),
                            ("/waiters/0/mode", Is::Text),
                            ("/waiters/0/position", Is::Number),
                            ("/waiters/0/waiting_ms", Is::Number),
                        ],
                    );
                })
            })
            .await;
        cluster.dsctl(&["lock", "release", "a", "--owner", "tester@bench", "-o", "json"]).await.ok()
    };
    let (granted, released) = tokio::join!(waiting, releasing);
    let granted = granted.ok();
    assert_eq!(released["token"], held["token"]);
    let number = |v: &Value| v["token"].as_str().and_then(|t| t.parse::<u64>().ok());
    assert!(number(&granted) > number(&held), "{granted:#}");

    let token = text_field(&granted, "/token");
    let force = ["lock", "force-release", "a", "--token", &token, "--reason", "test", "-o", "json"];
    cluster.dsctl(&force).await.ok();
    shape::assert_error_document(&cluster.dsctl(&force).await.expect(73).json(), 73);
    // During the lock delay, the lock has no holder but cannot be acquired yet.
    let soon = cluster.dsctl(&["lock", "acquire", "a", "--no-wait", "-o", "json"]).await;
    shape::assert_error_document(&soon.expect(75).json(), 75);
    cluster.dsctl(&["lock", "acquire", "a", "--wait", "30s", "-o", "json"]).await.ok();
}

#[tokio::test]
async fn shared_locks_permits_and_conversion_work_through_dsctl() {
    let cluster = Cluster::start(3).await;
    let shared = ["lock", "acquire", "r", "--shared", "-o", "json"];
    let one = cluster.dsctl(&[&shared[..], &["--owner", "one"]].concat()).await.ok();
    let two = cluster.dsctl(&[&shared[..], &["--owner", "two"]].concat()).await.ok();
    assert_eq!((&one["mode"], &two["mode"]), (&"shared".into(), &"shared".into()));
    let token = text_field(&one, "/token");
    let upgrade = ["lock", "convert", "r", "--token", &token, "--to", "exclusive", "-o", "json"];
    cluster.dsctl(&upgrade).await.expect(75);
    cluster.dsctl(&["lock", "release", "r", "--owner", "two"]).await.expect(0);
    cluster.dsctl(&upgrade).await.ok();
    let show = cluster.dsctl(&["lock", "show", "r", "-o", "json"]).await.ok();
    assert_eq!(show["mode"], "exclusive", "{show:#}");

    for owner in ["one", "two"] {
        let take = ["lock", "acquire", "p", "--permits", "1/2", "--owner", owner, "-o", "json"];
        cluster.dsctl(&take).await.ok();
    }
    let third = ["lock", "acquire", "p", "--permits", "1/2", "--owner", "three", "-o", "json"];
    cluster.dsctl(&third).await.expect(75);
}

#[tokio::test]
async fn raft_cluster_and_node_commands_return_the_documented_fields() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.dsctl(&["raft", "leader", "-o", "json"]).await.ok();
    shape::assert_document(
        &leader,
        "",
        &[
            ("/leader/id", Is::Id),
            ("/leader/node", Is::Text),
            ("/leader/address", Is::Text),
            ("/term", Is::Id),
            ("/quorum_ack_age_ms", Is::Number),
        ],
    );
    let peers = cluster.dsctl(&["raft", "peers", "-o", "json"]).await.ok();
    assert_eq!(shape::field(&peers, "/items", Is::List).as_array().map(Vec::len), Some(3));
    shape::assert_document(
        &peers,
        "",
        &[
            ("/items/0/id", Is::Id),
            ("/items/0/node", Is::Text),
            ("/items/0/address", Is::Text),
            ("/items/0/state", Is::Text),
            ("/items/0/term", Is::Id),
            ("/items/0/last_log_index", Is::Id),
            ("/items/0/committed", Is::Id),
            ("/items/0/applied", Is::Id),
            ("/items/0/reachable", Is::Bool),
        ],
    );
    let status = cluster.dsctl(&["cluster", "status", "-o", "json"]).await.ok();
    shape::assert_document(
        &status,
        "",
        &[
            ("/items/0/node", Is::Text),
            ("/items/0/role", Is::Text),
            ("/items/0/address", Is::Text),
            ("/items/0/reachable", Is::Bool),
            ("/items/0/state", Is::Text),
            ("/items/0/version", Is::Text),
            ("/items/0/problems", Is::List),
        ],
    );
    let address = text_field(&leader, "/leader/address");
    for arguments in [
        vec!["cluster", "topology"],
        vec!["cluster", "wait", "--for", "leader"],
        vec!["cluster", "wait", "--for", "all-up"],
        vec!["cluster", "wait", "--for", "nodes=3"],
        vec!["raft", "status"],
        vec!["raft", "probe"],
        vec!["node", "info", &address],
        vec!["node", "ping", &address],
        vec!["node", "config", &address],
        vec!["node", "version", &address],
        vec!["lock", "deadlocks"],
        vec!["version"],
    ] {
        let run = cluster.dsctl(&[&arguments[..], &["-o", "json"]].concat()).await;
        shape::assert_document(&run.ok(), "", &[]);
    }
}

#[tokio::test]
async fn bench_lock_reports_results_and_leaves_no_locks() {
    let cluster = Cluster::start(3).await;
    let bench = ["bench", "lock", "--clients", "4", "--duration", "1s", "-o", "json"];
    let figures = cluster.dsctl(&bench).await.ok();
    shape::assert_document(
        &figures,
        "",
        &[
            ("/what", Is::Text),
            ("/clients", Is::Number),
            ("/rate", Is::Number),
            ("/p50_ms", Is::Number),
            ("/p99_ms", Is::Number),
            ("/errors", Is::Number),
        ],
    );
    assert!(figures["rate"].as_f64() > Some(0.0), "{figures:#}");
    let left = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
    assert_eq!(left["items"].as_array().map(Vec::len), Some(0), "{left:#}");
    let missed = cluster.dsctl(&[&bench[..], &["--slo", "rate=1000000000"]].concat()).await;
    missed.expect(1);
}

#[tokio::test]
async fn lock_list_prints_each_output_format_correctly() {
    let cluster = Cluster::start(1).await;
    cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
    cluster.dsctl(&["lock", "acquire", "b", "-o", "json"]).await.ok();
    let list = async |format: &str| {
        cluster.dsctl(&["lock", "list", "-o", format]).await.expect(0).stdout.clone()
    };
    let lines = list("jsonl").await;
    let names: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("a document per line"))
        .collect();
    assert_eq!(names.len(), 2, "{lines}");
    assert_eq!(list("name").await, "a\nb\n");
    let table = list("table").await;
    assert!(table.starts_with("NAME") && table.lines().count() == 3, "{table}");
    assert!(!table.contains('\u{1b}'), "no colour when it is not a terminal");
    assert!(list("yaml").await.contains("apiVersion: "), "YAML");
    assert!(list("plain").await.lines().all(|l| l.starts_with(['a', 'b'])), "plain");
}

#[tokio::test]
async fn usage_errors_exit_64_before_connecting() {
    let long = "x".repeat(256);
    let huge = "x".repeat(100_000);
    for arguments in [
        vec!["lock", "acquire"],
        vec!["lock", "acquire", ""],
        vec!["lock", "acquire", "a\nb"],
        vec!["lock", "acquire", "\u{1b}[31m"],
        vec!["lock", "acquire", &long],
        vec!["lock", "acquire", &huge],
        vec!["lock", "acquire", "a", "--ttl", "0"],
        vec!["lock", "acquire", "a", "--ttl=-1s"],
        vec!["lock", "acquire", "a", "--ttl", "1e18"],
        vec!["lock", "acquire", "a", "--ttl", "NaN"],
        vec!["lock", "acquire", "a", "--permits", "3/2"],
        vec!["lock", "acquire", "a", "--permits", "0/0"],
        vec!["lock", "acquire", "a", "--shared", "--permits", "1/2"],
        vec!["lock", "acquire", "a", "--no-wait", "--wait", "1s"],
        vec!["lock", "release", "a", "--token", "-1"],
        vec!["lock", "release", "a", "--token", "18446744073709551616"],
        vec!["lock", "run", "a"],
        vec!["lock", "nonsense"],
        vec!["nonsense"],
        vec!["raft", "leader", "-o", "nonsense"],
        vec!["raft", "leader", "-e", "127.0.0.1:65536"],
        vec!["cluster", "wait", "--for", "nodes=0"],
    ] {
        // Nothing listens on this port, so an attempt to connect would exit with 69.
        let run = dsctl::run("127.0.0.1:1", &arguments).await;
        run.expect(64);
        let said = run.stderr.len() + run.stdout.len();
        assert!(said < 4_000, "{said} bytes of message for {:.80}", run.arguments);
    }
    for arguments in [vec!["--help"], vec!["help", "exit-codes"], vec!["lock", "run", "--help"]] {
        let run = dsctl::run("", &arguments).await;
        assert!(run.expect(0).stdout.len() > 100, "{run}");
    }
}

#[tokio::test]
async fn commands_report_an_error_without_a_quorum() {
    let mut cluster = Cluster::start(3).await;
    cluster.dsctl(&["lock", "acquire", "a", "--ttl", "1h", "-o", "json"]).await.ok();
    for at in [1, 2] {
        cluster.node(at).kill();
    }
    for arguments in [
        vec!["lock", "acquire", "b"],
        vec!["lock", "show", "a"],
        vec!["lock", "list"],
        vec!["lock", "run", "b", "--wait", "1s", "--", "true"],
    ] {
        let arguments = [&["--timeout", "2s", "-o", "json"], &arguments[..]].concat();
        let run = cluster.dsctl(&arguments).await;
        assert!([69, 75].contains(&run.code), "dsctl {}: {run}", arguments.join(" "));
        if !arguments.contains(&"run") {
            shape::assert_error_document(&run.json(), run.code);
        }
    }
    // A former leader needs an election timeout to notice that it no longer leads.
    cluster
        .wait_until("`raft leader` to end with 69", async || {
            let run = cluster.dsctl(&["raft", "leader", "--timeout", "2s", "-o", "json"]).await;
            (run.code == 69).then(|| shape::assert_error_document(&run.json(), 69))
        })
        .await;
    // Dead nodes are listed as unreachable instead of being omitted.
    let peers = cluster.dsctl(&["raft", "peers", "--timeout", "2s", "-o", "json"]).await;
    let peers = peers.json();
    let rows = shape::field(&peers, "/items", Is::List).as_array().cloned().unwrap_or_default();
    let down = rows.iter().filter(|row| row["reachable"] == false).count();
    assert_eq!((rows.len(), down), (3, 2), "{peers:#}");
}
