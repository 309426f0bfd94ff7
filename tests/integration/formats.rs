//! How a record is added: the example of `docs/contribute/formats.md`, driven by the real engine.
//!
//! The page quotes parts of this file verbatim, and the last test checks that they match. The
//! example has a `Rule` of its own, where real code would add to the shared one.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsd::app::dev::lock_node_config;
use dsd::app::run::real_host;
use dsd::cluster::directory::{Nodes, OwnHello};
use dsd::raft::storage::identity::Identity;
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsd::raft::storage::snapshot::SnapshotStore;
use dsd::raft::{
    Core, Encode, Engine, EngineOptions, Machine, RaftGroup, Read, Source, Transport, encode_later,
    spawn_leadership_monitor,
};
use dsd::telemetry::Metrics;
use dsync_core::compat::format::{Format, Introduced};
use dsync_core::config::{LimitsConfig, Timers};
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::protocol::name::Name;
use dsync_core::raft::LogPosition;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy)]
enum Rule {
    Take,
}

impl Introduced for Rule {
    fn since(self) -> Format {
        Format(2)
    }
}

/// One log entry. Append only: a variant's place is its number on disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Command {
    Change(i64),
    Take(i64), // since Rule::Take
}

/// An example state machine: the number of items in stock, and the number taken out.
#[derive(Debug, Default)]
struct Stock {
    format: Format,
    now_ms: u64,
    count: i64,
    taken: i64, // since Rule::Take
}

impl Machine for Stock {
    type Command = Command;
    type Response = i64;
    /// The time, the count, and the number of items taken.
    type State = (u64, i64, i64);

    fn apply(&mut self, at: LogPosition, command: Command) -> i64 {
        self.now_ms = at.t_ms;
        match command {
            Command::Change(by) => self.count += by,
            Command::Take(count) => {
                self.count -= count;
                self.taken += count;
            }
        }
        // Nodes of the earlier version do not do this: it waits until there are none.
        if self.format.has(Rule::Take) {
            self.count = self.count.max(0);
        }
        self.count
    }

    fn frozen(&self) -> Encode {
        if self.format.has(Rule::Take) {
            encode_later((2_u16, self.now_ms, self.count, self.taken))
        } else {
            encode_later((1_u16, self.now_ms, self.count))
        }
    }

    fn weight(&self) -> u64 {
        0
    }

    fn read(from: &mut Source) -> io::Result<Self::State> {
        read_stock(from, Format::LATEST)
    }

    fn read_backup(&self, _: LogPosition, _: u64) -> Read<Self::State> {
        let format = self.format;
        Box::new(move |from| read_stock(from, format))
    }

    fn replace(&mut self, _: u64, state: Self::State) -> Self::State {
        let former = (self.now_ms, self.count, self.taken);
        (self.now_ms, self.count, self.taken) = state;
        former
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn set_format(&mut self, format: Format) {
        self.format = format;
    }
}

/// A backup of a later format must not come in before that is in force.
fn read_stock(from: &mut Source, format: Format) -> io::Result<(u64, i64, i64)> {
    let (form, now_ms, count) = from.decode("stock")?;
    if Format(form) > format {
        return Err(io::Error::other(format!("it has a later format than {format}")));
    }
    Ok((now_ms, count, if form < 2 { 0 } else { from.decode("stock")? }))
}

/// Takes some out of the stock.
async fn take(engine: &Engine<Stock>, count: i64) -> i64 {
    let command = if engine.format().has(Rule::Take) {
        Command::Take(count)
    } else {
        Command::Change(-count)
    };
    engine.propose(&command).await.unwrap()
}

/// A single-node cluster that runs in this process, on real files.
struct Node {
    engine: Engine<Stock>,
    group: RaftGroup,
}

/// Starts the node in `dir`. A new cluster is formed at `format`.
async fn start(dir: &Path, format: Format) -> Node {
    start_serving(dir, format, Format::FIRST).await
}

/// Like `start`, for a version that serves no format below `oldest_served`.
async fn start_serving(dir: &Path, format: Format, oldest_served: Format) -> Node {
    let host = real_host(1, &LimitsConfig::default());
    let config = lock_node_config(0, &[9], dir);
    let id = config.node_id.as_str();
    let mut identity =
        Identity::open(Arc::clone(&host.fs), dir, id, Role::Lock, 5, host.started_ms).unwrap();
    identity
        .save_cluster_id(identity.cluster().unwrap_or(ClusterId::formed_at(format, 7)))
        .unwrap();
    let log = LogStore::open(Arc::clone(&host.fs), &dir.join("log"), LogOptions::default());
    let snapshots = SnapshotStore::open(Arc::clone(&host.fs), &dir.join("snapshots"));
    let transport = Transport::new(
        Arc::clone(&host.net),
        OwnHello::new(id),
        identity.raft_id(),
        Timers::default(),
        Nodes::new(),
        Metrics::new(),
    );
    transport.set_cluster(identity.cluster().unwrap());
    let me = Hello {
        node: Name::parse("node", id).unwrap(),
        role: Role::Lock,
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
    let options = EngineOptions { snapshot_every: 5, oldest_served, ..EngineOptions::default() };
    let on = (Timers::default(), options);
    let engine = Engine::open(Stock::default(), log.unwrap(), snapshots.unwrap(), transport, on);
    let engine = engine.await.unwrap();
    let leadership = spawn_leadership_monitor(Core::clone(&engine));
    let identity = Arc::new(Mutex::new(identity));
    let group =
        RaftGroup::new(&engine, &identity, leadership.clone(), Role::Lock, 7, &Command::Change(0));
    while group.voters().is_empty() {
        group.process_discovery_round(&me, &[]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let state =
        leadership.clone().wait_for(|now| now.mine || now.stopped.is_some()).await.unwrap().clone();
    assert_eq!(state.stopped, None);
    // A new leader may not have applied its log yet.
    while engine.read(Duration::from_secs(1), |_| ()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Node { engine, group }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_command_and_rule_apply_only_after_the_format_is_raised() {
    let folder = tempfile::TempDir::new().unwrap();
    let node = start(folder.path(), Format::FIRST).await;
    assert_eq!(node.engine.format(), Format::FIRST);
    assert_eq!(take(&node.engine, 3).await, -3, "as the earlier version does it");
    node.group.set_format(Rule::Take.since(), Duration::from_secs(30)).await.unwrap();
    assert_eq!(node.engine.format(), Rule::Take.since());
    assert_eq!(node.engine.propose(&Command::Change(10)).await.unwrap(), 7);
    for _ in 0..8 {
        take(&node.engine, 1).await;
    }
    node.group.shutdown().await;
    drop(node);

    // After a restart, the format is read from the log and its snapshot.
    let node = start(folder.path(), Format::FIRST).await;
    assert_eq!(node.engine.propose(&Command::Change(0)).await.unwrap(), 0);
    assert_eq!(node.engine.format(), Rule::Take.since());
    assert_eq!(node.engine.peek(|stock| (stock.count, stock.taken)), (0, 8));
    node.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_uses_the_latest_format_from_its_first_entry() {
    let folder = tempfile::TempDir::new().unwrap();
    for taken in [3, 6] {
        let node = start(folder.path(), Format::LATEST).await;
        assert_eq!(node.engine.format(), Format::LATEST);
        assert_eq!(take(&node.engine, 3).await, 0);
        assert_eq!(node.engine.peek(|stock| stock.taken), taken);
        node.group.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_format_that_is_not_served_is_replayed_by_its_own_rules_and_then_raised() {
    let folder = tempfile::TempDir::new().unwrap();
    let node = start(folder.path(), Format::FIRST).await;
    assert_eq!(take(&node.engine, 3).await, -3);
    node.group.shutdown().await;
    drop(node);

    let node = start_serving(folder.path(), Format::FIRST, Rule::Take.since()).await;
    assert_eq!(node.engine.format(), Rule::Take.since(), "and not the latest one");
    assert_eq!(node.engine.peek(|stock| stock.count), -3, "the new rule would have made it 0");
    assert_eq!(node.engine.propose(&Command::Change(1)).await.unwrap(), 0);
    node.group.shutdown().await;
}

#[test]
fn code_blocks_in_formats_md_match_this_file() {
    let page = include_str!("../../docs/contribute/formats.md");
    let blocks: Vec<&str> = page.split("```").skip(1).step_by(2).collect();
    assert!(blocks.len() >= 3);
    for block in blocks {
        let code = block.strip_prefix("rust\n").unwrap();
        assert!(include_str!("formats.rs").contains(code), "not in this file:\n{code}");
    }
}
