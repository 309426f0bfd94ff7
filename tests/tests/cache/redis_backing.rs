//! Tests the Redis backing store through the interface that a node uses. A restarted server counts
//! as a new backing store.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

use std::future::Future;
use std::time::Duration;

use dsd::roles::cache::{BackingStore, RedisBacking};
use dsd::store::redis::RedisLink;
use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, Query, QueryResult, Selector, StoreReply,
    StoreRequest, WritePayload, Writer,
};
use dsync_core::cache::op::{Action, Bytes, Condition, Op, Outcome, Value};
use dsync_core::cache::view::{HeartbeatReply, Member, View};
use dsync_core::config::{Redis as Config, Store};
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use dsync_tests::process::{Redis, RedisPlan};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

fn config(port: u16) -> Config {
    Config {
        host: "127.0.0.1".to_owned(),
        port,
        username: None,
        password: None,
        db: 0,
        tls: false,
        tls_ca: None,
        sentinels: Vec::new(),
        sentinel_master: String::new(),
        cluster: Vec::new(),
        allow_unsafe: false,
        absolute_names: Vec::new(),
    }
}

async fn open_backing_store(server: &Redis) -> (BackingStore, CancellationToken) {
    let stop = CancellationToken::new();
    let link = RedisLink::open(config(server.port()), 7, None, stop.clone()).await.unwrap();
    (BackingStore::Redis(RedisBacking::new(link).unwrap()), stop)
}

async fn ask(backing: &BackingStore, req: StoreRequest) -> Result<StoreReply, CausedFault> {
    backing.ask(&req, Instant::now() + Duration::from_secs(2)).await
}

fn own_member() -> Member {
    let node = name("n1");
    let address = "127.0.0.1:7".to_owned();
    Member { node, incarnation: 3, address, lease_ms: 2_000, writes_back: false }
}

async fn send_heartbeat(backing: &BackingStore, count: u64) -> Result<HeartbeatReply, CausedFault> {
    let reply = ask(
        backing,
        StoreRequest::Live(HeartbeatRequest { member: own_member(), count, leaves: false }),
    )
    .await?;
    let StoreReply::Seen(heartbeat_reply) = reply else { panic!("{reply:?}") };
    Ok(heartbeat_reply)
}

fn set(epoch: u64, id: u128, text: &str) -> StoreRequest {
    set_key("k", (epoch, id), text, None)
}

fn set_key(key: &str, (epoch, id): (u64, u128), text: &str, ttl_ms: Option<u64>) -> StoreRequest {
    let value = Value { bytes: Bytes::from(text.as_bytes()), ..Value::default() };
    let action = Action::Set { value, condition: Condition::Always, ttl_ms };
    let write = WritePayload::Apply(Op { request: id, action });
    StoreRequest::Do(Command::Write { key: name(key), by: Writer::Home(epoch), id, write })
}

fn get() -> StoreRequest {
    StoreRequest::Look(Query::Get(name("k")))
}

async fn command_succeeds(backing: &BackingStore, command: Command) -> bool {
    ask(backing, StoreRequest::Do(command)).await == Ok(StoreReply::Done(CommandResult::Is(true)))
}

/// Installs and takes over a view for the Redis run ID `run`, in the epoch that follows `after`.
async fn install_view(backing: &BackingStore, after: u64, run: &str) {
    let view = View {
        epoch: after + 1,
        run: run.to_owned(),
        members: vec![own_member()],
        ..View::default()
    };
    assert!(command_succeeds(backing, Command::Replace { epoch: after, view }).await);
    assert!(command_succeeds(backing, Command::TakeOver { epoch: after + 1, skip: 0 }).await);
}

async fn poll_until<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn assert_unavailable(reply: Result<StoreReply, CausedFault>, why: &str) {
    let fault = reply.unwrap_err();
    assert_eq!((fault.code, fault.effect), (Code::Unavailable, Effect::None), "{fault:?}");
    assert!(fault.message.contains(why), "{fault:?}");
}

#[tokio::test]
async fn a_restarted_server_is_not_used_until_a_new_view_is_formed() {
    let mut server = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (backing, _stop) = open_backing_store(&server).await;
    assert_eq!(backing.store_kind(), Store::Redis);
    assert_unavailable(ask(&backing, get()).await, "has not connected to");
    let first = send_heartbeat(&backing, 1).await.unwrap();
    assert_eq!((first.view.epoch, first.serving, first.run.len()), (0, 0, 40));
    assert_eq!(first.beats.len(), 1);
    assert_unavailable(ask(&backing, get()).await, "have not formed a new view since");
    install_view(&backing, 0, &first.run).await;
    let reply = ask(&backing, set(1, 1, "old")).await.unwrap();
    let StoreReply::Done(CommandResult::Written { outcome: Some(Outcome::Set), item, .. }) = reply
    else {
        panic!("{reply:?}")
    };
    assert_eq!(item.version, 1);

    server.restart().await;
    // The node's requests now belong to an epoch that began before this Redis process started.
    poll_until("the new connection", || async {
        let fault = ask(&backing, get()).await.unwrap_err();
        fault.message.contains("restarted").then_some(())
    })
    .await;
    let reply = ask(&backing, set(1, 2, "lost")).await;
    assert_unavailable(reply, "restarted");
    assert_unavailable(ask(&backing, get()).await, "restarted");
    let takes = StoreRequest::Do(Command::TakeOver { epoch: 1, skip: 0 });
    assert_unavailable(ask(&backing, takes).await, "restarted");

    let second = send_heartbeat(&backing, 2).await.unwrap();
    assert!(second.run != first.run, "{second:?}");
    assert_eq!((second.view.epoch, second.serving), (1, 1), "its file has all of it");
    assert_unavailable(ask(&backing, set(1, 3, "lost")).await, "have not formed a new view since");
    let view = View { epoch: 2, run: second.run, members: vec![own_member()], ..View::default() };
    assert!(command_succeeds(&backing, Command::Replace { epoch: 1, view }).await);
    assert_eq!(ask(&backing, set(1, 4, "lost")).await, Ok(StoreReply::Done(CommandResult::Fenced)));
    let repeated = ask(&backing, set(1, 1, "old")).await;
    assert!(
        matches!(repeated, Ok(StoreReply::Done(CommandResult::Written { .. }))),
        "{repeated:?}"
    );
    assert!(command_succeeds(&backing, Command::TakeOver { epoch: 2, skip: 0 }).await);
    let reply = ask(&backing, get()).await.unwrap();
    let StoreReply::Found(QueryResult::Item { item, .. }) = reply else { panic!("{reply:?}") };
    assert_eq!(item.value.unwrap().bytes.as_slice(), b"old");
}

#[tokio::test]
async fn a_view_from_another_node_takes_effect_at_the_next_heartbeat() {
    let server = Redis::start(RedisPlan::default()).await;
    let ((one, _stop), (two, _stop_too)) =
        (open_backing_store(&server).await, open_backing_store(&server).await);
    let run = send_heartbeat(&one, 1).await.unwrap().run;
    send_heartbeat(&two, 1).await.unwrap();
    install_view(&one, 0, &run).await;
    assert_unavailable(ask(&two, set(1, 1, "x")).await, "have not formed a new view since");
    send_heartbeat(&two, 2).await.unwrap();
    assert!(matches!(
        ask(&two, set(1, 1, "x")).await,
        Ok(StoreReply::Done(CommandResult::Written { .. }))
    ));
}

#[tokio::test]
async fn a_write_retried_after_a_timeout_is_applied_once() {
    let server = Redis::start(RedisPlan::default()).await;
    let (backing, _stop) = open_backing_store(&server).await;
    let run = send_heartbeat(&backing, 1).await.unwrap().run;
    install_view(&backing, 0, &run).await;
    let add = || {
        let write = WritePayload::Apply(Op { request: 9, action: Action::Increment { by: 5 } });
        StoreRequest::Do(Command::Write { key: name("n"), by: Writer::Home(1), id: 9, write })
    };
    server.suspend();
    let asked = add();
    let late = backing.ask(&asked, Instant::now() + Duration::from_millis(300)).await;
    assert_eq!(late.unwrap_err().effect, Effect::Unknown);
    server.resume();
    let reply = poll_until("an answer", || async {
        send_heartbeat(&backing, 2).await.ok()?;
        ask(&backing, add()).await.ok()
    })
    .await;
    let StoreReply::Done(CommandResult::Written { outcome, item, .. }) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!((outcome, item.version), (Some(Outcome::Number(5)), 1));
}

#[tokio::test]
async fn a_killed_server_is_reported_as_unavailable() {
    let mut server = Redis::start(RedisPlan::default()).await;
    let (backing, _stop) = open_backing_store(&server).await;
    let run = send_heartbeat(&backing, 1).await.unwrap().run;
    install_view(&backing, 0, &run).await;
    server.kill9();
    poll_until("the problem", || async { (!backing.problems().is_empty()).then_some(()) }).await;
    let fault = send_heartbeat(&backing, 2).await.unwrap_err();
    assert_eq!((fault.code, fault.effect), (Code::Unavailable, Effect::None), "{fault:?}");
    assert!(backing.name().contains("127.0.0.1"), "{}", backing.name());
}

/// Expired keys stay in the index until they are swept. A key listing skips any number of them, in
/// calls that each do bounded work.
#[tokio::test]
async fn listing_finds_a_live_key_behind_many_expired_keys() {
    let server = Redis::start(RedisPlan::default()).await;
    let (backing, _stop) = open_backing_store(&server).await;
    let run = send_heartbeat(&backing, 1).await.unwrap().run;
    install_view(&backing, 0, &run).await;
    let count = 10_000_u128;
    let ttl_ms = Some(8_000);
    let writes: Vec<StoreRequest> =
        (1..=count).map(|id| set_key(&format!("a{id}"), (1, id), "x", ttl_ms)).collect();
    for some in writes.chunks(500) {
        let done = futures::future::join_all(some.iter().map(|write| ask(&backing, write.clone())));
        assert!(done.await.iter().all(Result::is_ok));
    }
    ask(&backing, set_key("z", (1, count + 1), "y", None)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(8_100)).await;
    for prefix in ["", "z"] {
        let of = Selector::Prefix(prefix.to_owned());
        let look = StoreRequest::Look(Query::Keys { of, after: None, limit: 10 });
        let reply = ask(&backing, look).await.unwrap();
        let StoreReply::Found(QueryResult::Keys { keys, more }) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!((keys.len(), keys[0].key.as_str(), more), (1, "z", false));
    }
}
