//! Tests how nodes raise a Redis store of formats 1 to 6 to a format that they serve.

use std::time::{Duration, UNIX_EPOCH};

use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue;
use dsync_core::queue::redis::{MEMBERS, encode_heartbeat};
use dsync_core::redis::fence::{self, FENCE, FENCED};
use dsync_core::redis::formats::{LAYOUT, layout};
use dsync_core::redis::{Call, Reply};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::process::node::http_get;
use dsync_harness::process::redis_sets::Shards;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use dsync_harness::queue::scripts::convert_redis_value;

const LEASE: Duration = Duration::from_secs(600);
const QUEUES: usize = 8;
const OLD_ADDRESS: &str = "127.0.0.1:1";
const CACHE_HEARTBEATS: &str = "dsync:{dsync-cache}:beats";

/// Takes the arguments of the fence, and leaves the hash tag as formats 1 and 2 stored it.
const UNDO_FENCE: &str = "
    local slot = string.match(KEYS[1], '^.-}:') or 'dsync:{' .. KEYS[1] .. '}:'
    for _, queue in ipairs(redis.call('ZRANGE', slot .. 'names', 0, -1)) do
      local key = slot .. queue .. ':c'
      local counters = cmsgpack.unpack(redis.call('HGET', key, 'S'))
      redis.call('HSET', key, 's', struct.pack('>' .. string.rep('I8', 20), unpack(counters)))
      redis.call('HDEL', key, 'S')
    end
    for n, key in ipairs(KEYS) do
      local moved = slot .. ARGV[n + 1]
      redis.call('DEL', key, slot .. 'format')
      if redis.call('EXISTS', moved) == 1 then redis.call('RENAME', moved, key) end
    end";

/// Sends a command to the server that accepts it. In a Redis Cluster, that is the one with its key.
fn send<T: redis::FromRedisValue>(servers: &[Redis], command: &redis::Cmd) -> T {
    let mut results = servers.iter().map(|server| command.query(&mut server.connection()));
    results.find_map(Result::ok).unwrap()
}

fn query(servers: &[Redis], words: &[&str]) -> Option<String> {
    send(servers, redis::Cmd::new().arg(words))
}

fn eval(servers: &[Redis], script: &str, call: &Call) -> Reply {
    let mut command = redis::cmd("EVAL");
    command.arg(script).arg(call.keys.len()).arg(&call.keys).arg(&call.args);
    convert_redis_value(send(servers, &command))
}

/// Converts the store to format 2, and then fences every `step`-th hash tag for `format`, as a node
/// does that stops while it raises the store to that format.
fn downgrade(servers: &[Redis], format: Format, step: usize) {
    send::<()>(servers, redis::cmd("DEL").arg(FENCED));
    query(servers, &["SET", LAYOUT, &layout(format)]);
    for (at, call) in fence::calls(format).iter().enumerate() {
        eval(servers, UNDO_FENCE, call);
        if format > Format(2) && at % step == 0 {
            eval(servers, FENCE, call);
        }
    }
}

/// Waits until the store has the format `served`, and asserts that the scripts of all earlier
/// formats would fail on every hash tag.
async fn wait_until_raised(cluster: &Cluster, servers: &[Redis], served: Format) {
    let is_done = async || query(servers, &["GET", FENCED]).filter(|it| *it == served.to_string());
    cluster.wait_until("the fence", is_done).await;
    assert_eq!(query(servers, &["GET", LAYOUT]), Some(layout(served)));
    for call in fence::calls(served) {
        assert_eq!(eval(servers, FENCE, &call), Reply::Int(0), "nothing is left to fence");
        let first = str::from_utf8(&call.keys[0]).unwrap();
        assert_eq!(query(servers, &["TYPE", first]).unwrap(), "string");
    }
}

fn settings(redis: &Redis) -> String {
    format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port())
}

async fn start(size: usize, lines: String) -> Cluster {
    let mut cluster =
        Cluster::prepare(Plan { role: Some(Role::Queue), size, lines, ..Plan::default() });
    cluster.spawn_all().await;
    cluster
}

async fn wait_until_up(cluster: &Cluster) {
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "60s"]).await.expect(0);
}

fn queue_client(cluster: &Cluster, number: usize) -> QueueTestClient {
    QueueTestClient::new(cluster.client("test"), &format!("q:{number}"))
}

/// Gives each queue a leased and a ready job, and returns the receipts of the leased ones.
async fn fill_queues(cluster: &Cluster) -> Vec<Vec<queue::Receipt>> {
    wait_until_up(cluster).await;
    let mut held = Vec::new();
    for number in 0..QUEUES {
        let client = queue_client(cluster, number);
        client.create([job("leased", "x"), job("ready", "x")]).await;
        held.push(receipts(&client.pop(1, LEASE, Duration::ZERO).await));
    }
    held
}

async fn assert_jobs_are_kept(cluster: &Cluster, held: Vec<Vec<queue::Receipt>>) {
    wait_until_up(cluster).await;
    for (number, held) in held.into_iter().enumerate() {
        let client = queue_client(cluster, number);
        client.ack(held).await;
        assert_eq!(ids(&client.pop(9, LEASE, Duration::ZERO).await), ["ready"]);
        assert_eq!(client.stats().await.totals.acked, 1);
        client.assert_audit_passes().await;
    }
    let listed = cluster.dsctl(&["queue", "list", "-o", "json"]).await.ok();
    assert_eq!(listed["items"].as_array().unwrap().len(), QUEUES, "{listed:#}");
}

async fn upgrade_keeps_all_jobs(servers: &[Redis], lines: String, format: Format) {
    let mut cluster = start(2, lines).await;
    let held = fill_queues(&cluster).await;
    // Killed nodes leave their heartbeats behind.
    cluster.kill_all();
    downgrade(servers, format, 2);
    cluster.spawn_all().await;
    wait_until_raised(&cluster, servers, Format::OLDEST_SERVED).await;
    assert_jobs_are_kept(&cluster, held).await;
    let shown = cluster.dsctl(&["cluster", "upgrade", "--finish", "-o", "json"]).await.ok();
    assert_eq!(shown["items"][0]["finished"], true, "{shown:#}");
    wait_until_raised(&cluster, servers, Format::LATEST).await;
}

/// One master of a Redis Cluster can lose its fences while another keeps the record of them.
#[tokio::test]
async fn keys_are_fenced_again_although_the_fence_is_recorded_as_complete() {
    let servers = [Redis::start(RedisPlan::default()).await];
    let cluster = start(1, settings(&servers[0])).await;
    wait_until_up(&cluster).await;
    send::<()>(&servers, redis::cmd("DEL").arg("dsync:{p063}:format"));
    cluster.dsctl(&["queue", "push", "mail", "x"]).await.expect(0);
}

/// Sends a heartbeat of the queue node `old-queue` of format 6.
fn send_old_queue_heartbeat(servers: &[Redis]) {
    let node = Name::parse("node", "old-queue").unwrap();
    let call = encode_heartbeat(&node, 1, OLD_ADDRESS, false);
    let minimum = format!("FORMAT_MIN = {}", Format::OLDEST_SERVED);
    eval(servers, &MEMBERS.replace(&minimum, "FORMAT_MIN = 6"), &call);
}

/// Stores a heartbeat as the cache node `old-cache` of format 6 did.
fn store_old_cache_heartbeat(servers: &[Redis]) {
    let text =
        |text: &str| [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat();
    let time_and_count = format!("{} 1 ", UNIX_EPOCH.elapsed().unwrap().as_millis()).into_bytes();
    let incarnation = 1_u64.to_be_bytes().to_vec();
    // The long lease keeps a slow test from being mistaken for a dead node.
    let lease_ms = 600_000_u64.to_be_bytes().to_vec();
    let writes_back = vec![0];
    let value =
        [time_and_count, text("old-cache"), incarnation, text(OLD_ADDRESS), lease_ms, writes_back];
    send::<()>(
        servers,
        redis::cmd("HSET").arg(CACHE_HEARTBEATS).arg("old-cache").arg(value.concat()),
    );
}

/// Returns the names of all keys, with the content of those that are strings, and the number of
/// heartbeats of each role.
fn describe_store(servers: &[Redis]) -> Reply {
    let script = "
        local all = redis.call('KEYS', '*')
        table.sort(all)
        for n, key in ipairs(all) do
          local is_text = redis.call('TYPE', key).ok == 'string'
          all[n] = { key, is_text and redis.call('GET', key) or redis.call('HLEN', key) }
        end
        return all";
    eval(servers, script, &Call { keys: Vec::new(), args: Vec::new() })
}

mod long {
    use super::*;

    #[tokio::test]
    async fn an_old_or_half_fenced_store_is_raised_at_startup_and_keeps_all_jobs() {
        for format in [Format::FIRST, Format(5), Format::OLDEST_SERVED] {
            let servers = [Redis::start(RedisPlan::default()).await];
            upgrade_keeps_all_jobs(&servers, settings(&servers[0]), format).await;
        }
    }

    #[tokio::test]
    async fn an_old_redis_cluster_is_raised_at_startup_and_keeps_all_jobs() {
        let shards = Shards::start().await;
        upgrade_keeps_all_jobs(&shards.servers, shards.env_lines(), Format(3)).await;
    }

    #[tokio::test]
    async fn a_store_that_is_restored_or_emptied_under_a_running_node_is_raised_again() {
        let servers = [Redis::start(RedisPlan::default()).await];
        let cluster = start(1, settings(&servers[0])).await;
        let held = fill_queues(&cluster).await;
        cluster.nodes[0].signal(rustix::process::Signal::STOP);
        downgrade(&servers, Format(2), 1);
        cluster.nodes[0].signal(rustix::process::Signal::CONT);
        wait_until_raised(&cluster, &servers, Format::LATEST).await;
        assert_jobs_are_kept(&cluster, held).await;

        query(&servers, &["FLUSHALL"]);
        queue_client(&cluster, 0).create([job("new", "x")]).await;
        wait_until_raised(&cluster, &servers, Format::LATEST).await;
    }

    #[tokio::test]
    async fn a_queue_node_waits_for_old_nodes_of_both_roles_and_writes_nothing() {
        let request: &[&str] = &["queue", "push", "mail", "x"];
        let servers = [Redis::start(RedisPlan::default()).await];
        query(&servers, &["SET", "dsync:store", "7"]);
        downgrade(&servers, Format(6), 1);
        store_old_cache_heartbeat(&servers);
        send_old_queue_heartbeat(&servers);
        let before = describe_store(&servers);

        let cluster = start(1, settings(&servers[0])).await;
        let node = &cluster.nodes[0];
        let both = "stopped: old-cache (cache node at 127.0.0.1:1), old-queue (queue node at";
        node.wait_until_logged(both).await;
        // The old queue node sends no more heartbeats, as if it was killed.
        let one = "upgraded or stopped: old-cache (cache node at 127.0.0.1:1)";
        let is_logged = async || (node.logged().matches(one).count() > 1).then_some(());
        cluster.wait_until("the queue node to count as stopped", is_logged).await;

        let refused = cluster.dsctl(&[request, &["--timeout", "2s"]].concat()).await;
        assert!(refused.code != 0 && refused.to_string().contains(one), "{refused}");
        let doctor = cluster.dsctl(&["doctor", "cluster", "health", "-o", "json"]).await;
        assert!(doctor.code != 0 && doctor.to_string().contains(one), "{doctor}");
        let readiness = http_get(&node.metrics, "/readyz").await;
        assert!(readiness.contains("503") && readiness.contains(one), "{readiness}");
        let logged = node.logged();
        assert_eq!(
            logged.lines().filter(|line| line.contains("redis-lost")).count(),
            2,
            "{logged}"
        );
        assert_eq!(describe_store(&servers), before);

        send::<()>(&servers, redis::cmd("HDEL").arg(CACHE_HEARTBEATS).arg("old-cache"));
        wait_until_raised(&cluster, &servers, Format::OLDEST_SERVED).await;
        wait_until_up(&cluster).await;
        cluster.dsctl(request).await.expect(0);
    }
}
