//! Tests that scripts do not touch keys of a format that they do not serve.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{MEMBERS, encode_heartbeat};
use dsync_core::queue::{Command, Query};
use dsync_core::redis::fence::UNFENCED;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;
use dsync_harness::queue::scripts::{evalsha, fence_all};

/// Asserts that each queue script fails with `message` on a store of `format`, and writes nothing.
async fn assert_scripts_refuse(format: Format, message: &str) {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let queue = Name::parse("queue", "mail").unwrap();
    redis::cmd("FLUSHALL").exec(scripts.connection()).unwrap();
    fence_all(scripts.connection(), format);
    let changes = || {
        let info: String = redis::cmd("INFO").query(&mut server.connection()).unwrap();
        info.lines().find(|line| line.starts_with("rdb_changes")).unwrap().to_owned()
    };
    let before = changes();
    let sha: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(MEMBERS).query(scripts.connection()).unwrap();
    let beat = evalsha(&sha, &encode_heartbeat(&queue, 1, "a:1", false)).exec(scripts.connection());
    for refusal in [
        beat.unwrap_err().to_string(),
        scripts.run(&queue, &[Command::Purge], None).unwrap_err(),
        scripts.ask(&[Query::Stats { queue }], None).unwrap_err(),
    ] {
        assert!(refusal.contains(message), "{refusal}");
    }
    assert_eq!(changes(), before);
}

#[tokio::test]
async fn scripts_refuse_to_touch_a_store_with_a_newer_format() {
    let newer = Format(Format::LATEST.0 + 1);
    assert_scripts_refuse(newer, "this version of dsd supports formats up to").await;
}

#[tokio::test]
async fn scripts_refuse_to_touch_a_store_that_has_not_been_raised() {
    assert_scripts_refuse(Format(Format::OLDEST_SERVED.0 - 1), UNFENCED).await;
}
