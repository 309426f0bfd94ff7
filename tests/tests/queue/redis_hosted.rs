//! Redis as its users run it: sentinels with a password, services that hide commands.

use dsync_tests::process::redis_sets::{Sentinel, lines_of};
use dsync_tests::process::{Redis, RedisPlan};

use super::redis_topologies::{at, prepare, start};

fn args(words: &[&str]) -> RedisPlan {
    let args = words.iter().map(|word| (*word).to_owned()).collect();
    RedisPlan { append_only: true, args, ..RedisPlan::default() }
}

/// `requirepass` of a sentinel knows no users, and that of the servers is one.
#[tokio::test]
async fn sentinels_that_want_the_password_of_a_user() {
    let user = ["--user", "dsync", "on", ">s3cret", "~*", "&*", "+@all"];
    let redis = Redis::start(args(&user)).await;
    for guard in ["", "requirepass s3cret"] {
        let sentinel = Sentinel::start_with(redis.port(), guard);
        let lines = format!("{}REDIS_USERNAME=dsync\nREDIS_PASSWORD=s3cret\n", sentinel.lines());
        start(1, lines).await.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
    }
}

/// The first sentinel of the list was forgotten when the servers were replaced.
#[tokio::test]
async fn a_sentinel_that_has_missed_everything_is_outvoted() {
    let (mut old, new) = (Redis::start(args(&[])).await, Redis::start(args(&[])).await);
    let sentinels = [&old, &new].map(|redis| Sentinel::start_with(redis.port(), ""));
    old.kill9();
    let lines = lines_of(&sentinels.each_ref());
    start(1, lines).await.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
}

#[tokio::test]
async fn a_service_that_lets_nobody_read_its_settings() {
    let redis = Redis::start(args(&["--rename-command", "CONFIG", ""])).await;
    let cluster = start(1, at(&redis)).await;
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
async fn a_service_that_hides_what_nodes_need_is_told_so() {
    let redis = Redis::start(args(&["--rename-command", "INFO", ""])).await;
    let mut cluster = prepare(1, at(&redis));
    cluster.node(0).spawn();
    let (node, said) = (&cluster.nodes[0], "lacks a command that this node needs");
    cluster.wait_until(said, async || node.logged().contains(said).then_some(())).await;
}
