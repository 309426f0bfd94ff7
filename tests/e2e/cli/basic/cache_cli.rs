//! `dsctl cache` against real nodes: the JSON documents and exit codes that scripts rely on.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::node::http_get;
use dsync_harness::process::shape::{self, Is};
use dsync_harness::process::{Cluster, Plan, Run, dsctl};
use serde_json::Value;
use tokio::time::sleep;

/// The duration of a cache node's lease in these tests.
const LEASE: Duration = Duration::from_secs(2);

async fn start_nodes() -> Nodes {
    Nodes::start(false, "").await
}

/// Runs `dsctl cache … -o json` against `endpoints`.
async fn run_cache_via(endpoints: &str, arguments: &[&str]) -> Run {
    dsctl::run(endpoints, &[&["cache"], arguments, &["-o", "json"]].concat()).await
}

/// Runs `dsctl cache … -o json` with all nodes as endpoints.
async fn run_cache(nodes: &Nodes, arguments: &[&str]) -> Run {
    run_cache_via(&nodes.cluster.endpoints(), arguments).await
}

/// Runs `dsctl cache … -o json` against a single node.
async fn run_cache_at(nodes: &Nodes, node: usize, arguments: &[&str]) -> Run {
    run_cache_via(&nodes.cluster.nodes[node].listen, arguments).await
}

/// Runs `dsctl cache … -o json` with `input` on stdin.
async fn run_cache_with_stdin(nodes: &Nodes, arguments: &[&str], input: &[u8]) -> Run {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    std::io::Seek::rewind(&mut file).unwrap();
    let all = [&["cache"], arguments, &["-o", "json"]].concat();
    let mut command = dsctl::command(&nodes.cluster.endpoints(), &all);
    command.stdin(Stdio::from(file));
    dsctl::run_command(command).await
}

fn items(document: &Value) -> Vec<Value> {
    shape::field(document, "/items", Is::List).as_array().unwrap().clone()
}

/// Returns the `version` field of a document.
fn version(document: &Value) -> String {
    shape::field(document, "/version", Is::Id).as_str().unwrap().to_owned()
}

async fn assert_fails(nodes: &Nodes, arguments: &[&str], code: i32, text: &str) -> Value {
    let run = run_cache(nodes, arguments).await;
    let document = run.expect(code).json();
    shape::assert_error_document(&document, code);
    let message = document["error"]["message"].as_str().unwrap();
    assert!(message.contains(text), "{arguments:?}: {message}");
    document
}

#[tokio::test]
async fn set_get_and_del_return_the_documented_fields() {
    let nodes = start_nodes().await;
    assert_fails(&nodes, &["get", "k"], 66, "no key k").await;
    let set = run_cache(&nodes, &["set", "k", "one", "--ttl", "1h", "--tag", "t"]).await.ok();
    let fields = [("/key", Is::Text), ("/version", Is::Id), ("/served_by", Is::Text)];
    shape::assert_document(&set, "CacheSet", &fields);
    let first = version(&set);
    let got = run_cache_at(&nodes, 1, &["get", "k"]).await.ok();
    let fields = [
        ("/key", Is::Text),
        ("/value", Is::Text),
        ("/version", Is::Id),
        ("/state", Is::Text),
        ("/served_by", Is::Text),
        ("/ttl_ms", Is::MsOrNull),
        ("/stale_ms", Is::MsOrNull),
        ("/tags", Is::List),
    ];
    shape::assert_document(&got, "CacheValue", &fields);
    assert_eq!((&got["value"], &got["served_by"]), (&"one".into(), &"node-cache-2".into()));
    assert_eq!((&got["tags"][0], version(&got)), (&"t".into(), first.clone()));
    assert!(got["ttl_ms"].as_u64().unwrap() > 3_500_000, "{got}");
    assert!(got["state"] == "shared" || got["state"] == "memory", "{got}");

    assert_fails(&nodes, &["set", "k", "x", "--nx"], 73, &format!("version {first}")).await;
    let unmet = assert_fails(&nodes, &["set", "other", "x", "--xx"], 73, "no key other").await;
    assert_eq!(
        (&unmet["error"]["outcome"], &unmet["error"]["retryable"]),
        (&"none".into(), &false.into())
    );
    let set = run_cache(&nodes, &["set", "k", "two", "--if-version", &first]).await.ok();
    assert_fails(&nodes, &["set", "k", "x", "--if-version", &first], 73, &version(&set)).await;
    let got = run_cache_at(&nodes, 2, &["get", "k"]).await.ok();
    assert_eq!((&got["value"], &got["ttl_ms"]), (&"two".into(), &Value::Null), "no time to live");
    let plain = nodes.cluster.dsctl(&["cache", "get", "k", "-o", "plain"]).await;
    assert_eq!(plain.expect(0).stdout.trim_end(), "two");

    assert_fails(&nodes, &["del", "k", "--if-version", &first], 73, &version(&set)).await;
    let deleted = run_cache(&nodes, &["del", "k", "never"]).await.ok();
    let fields = [("/items/0/key", Is::Text), ("/items/0/result", Is::Text)];
    shape::assert_document(&deleted, "CacheDeletionList", &fields);
    let results: Vec<Value> = items(&deleted).iter().map(|one| one["result"].clone()).collect();
    assert_eq!(results, ["deleted", "missing"]);
    assert_fails(&nodes, &["get", "k"], 66, "no key k").await;
}

#[tokio::test]
async fn incr_adds_to_integers_and_rejects_text_and_overflow() {
    let nodes = start_nodes().await;
    let sum = run_cache(&nodes, &["incr", "n"]).await.ok();
    let fields = [("/number", Is::Text), ("/version", Is::Id), ("/served_by", Is::Text)];
    shape::assert_document(&sum, "CacheSum", &fields);
    assert_eq!(sum["number"], "1");
    let sum = run_cache_at(&nodes, 1, &["incr", "n", "-5"]).await.ok();
    assert_eq!(sum["number"], "-4");
    assert_eq!(run_cache_at(&nodes, 2, &["get", "n"]).await.ok()["value"], "-4");
    run_cache(&nodes, &["set", "text", "abc"]).await.ok();
    assert_fails(&nodes, &["incr", "text"], 65, "decimal integer").await;
    let largest = i64::MAX.to_string();
    run_cache(&nodes, &["set", "n", &largest]).await.ok();
    assert_fails(&nodes, &["incr", "n"], 65, "64 bits").await;
    assert_eq!(run_cache(&nodes, &["get", "n"]).await.ok()["value"], largest);
}

#[tokio::test]
async fn binary_values_round_trip_and_oversized_values_exit_65() {
    let nodes = start_nodes().await;
    run_cache_with_stdin(&nodes, &["set", "k", "-"], &[0, 255, 128]).await.ok();
    let got = run_cache_at(&nodes, 1, &["get", "k"]).await.ok();
    assert_eq!((&got["value_base64"], &got["value"]), (&"AP+A".into(), &Value::Null));
    let largest = vec![b'x'; 512 * 1024];
    run_cache_with_stdin(&nodes, &["set", "k"], &largest).await.ok();
    let got = run_cache_at(&nodes, 2, &["get", "k"]).await.ok();
    assert_eq!(got["value"].as_str().map(str::len), Some(largest.len()));
    let larger = run_cache_with_stdin(&nodes, &["set", "k"], &[&largest[..], b"x"].concat()).await;
    shape::assert_error_document(&larger.expect(65).json(), 65);
    assert_fails(&nodes, &["set", "k", "--file", "/nonexistent"], 66, "/nonexistent").await;
}

#[tokio::test]
async fn many_keys_are_set_listed_read_and_invalidated() {
    let nodes = start_nodes().await;
    let set = run_cache(&nodes, &["mset", "u/1=a", "u/2=b=c", "v/1=d", "--tag", "red"]).await.ok();
    shape::assert_document(&set, "CacheSetList", &[("/items/0/version", Is::Id)]);
    assert!(items(&set).iter().all(|one| one["result"] == "set"), "{set}");
    let got = run_cache_at(&nodes, 1, &["mget", "u/2", "none", "u/1"]).await.ok();
    shape::assert_document(&got, "CacheValueList", &[("/items/0/state", Is::Text)]);
    let values: Vec<Value> = items(&got).iter().map(|one| one["value"].clone()).collect();
    assert_eq!(values, ["b=c".into(), Value::Null, "a".into()]);
    let listed = run_cache_at(&nodes, 2, &["keys", "--prefix", "u/"]).await.ok();
    let fields =
        [("/items/0/key", Is::Text), ("/items/0/version", Is::Id), ("/items/0/bytes", Is::Number)];
    shape::assert_document(&listed, "CacheKeyList", &fields);
    assert_eq!(items(&listed).len(), 2);
    let tagged = run_cache(&nodes, &["keys", "--tag", "red", "--limit", "2"]).await.ok();
    assert_eq!(items(&tagged).len(), 2);
    let of_request = ["--request-id", "77"];
    let by_prefix = [&["invalidate", "--prefix", "u/"], &of_request[..]].concat();
    let gone = run_cache_at(&nodes, 1, &by_prefix).await.ok();
    shape::assert_document(&gone, "CacheInvalidation", &[("/deleted", Is::Number)]);
    assert_eq!(gone["deleted"], 2);
    assert_fails(&nodes, &["get", "u/1"], 66, "u/1").await;
    assert_eq!(run_cache(&nodes, &by_prefix).await.ok()["deleted"], 2, "the first answer");
    let by_tag = [&["invalidate", "--tag", "red"], &of_request[..]].concat();
    assert_eq!(run_cache(&nodes, &by_tag).await.ok()["deleted"], 1, "that is another request");
    assert!(items(&run_cache(&nodes, &["keys"]).await.ok()).is_empty());
}

#[tokio::test]
async fn invalid_arguments_exit_64_and_the_error_names_the_value() {
    let nodes = start_nodes().await;
    run_cache(&nodes, &["set", "k", "v"]).await.ok();
    let long = "k".repeat(1_025);
    for (arguments, text) in [
        (&["get", ""][..], ""),
        (&["get", &long], "1025"),
        (&["set", "k", "x", "--ttl", "0"], "0"),
        (&["set", "k", "x", "--ttl", "-1s"], "-1s"),
        (&["set", "k", "x", "--nx", "--xx"], "--xx"),
        (&["set", "k", "x", "--if-version", "-1"], "-1"),
        (&["set", "k", "x", "--tag", ""], ""),
        (&["get", "k", "--max-stale", "0"], "0"),
        (&["incr", "k", "much"], "much"),
        (&["mset", "k"], "k"),
        (&["mset", "k=1", "k=2"], "k is given twice"),
        (&["del", "k", "l", "--if-version", "1"], "one key"),
        (&["invalidate", "--prefix", ""], "every key"),
        (&["keys", "--limit", "0"], "0"),
    ] {
        assert_fails(&nodes, arguments, 64, text).await;
    }
    assert_eq!(run_cache(&nodes, &["get", "k"]).await.ok()["value"], "v", "nothing was changed");
}

#[tokio::test]
async fn inspect_view_and_stats_report_a_key_and_the_nodes() {
    let mut nodes = start_nodes().await;
    let set = run_cache_at(&nodes, 0, &["set", "k", "one"]).await.ok();
    let everywhere = async || {
        let seen = run_cache(&nodes, &["inspect", "k"]).await.ok();
        let has_key = |line: &&Value| line["state"] == "S" && line["version"] == set["version"];
        let count = seen["lines"].as_array().unwrap().iter().filter(has_key).count();
        (count == 3).then_some(seen)
    };
    let seen = nodes.cluster.wait_until("every replica to have the key", everywhere).await;
    let fields = [
        ("/key", Is::Text),
        ("/version", Is::Id),
        ("/lines/0/node", Is::Text),
        ("/lines/0/lease_ms", Is::MsOrNull),
    ];
    shape::assert_document(&seen, "CacheInspection", &fields);
    assert_eq!(version(&seen), version(&set));
    assert_eq!(run_cache(&nodes, &["inspect", "absent"]).await.ok()["version"], Value::Null);

    let leased = async || {
        let view = run_cache(&nodes, &["view"]).await.ok();
        items(&view).iter().all(|one| one["lease_ms"].is_u64()).then_some(view)
    };
    let view = nodes.cluster.wait_until("every member to have a lease", leased).await;
    let fields = [("/serving", Is::Bool), ("/items/2/node", Is::Text), ("/items/2/live", Is::Bool)];
    shape::assert_document(&view, "CacheView", &fields);
    check_dead_node_is_reported(&mut nodes).await;
}

async fn check_dead_node_is_reported(nodes: &mut Nodes) {
    let stats = run_cache(nodes, &["stats"]).await.ok();
    let fields = [
        ("/items/0/node", Is::Text),
        ("/items/0/reachable", Is::Bool),
        ("/items/0/entries", Is::Number),
        ("/items/0/hits", Is::Number),
        ("/usage/keys", Is::Number),
    ];
    shape::assert_document(&stats, "CacheStatsList", &fields);
    assert_eq!(items(&stats).len(), 3);
    nodes.cluster.node(2).kill();
    let stats = run_cache(nodes, &["stats"]).await.ok();
    let rows = items(&stats);
    let dead: Vec<_> = rows.iter().filter(|one| one["reachable"] == false).collect();
    assert_eq!((rows.len(), dead.len()), (3, 1), "{stats}");
    assert_eq!((&dead[0]["node"], &dead[0]["entries"]), (&"node-cache-3".into(), &Value::Null));
    assert!(dead[0]["error"].is_string(), "{stats}");
    nodes.wait_until_serving(2).await;
    assert_eq!(run_cache(nodes, &["get", "k"]).await.ok()["value"], "one");
    let view = run_cache(nodes, &["view"]).await.ok();
    let live: Vec<Value> = items(&view).iter().map(|one| one["live"].clone()).collect();
    assert_eq!(live, [true, true, false], "a dead node remains a member: {view}");
}

#[tokio::test]
async fn without_a_quorum_only_reads_with_max_stale_succeed() {
    let mut nodes = start_nodes().await;
    run_cache_at(&nodes, 0, &["set", "k", "one"]).await.ok();
    run_cache_at(&nodes, 0, &["get", "k"]).await.ok();
    for other in [1, 2] {
        nodes.cluster.node(other).kill();
    }
    sleep(LEASE + Duration::from_millis(500)).await;
    let run = run_cache_at(&nodes, 0, &["get", "k", "--timeout", "2s"]).await;
    shape::assert_error_document(&run.expect(69).json(), 69);
    let read = ["get", "k", "--max-stale", "10m", "--timeout", "4s"];
    let old = run_cache_at(&nodes, 0, &read).await.ok();
    assert_eq!((&old["value"], &old["state"]), (&"one".into(), &"stale".into()));
    assert!(old["stale_ms"].as_u64().unwrap() < 60_000, "{old}");
    let read = ["get", "k", "--max-stale", "1ms", "--timeout", "2s"];
    run_cache_at(&nodes, 0, &read).await.expect(69);
    let run = run_cache_at(&nodes, 0, &["set", "k", "two", "--timeout", "2s"]).await;
    shape::assert_error_document(&run.expect(69).json(), 69);
    nodes.cluster.kill_all();
    assert_fails(&nodes, &["get", "k", "--timeout", "2s"], 69, "").await;
    assert_fails(&nodes, &["stats", "--timeout", "2s"], 69, "").await;
}

#[tokio::test]
async fn nodes_of_other_roles_forward_cache_requests() {
    let nodes = start_nodes().await;
    let lines = format!("CLUSTER_ADDRESSES={}\n", nodes.cluster.endpoints());
    for role in [Role::Lock, Role::Queue] {
        let plan = Plan { size: 1, role: Some(role), lines: lines.clone(), ..Plan::default() };
        let others = Cluster::start_plan(plan).await;
        let through = others.endpoints();
        let key = format!("by-{role}");
        let set = others
            .wait_until("it to know the cache nodes", async || {
                let run = run_cache_via(&through, &["set", &key, "x"]).await;
                (run.code == 0).then(|| run.json())
            })
            .await;
        assert!(set["served_by"].as_str().unwrap().starts_with("node-cache-"), "{set}");
        assert_eq!(run_cache_via(&through, &["get", &key]).await.ok()["value"], "x");
        assert_eq!(run_cache(&nodes, &["get", &key]).await.ok()["value"], "x");
        run_cache_via(&through, &["set", &key, "y", "--nx"]).await.expect(73);
        assert_eq!(items(&run_cache_via(&through, &["view"]).await.ok()).len(), 3);
        assert_eq!(items(&run_cache_via(&through, &["stats"]).await.ok()).len(), 3);
        let inspected = run_cache_via(&through, &["inspect", &key]).await.ok();
        assert_eq!(inspected["lines"].as_array().map(Vec::len), Some(3), "{inspected}");
    }
}

#[tokio::test]
async fn or_load_runs_the_loader_once_and_stores_nothing_if_it_fails() {
    let nodes = start_nodes().await;
    let folder = tempfile::tempdir().unwrap();
    let endpoints = nodes.cluster.endpoints();
    let runs = folder.path().join("runs");
    let load = async |script: &str| {
        let arguments = ["cache", "get", "k", "--or-load", "-o", "plain", "--", "sh", "-c", script];
        dsctl::run(&endpoints, &arguments).await
    };
    assert_eq!(load("echo part; sleep 600 & exit 3").await.expect(3).stdout, "");
    // The first loader kills its `dsctl`, so another loader must take over.
    let script = format!(
        "echo run >>{0}; [ $(wc -l <{0}) = 1 ] && kill -9 $PPID; sleep 0.3; printf value",
        runs.display()
    );
    let arguments = ["cache", "get", "k", "--or-load", "--", "sh", "-c", &script];
    assert!(!dsctl::command(&endpoints, &arguments).output().unwrap().status.success());
    for run in futures::future::join_all((0..6).map(|_| load(&script))).await {
        assert_eq!(run.expect(0).stdout, "value");
    }
    assert_eq!(std::fs::read_to_string(runs).unwrap().lines().count(), 2);
}

#[tokio::test]
async fn mset_reads_values_from_files_and_mget_prints_them_in_full() {
    let nodes = start_nodes().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("value");
    let long = "x".repeat(200);
    std::fs::write(&file, [0, 255]).unwrap();
    run_cache(&nodes, &["mset", "--file", &format!("a={}", file.display())]).await.ok();
    run_cache(&nodes, &["mset", &format!("b={long}")]).await.ok();
    run_cache(&nodes, &["mset", "c=@ada"]).await.expect(64);
    run_cache(&nodes, &["mset", "c=@ada", "--literal"]).await.ok();
    let run = nodes.cluster.dsctl(&["cache", "mget", "a", "b", "c", "-o", "plain"]).await;
    let values: Vec<_> = run.stdout.lines().filter_map(|line| line.split('\t').nth(1)).collect();
    assert_eq!(values, ["base64:AP8=", &long, "@ada"]);
}

#[tokio::test]
async fn a_large_invalidation_completes_despite_a_short_timeout() {
    let nodes = start_nodes().await;
    let set = dsync::cache::Set::new("x").tag("t").unwrap();
    let sets = (0..60_000).map(|number| (number.to_string(), set.clone()));
    assert!(nodes.client(0).set_many(sets).await.unwrap().iter().all(Result::is_ok));
    // A follower that is still applying those writes would use up the short timeout.
    nodes.cluster.wait_for_convergence().await;
    let done = run_cache(&nodes, &["invalidate", "--tag", "t", "--timeout", "3s"]).await.ok();
    assert_eq!(done["deleted"], 60_000);
    assert!(items(&run_cache(&nodes, &["keys"]).await.ok()).is_empty());
}

#[tokio::test]
async fn bench_cache_reports_results_and_leaves_no_keys() {
    let nodes = start_nodes().await;
    let arguments = [
        "bench",
        "cache",
        "--clients",
        "4",
        "--duration",
        "1s",
        "--keys",
        "50",
        "--reads",
        "80",
        "-o",
        "json",
    ];
    let report = nodes.cluster.dsctl(&arguments).await.ok();
    let fields = [
        ("/what", Is::Text),
        ("/clients", Is::Number),
        ("/rate", Is::Number),
        ("/p50_ms", Is::Number),
        ("/p99_ms", Is::Number),
        ("/errors", Is::Number),
    ];
    shape::assert_document(&report, "", &fields);
    assert_eq!((&report["what"], &report["errors"]), (&"cache".into(), &0.into()));
    assert!(report["rate"].as_f64().unwrap() > 1.0);
    let missed =
        nodes.cluster.dsctl(&[&arguments[..], &["--slo", "rate=1000000000"]].concat()).await;
    missed.expect(1);
    assert!(items(&run_cache(&nodes, &["keys"]).await.ok()).is_empty(), "no key is left");
}

#[tokio::test]
async fn a_hit_is_a_read_that_found_its_key_in_a_pipe_in_json_and_in_the_metrics() {
    let nodes = start_nodes().await;
    run_cache_at(&nodes, 0, &["set", "k", "x"]).await.ok();
    for (key, code) in [("k", 0), ("none", 66), ("none", 66), ("other", 66)] {
        run_cache_at(&nodes, 0, &["get", key]).await.expect(code);
    }
    let piped = nodes.cluster.dsctl(&["cache", "stats", "-o", "plain"]).await;
    let row = piped.expect(0).stdout.lines().find(|row| row.starts_with("node-cache-1")).unwrap();
    let counts: Vec<f64> = row.split('\t').skip(4).take(3).map(|it| it.parse().unwrap()).collect();
    assert_eq!(counts, [1.0, 3.0, 25.0], "hits, misses and their share: {piped}");
    let table = nodes.cluster.dsctl(&["cache", "stats"]).await;
    let words = table.expect(0).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("HITS MISSES HIT %") && words.contains(" 1 3 25"), "{table}");

    let stats = run_cache(&nodes, &["stats"]).await.ok();
    for names in [["hits", "misses", "hit_percent"], ["found", "missing", "found_percent"]] {
        let counts = names.map(|name| stats["items"][0][name].as_f64());
        assert_eq!(counts, [1.0, 3.0, 25.0].map(Some), "{stats}");
    }
    let counted = async || {
        let page = http_get(&nodes.cluster.nodes[0].metrics, "/metrics").await;
        let has = |end| page.contains(&format!("dsync_cache_lookups_total{{result={end}\n"));
        (has("\"found\"} 1") && has("\"missing\"} 3")).then_some(())
    };
    nodes.cluster.wait_until("the metrics to count the reads", counted).await;
}
