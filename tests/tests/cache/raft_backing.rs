//! Tests the Raft backing store with a single in-process node on real files.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsd::app::dev::lock_node_config;
use dsd::app::run::real_host;
use dsd::cluster::directory::{Nodes, OwnHello};
use dsd::cluster::forward::Forwarder;
use dsd::raft::storage::identity::Identity;
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsd::raft::storage::snapshot::SnapshotStore;
use dsd::raft::{Core, Engine, EngineOptions, RaftGroup, Transport, spawn_leadership_monitor};
use dsd::roles::cache::{BackingState, BackingStore, Peers, RaftBacking, noop};
use dsd::roles::leader::LeaderClient;
use dsd::roles::proposer::COMMAND_MAX;
use dsd::telemetry::Metrics;
use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, Query, QueryResult, StoreReply, StoreRequest,
    WritePayload, Writer,
};
use dsync_core::cache::op::{Action, Bytes, Condition, Op, Outcome, VALUE_MAX, Value};
use dsync_core::cache::view::{HeartbeatReply, Member, View};
use dsync_core::config::LimitsConfig;
use dsync_core::config::Timers;
use dsync_core::node::{Hello, Role};
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const LIMIT: u64 = 4 * 1024 * 1024;

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

/// The backing store of a single-node cluster, with the Raft group and engine that it runs on.
struct Node {
    backing: BackingStore,
    group: RaftGroup,
    engine: Engine<BackingState>,
}

async fn start(dir: &Path) -> Node {
    let host = real_host(1, &LimitsConfig::default());
    let config = lock_node_config(0, &[9], dir);
    let id = config.node_id.as_str();
    let identity =
        Identity::open(Arc::clone(&host.fs), dir, id, Role::Cache, 5, host.started_ms).unwrap();
    let log =
        LogStore::open(Arc::clone(&host.fs), &dir.join("log"), LogOptions::default()).unwrap();
    let snapshots = SnapshotStore::open(Arc::clone(&host.fs), &dir.join("snapshots")).unwrap();
    let nodes = Nodes::new();
    let own_hello = OwnHello::new(id);
    let metrics = Metrics::new();
    let transport = Transport::new(
        Arc::clone(&host.net),
        own_hello.clone(),
        identity.raft_id(),
        Timers::default(),
        Arc::clone(&nodes),
        Arc::clone(&metrics),
    );
    if let Some(cluster) = identity.cluster() {
        transport.set_cluster(cluster);
    }
    let hello = Hello {
        node: name(id),
        role: Role::Cache,
        address: config.advertise.clone(),
        incarnation: 1,
        version: String::new(),
        raft_id: identity.raft_id(),
        fingerprint: 0,
        members: Vec::new(),
        initialized: false,
        cluster: None,
        voters: Vec::new(),
        directory: Vec::new(),
    };
    let forwarder =
        Arc::new(Forwarder::new(Arc::clone(&host.net), own_hello.clone(), &config, nodes));
    let identity = Arc::new(Mutex::new(identity));
    let options =
        EngineOptions { command_max: COMMAND_MAX, snapshot_every: 50, ..EngineOptions::default() };
    let on = (Timers::default(), options);
    let engine = Engine::open(BackingState::new(), log, snapshots, transport, on).await.unwrap();
    let leadership = spawn_leadership_monitor(Core::clone(&engine));
    let group =
        RaftGroup::new(&engine, &identity, leadership.clone(), Role::Cache, 5, &noop(LIMIT));
    while group.voters().is_empty() {
        group.process_discovery_round(&hello, &[]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let cluster = engine.transport().watch_cluster();
    let peers = Peers::new(Arc::clone(&host.net), own_hello, name(id), 1, cluster);
    let stop = CancellationToken::new();
    let to_leader = LeaderClient::new(engine.clone(), leadership, forwarder, Role::Cache, stop);
    let budget = LIMIT;
    let backing = BackingStore::Raft(RaftBacking::start(to_leader, peers, budget, metrics));
    Node { backing, group, engine }
}

async fn ask(backing: &BackingStore, req: StoreRequest) -> Result<StoreReply, CausedFault> {
    backing.ask(&req, Instant::now() + Duration::from_secs(10)).await
}

fn heartbeat_request(count: u64) -> StoreRequest {
    let node = name("n1");
    let address = "127.0.0.1:7".to_owned();
    let member = Member { node, incarnation: 3, address, lease_ms: 2_000, writes_back: false };
    StoreRequest::Live(HeartbeatRequest { member, count, leaves: false })
}

async fn send_heartbeat(backing: &BackingStore, count: u64) -> HeartbeatReply {
    match ask(backing, heartbeat_request(count)).await {
        Ok(StoreReply::Seen(heartbeat_reply)) => heartbeat_reply,
        other => panic!("{other:?}"),
    }
}

fn write(key: &str, id: u128, action: Action) -> StoreRequest {
    let write = WritePayload::Apply(Op { request: id, action });
    StoreRequest::Do(Command::Write { key: name(key), by: Writer::Home(1), id, write })
}

fn set(key: &str, id: u128, bytes: usize, ttl_ms: Option<u64>) -> StoreRequest {
    let value = Value { bytes: Bytes::from(vec![7; bytes]), ..Value::default() };
    write(key, id, Action::Set { value, condition: Condition::Always, ttl_ms })
}

async fn query_store_size(backing: &BackingStore) -> (u64, u64, u64) {
    match ask(backing, StoreRequest::Look(Query::Size)).await {
        Ok(StoreReply::Found(QueryResult::Size(size))) => (size.keys, size.bytes, size.limit),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn written_values_survive_a_restart() {
    let folder = tempfile::TempDir::new().unwrap();
    let node = start(folder.path()).await;
    let backing = node.backing.clone();
    let heartbeat_reply = send_heartbeat(&backing, 1).await;
    assert_eq!(
        (heartbeat_reply.view.epoch, heartbeat_reply.serving, heartbeat_reply.run.as_str()),
        (0, 0, "raft/ordered")
    );
    assert_eq!(heartbeat_reply.beats.len(), 1);
    assert_eq!(
        ask(&backing, set("k", 1, 3, None)).await,
        Ok(StoreReply::Done(CommandResult::Fenced))
    );
    let view = View { epoch: 1, run: "raft".to_owned(), ..View::default() };
    for command in [Command::Replace { epoch: 0, view }, Command::TakeOver { epoch: 1, skip: 0 }] {
        assert_eq!(
            ask(&backing, StoreRequest::Do(command)).await,
            Ok(StoreReply::Done(CommandResult::Is(true)))
        );
    }
    let begun = Instant::now();
    let writers = (0..400_u32).map(|n| {
        let backing = backing.clone();
        tokio::spawn(async move {
            for again in 0..5 {
                let id = u128::from(n * 5 + again) + 1;
                ask(&backing, set(&format!("k{n}"), id, 100, None)).await.unwrap();
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    println!("2000 writes by 400 writers: {:?}", begun.elapsed());
    // A value of the maximum size goes through the log too.
    assert!(matches!(
        ask(&backing, set("large", 1 << 80, VALUE_MAX, None)).await,
        Ok(StoreReply::Done(CommandResult::Written { .. }))
    ));
    let before = query_store_size(&backing).await;
    assert_eq!((before.0, before.2), (401, LIMIT));
    node.group.shutdown().await;
    drop((backing, node));

    let node = start(folder.path()).await;
    assert_eq!(query_store_size(&node.backing).await, before);
    let again = ask(&node.backing, set("large", 1 << 80, VALUE_MAX, None)).await.unwrap();
    let StoreReply::Done(CommandResult::Written { outcome, item, .. }) = again else {
        panic!("{again:?}")
    };
    assert_eq!((outcome, item.version), (Some(Outcome::Set), 2_001));
    assert_eq!(node.engine.peek(|state| state.machine().serving_epoch()), 1);
    assert_eq!(node.backing.serve(heartbeat_request(2), Instant::now() + Duration::from_secs(2)).await.map(
        |reply| matches!(reply, StoreReply::Seen(heartbeat_reply) if heartbeat_reply.beats.first().is_some_and(|b| b.count == 2))
    ), Ok(true));
    node.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_keys_are_removed_without_further_writes() {
    let folder = tempfile::TempDir::new().unwrap();
    let node = start(folder.path()).await;
    let backing = &node.backing;
    let view = View { epoch: 1, ..View::default() };
    for command in [Command::Replace { epoch: 0, view }, Command::TakeOver { epoch: 1, skip: 0 }] {
        ask(backing, StoreRequest::Do(command)).await.unwrap();
    }
    for n in 0..20_u32 {
        // The last key must still exist when the size is read, even after a stall.
        ask(backing, set(&format!("k{n}"), u128::from(n) + 1, 10, Some(3_000))).await.unwrap();
    }
    assert!(query_store_size(backing).await.1 > 0);
    let deadline = Instant::now() + Duration::from_millis(10_700);
    while query_store_size(backing).await.1 > 0 {
        assert!(Instant::now() < deadline, "{:?}", query_store_size(backing).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Twenty values of the maximum size do not fit into the store.
    let mut full = 0;
    for n in 0..20_u32 {
        let reply = ask(backing, set(&format!("l{n}"), u128::from(n) + 100, VALUE_MAX, None)).await;
        full += u32::from(matches!(reply, Ok(StoreReply::Done(CommandResult::NoRoom(_)))));
    }
    assert_eq!(full, 14, "six are in four megabytes, as an allocator takes them");
    node.group.shutdown().await;
}

async fn key_exists(backing: &BackingStore, key: &str) -> bool {
    match ask(backing, StoreRequest::Look(Query::Get(name(key)))).await {
        Ok(StoreReply::Found(QueryResult::Item { item, .. })) => item.value.is_some(),
        other => panic!("{other:?}"),
    }
}

/// A new leader's clock resumes at the time of the last log entry. Keys that expired by the
/// previous leader's clock must stay expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_keys_do_not_reappear_under_a_new_leader() {
    let folder = tempfile::TempDir::new().unwrap();
    let mut node = start(folder.path()).await;
    let view = View { epoch: 1, ..View::default() };
    for command in [Command::Replace { epoch: 0, view }, Command::TakeOver { epoch: 1, skip: 0 }] {
        ask(&node.backing, StoreRequest::Do(command)).await.unwrap();
    }
    for round in 0..4_u128 {
        let key = format!("k{round}");
        let sent = Instant::now();
        ask(&node.backing, set(&key, round + 1, 10, Some(1_000))).await.unwrap();
        // After a stall, the key may have expired already. The store counts whole milliseconds.
        assert!(key_exists(&node.backing, &key).await || sent.elapsed().as_millis() >= 999);
        while key_exists(&node.backing, &key).await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        node.group.shutdown().await;
        drop(node);
        node = start(folder.path()).await;
        assert!(!key_exists(&node.backing, &key).await, "{key} is back");
    }
    node.group.shutdown().await;
}
