//! Tests common Redis deployments: sentinels with a password, and hosted services that hide
//! commands.

use dsync_harness::process::redis_sets::{Sentinel, sentinel_env_lines};
use dsync_harness::process::{Redis, RedisPlan};

use super::redis_topologies::{prepare, redis_settings, start};

fn plan_with_args(words: &[&str]) -> RedisPlan {
    let args = words.iter().map(|word| (*word).to_owned()).collect();
    RedisPlan { append_only: true, args, ..RedisPlan::default() }
}

/// A sentinel's `requirepass` takes no user name, whereas the password of the servers belongs to an
/// ACL user.
#[tokio::test]
async fn an_acl_user_connects_through_sentinels_with_or_without_requirepass() {
    let user = ["--user", "dsync", "on", ">s3cret", "~*", "&*", "+@all"];
    let redis = Redis::start(plan_with_args(&user)).await;
    for guard in ["", "requirepass s3cret"] {
        let sentinel = Sentinel::start_with(redis.port(), guard);
        let lines =
            format!("{}REDIS_USERNAME=dsync\nREDIS_PASSWORD=s3cret\n", sentinel.env_lines());
        start(1, lines).await.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
    }
}

/// The first sentinel in the list still points at a server that has been replaced.
#[tokio::test]
async fn a_sentinel_that_names_a_dead_master_is_ignored() {
    let (mut old, new) =
        (Redis::start(plan_with_args(&[])).await, Redis::start(plan_with_args(&[])).await);
    let sentinels = [&old, &new].map(|redis| Sentinel::start_with(redis.port(), ""));
    old.kill9();
    let lines = sentinel_env_lines(&sentinels.each_ref());
    start(1, lines).await.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
}

#[tokio::test]
async fn pushes_work_when_the_config_command_is_hidden() {
    let redis = Redis::start(plan_with_args(&["--rename-command", "CONFIG", ""])).await;
    let cluster = start(1, redis_settings(&redis)).await;
    cluster.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
    let push = ["queue", "push", "q", "safe", "--durability", "fsync"];
    let pushed = cluster.dsctl(&push).await;
    if redis::cmd("WAITAOF").arg(&[0, 0, 0]).exec(&mut redis.connection()).is_ok() {
        assert!(pushed.expect(0).stdout.contains("fsync"), "{pushed}");
    } else {
        assert!(pushed.expect(64).stderr.contains("no-appendfsync-on-rewrite no"), "{pushed}");
    }
}

#[tokio::test]
async fn a_hidden_required_command_is_reported_in_the_log() {
    let redis = Redis::start(plan_with_args(&["--rename-command", "INFO", ""])).await;
    let mut cluster = prepare(1, redis_settings(&redis));
    cluster.node(0).spawn();
    let (node, said) = (&cluster.nodes[0], "lacks a command that this node needs");
    cluster.wait_until(said, async || node.logged().contains(said).then_some(())).await;
}
