//! Tests that each script call does a bounded amount of work, however many keys have expired, and
//! that the scripts handle each store format.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_core::cache::command::{
    Command, HeartbeatRequest, Query, Selector, StoreRequest, WritePayload, Writer,
};
use dsync_core::cache::op::{Action, Bytes, Condition, Op, TAGS_MAX, Value, normalize_tags};
use dsync_core::cache::redis::COMMANDS;
use dsync_core::cache::view::{Member, View};
use dsync_core::compat::format::Format;
use dsync_tests::cache::Differential;
use dsync_tests::process::meter::{check, instrument_script};
use dsync_tests::process::{Redis, RedisPlan};
use dsync_tests::queue::scripts::fence_all;

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

fn start_serving(server: &Redis, commands: &str) -> Differential {
    let mut both = Differential::with_write_script(server, commands);
    let view = View { epoch: 1, ..View::default() };
    both.send_to_both(&StoreRequest::Do(Command::Replace { epoch: 0, view })).unwrap();
    both.send_to_both(&StoreRequest::Do(Command::TakeOver { epoch: 1, skip: 0 })).unwrap();
    both
}

/// Returns a request that sets a key with a TTL of an hour and `tags` unique tags.
fn set(id: u128, tags: usize) -> StoreRequest {
    let tags = normalize_tags((0..tags).map(|tag| name(&format!("{id}-{tag}"))).collect());
    let value = Value { bytes: Bytes::from(vec![1]), tags };
    let action = Action::Set { value, condition: Condition::Always, ttl_ms: Some(3_600_000) };
    let write = WritePayload::Apply(Op { request: id, action });
    StoreRequest::Do(Command::Write { key: name(&id.to_string()), by: Writer::Home(1), id, write })
}

fn heartbeat_request() -> StoreRequest {
    let node = name("n");
    let address = "a:1".to_owned();
    let member = Member { node, incarnation: 5, address, lease_ms: 2_000, writes_back: false };
    StoreRequest::Live(HeartbeatRequest { member, count: 1, leaves: false })
}

#[tokio::test]
async fn heartbeat_sweeps_are_bounded_by_work_rather_than_key_count() {
    for tags in [TAGS_MAX, 0] {
        let server = Redis::start(RedisPlan::default()).await;
        let mut both = start_serving(&server, &instrument_script(&COMMANDS));
        // Make all keys expire at once.
        let mut over = redis::pipe();
        for id in 1..=2_400 {
            both.redis(&set(id, tags)).unwrap();
            over.pexpire(format!("dsync:{{dsync-cache}}:k:{id}"), 1);
            over.zadd("dsync:{dsync-cache}:x", id.to_string(), 1);
        }
        check(both.connection(), "writes");
        over.exec(both.connection()).unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
        both.redis(&StoreRequest::Look(Query::Keys {
            of: Selector::Prefix(String::new()),
            after: None,
            limit: 200,
        }))
        .unwrap();
        for _ in 0..20 {
            both.redis(&heartbeat_request()).unwrap();
        }
        check(both.connection(), "heartbeats");
        let lists = redis::cmd("KEYS").arg("*}:[nxyt]*").query::<Vec<String>>(both.connection());
        assert_eq!(lists.unwrap(), [""; 0]);
    }
}

#[tokio::test]
async fn newer_formats_are_rejected() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = start_serving(&server, &COMMANDS);
    let get = StoreRequest::Look(Query::Get(name("1")));
    both.send_to_both(&set(1, 1)).unwrap();
    let all = [get, set(2, 1), heartbeat_request()];
    for req in &all {
        both.send_to_both(req).unwrap();
    }
    fence_all(both.connection(), Format(Format::LATEST.0 + 1));
    for req in &all {
        let refusal = both.redis(req).unwrap_err();
        assert!(refusal.contains("this version of dsd supports formats up to"), "{refusal}");
    }
}

#[tokio::test]
async fn an_increment_whose_id_cannot_be_stored_is_undone() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = start_serving(&server, &COMMANDS);
    let add = |id| {
        let write = WritePayload::Apply(Op { request: id, action: Action::Increment { by: 1 } });
        StoreRequest::Do(Command::Write { key: name("n"), by: Writer::Home(1), id, write })
    };
    let allow = |rule| {
        redis::cmd("ACL")
            .arg(&["SETUSER", "default", rule])
            .exec(&mut server.connection())
            .unwrap();
    };
    both.send_to_both(&add(1)).unwrap();
    allow("-hset");
    assert!(both.redis(&add(2)).is_err());
    allow("+hset");
    both.send_to_both(&add(2)).unwrap();
}
