//! Tests format upgrades of a Redis store. A new store is upgraded automatically, and one that a
//! release wrote only on request.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::redis::formats::{LAYOUT, YOUNG, layout};
use dsync_tests::jobs::wait_for_ring;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};

async fn start(redis: &Redis, size: usize) -> Cluster {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let plan = Plan { role: Some(Role::Queue), size, lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    let push = async || {
        let run = cluster.dsctl(&["queue", "push", "mails", "x"]).await;
        (run.code == 0).then_some(())
    };
    cluster.wait_until("the first push", push).await;
    cluster
}

fn get(redis: &Redis, key: &str) -> Option<String> {
    redis::cmd("GET").arg(key).query(&mut redis.connection()).unwrap()
}

async fn wait_for_format(cluster: &Cluster, redis: &Redis, format: Format) {
    let there = async || (get(redis, LAYOUT) == Some(layout(format))).then_some(());
    cluster.wait_until(&format!("format {format}"), there).await;
}

#[tokio::test]
async fn an_empty_store_is_upgraded_automatically_once_all_nodes_have_met() {
    let redis = Redis::start(RedisPlan::default()).await;
    let cluster = start(&redis, 3).await;
    wait_for_format(&cluster, &redis, Format::LATEST).await;
    let gone = async || get(&redis, YOUNG).is_none().then_some(());
    cluster.wait_until("the mark to be gone", gone).await;
    let shown = cluster.dsctl(&["cluster", "upgrade", "--finish", "-o", "json"]).await.ok();
    assert_eq!(shown["items"][0]["finished"], true, "{shown:#}");
}

#[tokio::test]
async fn an_existing_store_keeps_its_format_until_the_upgrade_is_finished() {
    let redis = Redis::start(RedisPlan::default()).await;
    let write = |key: &str, value: &str| {
        redis::cmd("SET").arg(key).arg(value).exec(&mut redis.connection()).unwrap();
    };
    write("dsync:store", "7");
    write(LAYOUT, &layout(Format::FIRST));
    let cluster = start(&redis, 2).await;
    // A node that first connects after the flush would treat the store as new and upgrade it.
    wait_for_ring(&cluster, 2).await;
    let status = cluster.dsctl(&["cluster", "status", "-o", "json"]).await.ok();
    assert_eq!(status["unfinished_upgrades"][0]["role"], "queue", "{status:#}");

    // A store that is flushed during the upgrade must still admit nodes of the first version.
    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    wait_for_format(&cluster, &redis, Format::FIRST).await;
    assert_eq!(get(&redis, YOUNG), None);

    let finish = async || {
        let run = cluster.dsctl(&["cluster", "upgrade", "--finish"]).await;
        (run.code == 0).then_some(())
    };
    cluster.wait_until("both nodes to have announced their format", finish).await;
    assert_eq!(get(&redis, LAYOUT), Some(layout(Format::LATEST)));
    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    wait_for_format(&cluster, &redis, Format::LATEST).await;
}
