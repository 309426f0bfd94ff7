//! Lua scripts on real nodes: atomicity, replication, rights, pins and limits.

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Access, Cluster, Plan, dsctl};
use futures::future::join_all;
use tempfile::TempDir;

use super::connect;

/// Increments two keys by reading and writing them, which loses updates unless it is atomic.
const COUNT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 \
    redis.call('set', KEYS[1], n) redis.call('hset', KEYS[2], 'n', n) return n";
const GET: &str = "return redis.call('get', KEYS[1])";
/// Runs its arguments as a command.
const CALL: &str = "return redis.call(unpack(ARGV))";

/// Runs a script. `rest` has the number of keys, the keys and the arguments.
async fn eval(client: &mut Resp, script: &str, rest: &str) -> String {
    client.call(["EVAL", script].into_iter().chain(rest.split(' '))).await
}

async fn load(client: &mut Resp, script: &str) -> String {
    let reply = client.call(["SCRIPT", "LOAD", script]).await;
    reply.strip_prefix("$40 ").ok_or(&reply).unwrap().to_owned()
}

#[track_caller]
fn assert_error(reply: &str, part: &str) {
    assert!(reply.starts_with('-') && reply.contains(part), "expected {part:?}, got {reply:?}");
}

#[tokio::test]
async fn scripts_are_atomic_and_known_at_all_nodes_after_the_leader_dies() {
    let mut nodes = Nodes::start(false, "").await;
    let count = load(&mut connect(&nodes, 0).await, COUNT).await;
    let run = format!("EVALSHA {count} 2 n h");
    join_all((0..6).map(async |number| {
        let mut client = connect(&nodes, number % 3).await;
        for _ in 0..20 {
            assert!(client.ask(&run).await.starts_with(':'));
        }
    }))
    .await;
    let mut client = connect(&nodes, 1).await;
    assert_eq!(eval(&mut client, GET, "1 n").await, "$3 120");
    let digest = eval(&mut client, "return redis.sha1hex(ARGV[1])", "0 x").await;
    assert_eq!(digest, "$40 11f6ad8ec52a2984abaafd7c3b516503785c2072");
    let get = client.call(["EVAL", "return redis.sha1hex(ARGV[1])", "0", GET]).await.split_off(4);

    let leader = nodes.cluster.wait_for_leader().await.at;
    nodes.cluster.node(leader).kill();
    nodes.wait_until_serving(2).await;
    let mut client = connect(&nodes, (leader + 1) % 3).await;
    client.expect(&[(&run, ":121"), ("HGET h n", "$3 121")]).await;

    nodes.cluster.node(leader).spawn();
    nodes.wait_until_serving(3).await;
    let mut returned = connect(&nodes, leader).await;
    let exists = format!("SCRIPT EXISTS {count} {} none", get.to_uppercase());
    let read = format!("EVALSHA_RO {get} 1 n");
    returned.expect(&[(&exists, "*3 :1 :1 :0"), (&read, "$3 121")]).await;
    client.expect(&[("SCRIPT FLUSH", "+OK")]).await;
    let unknown = "-NOSCRIPT No matching script. Please use EVAL.";
    returned.expect(&[(&exists, "*3 :0 :0 :0"), (&read, unknown), (&run, unknown)]).await;
}

async fn errors_are_those_of_redis(client: &mut Resp) {
    for (command, error) in [
        ("0 nothing", "Unknown Redis command called from script"),
        ("0 get", "Wrong number of args calling Redis command from script"),
        ("0 multi", "not allowed from script"),
        ("0 eval x 0", "not allowed from script"),
        ("0 script flush", "not allowed from script"),
        ("0 select 99", "DB index is out of range"),
        ("-1", "Number of keys can't be negative"),
        ("2 a", "Number of keys can't be greater than number of args"),
    ] {
        assert_error(&eval(client, CALL, command).await, error);
    }
    assert_error(&client.call(["SCRIPT", "LOAD", "return ("]).await, "Error compiling script");
    let long = "redis.call('set', 'long', ('x'):rep(2^22))";
    assert_error(&eval(client, long, "0").await, "4194304");
    let no_writes = format!("#!lua flags=no-writes\n{CALL}");
    assert_error(&eval(client, &no_writes, "0 set a 1").await, "read-only scripts");
    assert_error(&client.call(["EVAL_RO", CALL, "0", "del", "a"]).await, "read-only scripts");
    assert_error(&client.call(["EVAL_RO", "#!lua\nreturn 1", "0"]).await, "write flag");

    assert_error(&eval(client, "redis.call('set', 'kept', 1) error('late')", "0").await, "late");
    let elsewhere = "redis.call('select', 1) return redis.call('set', 'kept', 2)";
    assert_eq!(eval(client, elsewhere, "0").await, "+OK");
    client.expect(&[("GET kept", "$1 1"), ("SELECT 1", "+OK"), ("GET kept", "$1 2")]).await;
}

#[tokio::test]
async fn scripts_get_the_errors_of_redis() {
    let nodes = Nodes::start(false, "").await;
    errors_are_those_of_redis(&mut connect(&nodes, 0).await).await;
}

#[tokio::test]
async fn a_script_has_only_the_rights_of_its_token() {
    let folder = TempDir::new().unwrap();
    let secret = ClusterSecret::new([1; 32]);
    let tokens = folder.path().join("tokens").display().to_string();
    let create = format!("token create web --role writer --prefix web/ --file {tokens} -o json");
    let limited = dsctl::run("", &create.split(' ').collect::<Vec<_>>()).await.ok();
    Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
    let lines = format!("CLUSTER_SECRET={}\nTOKENS_FILE={tokens}", secret.print());
    let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let open = async |token: &str| {
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        assert_eq!(client.call(["AUTH", token]).await, "+OK");
        client
    };
    let mut writer = open(secret.token(Right::Writer).expose()).await;
    assert_eq!(eval(&mut writer, CALL, "0 set pay 9").await, "+OK");
    assert_error(&eval(&mut writer, CALL, "0 flushall").await, "NOPERM");

    let mut web = open(limited["token"].as_str().unwrap()).await;
    let caught = "redis.call('set', 'web/a', 1) return {pcall(redis.pcall, 'get', 'pay')}";
    assert_error(&eval(&mut web, caught, "0").await, "NOPERM");
    assert_error(&web.call(["EVAL_RO", CALL, "0", "get", "pay"]).await, "NOPERM");
    assert_error(&web.ask("SCRIPT FLUSH").await, "NOPERM");
    assert_eq!(eval(&mut web, CALL, "0 keys *").await, "*0");
    assert_eq!(eval(&mut web, CALL, "0 set web/a 1").await, "+OK");

    let mut reader = open(secret.token(Right::Reader).expose()).await;
    assert_eq!(reader.call(["EVAL_RO", GET, "1", "pay"]).await, "$1 9");
    assert_error(&eval(&mut reader, CALL, "0 del pay").await, "NOPERM");
    assert_error(&reader.call(["EVAL_RO", CALL, "0", "del", "pay"]).await, "read-only scripts");

    let mut admin = open(secret.token(Right::Admin).expose()).await;
    let call = load(&mut admin, CALL).await;
    assert_eq!(admin.ask(&format!("EVALSHA {call} 0 incr pay")).await, ":10");
    assert!(!cluster.nodes[0].logged().contains("in a script"));
    let flush = format!("EVALSHA {call} 0 flushdb");
    let replies = admin.pipeline(&[&flush, "SET after 1", "KEYS *"]).await;
    assert_eq!(replies, ["+OK", "+OK", "*1 $5 after"]);
    cluster.nodes[0].wait_until_logged("FLUSHDB or FLUSHALL in a script").await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_runaway_script_has_no_effect_and_starves_nobody() {
        let mut nodes = Nodes::start(false, "").await;
        for at in 0..3 {
            let node = nodes.cluster.node(at);
            node.kill();
            // 3 GiB of private memory, most of which is address space that the allocator reserves.
            node.ulimit = Some("-d 3145728".to_owned());
            node.spawn();
        }
        nodes.wait_until_serving(3).await;
        let mut client = connect(&nodes, 0).await;
        // A single allocation of 80 MiB. A growing string could reach the time limit first.
        let greedy = format!(
            "local s = string.rep(string.rep('x', 1024), 1024) return s{}",
            "..s".repeat(79)
        );
        for (body, why) in [
            ("local function f() return 1 + f() end f()", "nested too deeply"),
            (&greedy, "64 MiB"),
            ("while true do pcall(function() while true do end end) end", "time limit"),
        ] {
            let script = format!("redis.call('set', 'effect', 1) {body}");
            assert_error(&eval(&mut client, &script, "0").await, why);
            assert_error(&client.call(["EVAL_RO", body, "0"]).await, why);
        }

        // One client repeats its script, and the others send a new source each time. If each of these
        // got its full second, the writes below would time out behind them.
        let repeat = async {
            let mut client = connect(&nodes, 0).await;
            let endless = "redis.call('set', 'effect', 1) while true do end";
            for _ in 0..20 {
                if eval(&mut client, endless, "0").await.contains("is refused for") {
                    return;
                }
            }
            panic!("the script was never paused");
        };
        let vary = join_all((0..24).map(async |number| {
            let mut client = connect(&nodes, 0).await;
            for round in 0..3 {
                let endless =
                    format!("redis.call('set', 'effect', {number}.{round}) while 1 do end");
                assert_error(&eval(&mut client, &endless, "0").await, "time limit");
            }
        }));
        let work = join_all((0..3).map(async |at| {
            let mut client = connect(&nodes, at).await;
            for _ in 0..5 {
                assert_eq!(client.ask(&format!("SET lock{at} me NX PX 600000")).await, "+OK");
                assert_eq!(client.ask(&format!("DELEX lock{at} IFEQ me")).await, ":1");
            }
        }));
        tokio::join!(repeat, vary, work);
        client.expect(&[("EXISTS effect", ":0")]).await;
        for node in &mut nodes.cluster.nodes {
            assert!(node.is_running(), "{}", node.tail(20));
        }
    }
}
