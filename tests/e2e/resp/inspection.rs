//! What `dsctl`, HTTP, the doctor and `redis-cli` show of collections.

use std::process::Command;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Access, Cluster, Plan, dsctl, redis, web};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::connect;

#[tokio::test]
async fn collections_are_listed_with_their_types_and_shown_in_pages() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let pushes: Vec<_> = (0..60).map(|n| format!("RPUSH jobs job-{n:02}")).collect();
    client.pipeline(&pushes).await;
    client.expect(&[("SET text abc", "+OK"), ("ZADD ranking inf bob 1.5 ann", ":2")]).await;
    assert_eq!(client.call([&b"HSET"[..], b"user", b"\xff", b"ann"]).await, ":1");

    let run = async |line: &str| nodes.cluster.dsctl(&line.split(' ').collect::<Vec<_>>()).await;
    let keys = run("cache keys -o json").await.ok();
    let row = |it: &Value| format!("{} {} {} {}", it["key"], it["type"], it["length"], it["bytes"]);
    let rows: Vec<_> = keys["items"].as_array().unwrap().iter().map(row).collect();
    assert_eq!(
        rows.join(", ").replace('"', ""),
        "jobs list 60 360, ranking zset 2 22, text string null 3, user hash 1 4"
    );
    let first = run("cache inspect jobs").await.stdout;
    for text in ["jobs: list of length 60", "49  job-49", "more elements follow: --cursor 50"] {
        assert!(first.contains(text), "{text}: {first}");
    }
    let last = run("cache inspect jobs --cursor 50 -o json").await.ok();
    assert_eq!(last["elements"][9], json!({"index": 59, "value": "job-59", "truncated": false}));
    assert_eq!(last.get("next_cursor"), None);

    let address = &nodes.cluster.nodes[1].listen;
    let get = async |path: &str| web::ask(address, &format!("GET /v1/cache/{path}"), b"").await;
    let user = get("inspect/user").await.expect(200);
    assert_eq!(
        user["elements"],
        json!([{"field_base64": "/w==", "value": "ann", "truncated": false}])
    );
    let ranking = get("inspect/ranking?cursor=1").await.expect(200);
    assert_eq!(
        ranking["elements"],
        json!([{"index": 1, "value": "bob", "score": "inf", "truncated": false}])
    );
    let text = get("inspect/text").await.expect(200);
    assert_eq!((&text["type"], text.get("elements")), (&json!("string"), None));
    assert_eq!(nodes.client(2).inspect("jobs").await.unwrap().memory.unwrap().1, 360);

    for (option, found) in [("--bigkeys", "has 60 items"), ("--memkeys", "1 lists with")] {
        let mut command = Command::new(redis::program("redis-cli"));
        let output =
            command.args(["-p", address.split_once(':').unwrap().1, option]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && output.stderr.is_empty() && text.contains(found),
            "{output:?}"
        );
    }
}

#[tokio::test]
async fn native_verbs_refuse_to_read_a_collection_but_expire_and_delete_it() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    client.expect(&[("RPUSH jobs 1 2", ":2")]).await;
    let address = &nodes.cluster.nodes[1].listen;
    let refusal = web::ask(address, "GET /v1/cache/get/jobs", b"").await.expect(400);
    assert!(refusal.to_string().contains("holds a Redis list"), "{refusal}");
    let refusal = nodes.client(2).get("jobs").await.unwrap_err();
    assert!(refusal.to_string().contains("holds a Redis list"), "{refusal}");
    let refusal = web::ask(address, "POST /v1/cache/incr/jobs", b"").await.expect(409);
    assert_eq!(refusal["code"], "not_a_number");

    nodes.cluster.dsctl(&["cache", "touch", "jobs"]).await.expect(0);
    nodes.cluster.dsctl(&["cache", "expire", "jobs", "1h"]).await.expect(0);
    client.expect(&[("LLEN jobs", ":2"), ("PERSIST jobs", ":1")]).await;
    nodes.cluster.dsctl(&["cache", "del", "jobs"]).await.expect(0);
    client.expect(&[("TYPE jobs", "+none")]).await;
}

async fn wait_for_policy(client: &mut Resp, policy: &str) {
    wait_until(policy, async || {
        let config = client.ask("CONFIG GET maxmemory-policy").await;
        let info = client.ask("INFO memory").await;
        (config.ends_with(policy) && info.contains(policy)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_database_reports_its_own_policy() {
    let nodes = Nodes::start(false, "CACHE_EVICT=0\n").await;
    let (mut jobs, mut values) = (connect(&nodes, 0).await, connect(&nodes, 0).await);
    jobs.expect(&[("SELECT 3", "+OK")]).await;
    wait_for_policy(&mut values, "allkeys-lfu").await;
    wait_for_policy(&mut jobs, "noeviction").await;
}

#[tokio::test]
async fn a_token_reaches_the_binary_keys_of_its_prefix_and_learns_no_other_name() {
    let folder = TempDir::new().unwrap();
    let secret = ClusterSecret::new([1; 32]);
    let file = folder.path().join("tokens").display().to_string();
    let create = format!("token create web --role admin --prefix web/ --file {file} -o json");
    let created = dsctl::run("", &create.split(' ').collect::<Vec<_>>()).await.ok();
    let token = created["token"].as_str().unwrap();
    Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
    let lines = format!(
        "STORE=raft\nCACHE_MEMORY_BYTES=1048576\nCLUSTER_SECRET={}\nTOKENS_FILE={file}",
        secret.print()
    );
    let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let address = &cluster.nodes[0].listen;
    let (mut admin, mut limited) = (Resp::open(address).await, Resp::open(address).await);
    assert_eq!(admin.call(["AUTH", secret.token(Right::Admin).expose()]).await, "+OK");
    assert_eq!(limited.call(["AUTH", token]).await, "+OK");
    let bearer = format!("Bearer {token}");
    let ask = async |line: &str| {
        let mut connection = web::Web::open_tls(address).await;
        connection.send_request(line, &[("Authorization", &bearer)], b"").await;
        connection.read_response().await.unwrap()
    };

    admin.expect(&[("RPUSH pay\x06 1", ":1")]).await;
    assert!(limited.ask("LLEN pay\x06").await.starts_with("-NOPERM"));
    limited.expect(&[("RPUSH web/\x06 job", ":1"), ("LLEN web/\x06", ":1")]).await;
    assert_eq!(limited.call([&b"SET"[..], b"web/\xff", b"1"]).await, "+OK");
    assert_eq!(limited.call([&b"GET"[..], b"web/\xff"]).await, "$1 1");
    limited
        .expect(&[("DBSIZE", ":2"), ("MULTI", "+OK"), ("DBSIZE", "+QUEUED"), ("EXEC", "*1 :2")])
        .await;
    let keys = ask("GET /v1/cache/keys").await.expect(200);
    let names: Vec<_> = keys["items"].as_array().unwrap().iter().map(|it| &it["key"]).collect();
    assert_eq!(names, ["~0=7765622f06", "~0=7765622fff"]);
    let list = ask("GET /v1/cache/inspect/~0=7765622f06").await.expect(200);
    assert_eq!(list["elements"][0]["value"], "job");
    ask("GET /v1/cache/inspect/~0=70617906").await.expect(403);
    ask("POST /v1/cache/touch/~0=7765622f06").await.expect(200);
    limited.expect(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0")]).await;
    admin.expect(&[("DBSIZE", ":1")]).await;

    admin.expect(&[("MSET a 1 b 2", "+OK")]).await;
    limited.expect(&[("SET web/a 1", "+OK")]).await;
    let keyspace = limited.ask("INFO keyspace").await;
    assert!(keyspace.contains("db0:keys=1,"), "{keyspace}");
}
