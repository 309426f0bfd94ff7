//! An example cluster in which one node of each role does not answer.

use std::collections::BTreeMap;
use std::time::Duration;

use dsync::api::{NodeInfo, RaftStatus};
use dsync::cache::{CacheStats, Policy, Size, Usage};
use dsync_core::Fault;
use dsync_core::lock::{Holder, LockView, Mode, SessionId, Token};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Limits, Stats, Totals};
use dsync_core::work::usage::{Amount, ClientName, ClientUsage, ProducerUsage, UsageReport};
use dsync_doctor::{Check, Report};

use dsync_ops::cache as caches;
use dsync_ops::cluster;
use dsync_ops::lock::Holders;
use dsync_ops::node::NodeRef;
use dsync_ops::queue as queues;
use dsync_ops::raft;
use dsync_ops::raft::group::Group;

use crate::error::{Failure, Result};

use super::{Caches, Cluster, Fetched, Locks, NodeReply, Queues, Sample};

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

/// Wraps a result with the fixed fetch time 19:16:44.
pub(crate) fn fetched<T>(found: Result<T>) -> Fetched<T> {
    Fetched { at: Duration::from_secs(20_000 * 86_400 + 69_404), found }
}

fn usage() -> cluster::ClusterUsage {
    let (address, protocol) = ("10.0.0.7".to_owned(), "http".to_owned());
    let client = ClientName { address, protocol, name: "shop".to_owned(), token: None };
    let sent = Amount { count: 1_200, total: 3 << 20 };
    let report = UsageReport {
        producers: vec![ProducerUsage {
            client: client.clone(),
            queue: name("mails"),
            pushed: sent,
        }],
        clients: vec![ClientUsage { client, connections: 8, subscriptions: 0, sent }],
        ..UsageReport::default()
    };
    cluster::ClusterUsage::from_report(report, Vec::new())
}

/// Returns a lock with one holder.
pub(crate) fn lock(text: &str) -> LockView {
    let holder = Holder {
        owner: name("ci@build7"),
        session: SessionId(7),
        mode: Mode::Exclusive,
        token: Token(9_007_199_254_740_993),
        count: 1,
        expires_in_ms: 20_000,
    };
    LockView {
        name: name(text),
        mode: Some(Mode::Exclusive),
        holders: vec![holder],
        waiters: Vec::new(),
        delay: None,
        more_holders: 0,
        more_waiters: 0,
    }
}

/// Returns the statistics of a queue that has jobs.
pub(crate) fn queue(text: &str) -> Stats {
    Stats {
        queue: name(text),
        ready: 1_200,
        delayed: 3,
        leased: 16,
        dead: 1,
        oldest_ms: Some(95_000),
        bytes: 4_096,
        paused: None,
        limits: Limits::default(),
        totals: Totals::default(),
    }
}

fn node_ref(role: Role, number: u16) -> NodeRef {
    let port = match role {
        Role::Lock => 8_000,
        Role::Queue => 9_000,
        Role::Cache => 7_000,
    };
    let address = format!("127.0.0.1:{}", port + number);
    NodeRef { node: Some(format!("node-{role}-{number}")), role: Some(role), address }
}

/// Returns a reply with `answer`, or an error for node 3, which does not respond.
fn reply<T>(role: Role, number: u16, answer: T) -> NodeReply<T> {
    let known = node_ref(role, number);
    let hangs = || Fault::unavailable(format!("{}: no answer in 1 s", known.address));
    let answer = if number == 3 { Err(hangs()) } else { Ok(answer) };
    NodeReply { known, answer }
}

fn node(role: Role, number: u16) -> NodeReply<NodeInfo> {
    let known = node_ref(role, number);
    let info = NodeInfo {
        node: known.label().to_owned(),
        role,
        address: known.address,
        ..cluster::sample::sample_node_info(number)
    };
    reply(role, number, info)
}

fn group(role: Role) -> Group {
    let status = |number: u16| {
        let leads = number == 1;
        let status = RaftStatus {
            node: format!("node-{role}-{number}"),
            state: if leads { "leader" } else { "follower" }.to_owned(),
            leader: Some(format!("node-{role}-1")),
            quorum_ack_age_ms: leads.then_some(12),
            last_log_index: 10_424 - u64::from(number),
            ..raft::sample::sample_status("")
        };
        reply(role, number, status)
    };
    Group { role, replies: (1..=3).map(status).collect(), elsewhere: false }
}

fn caches() -> Caches {
    let usage = Usage {
        policy: Policy::Evict,
        size: Size { keys: 120_000, bytes: 243 << 20, limit: 256 << 20 },
        evicted: 5_300,
        ..Usage::default()
    };
    let stats = |number: u16| {
        let stats = CacheStats {
            node: format!("node-cache-{number}"),
            entries: usage.size.keys,
            bytes: usage.size.bytes,
            bytes_max: usage.size.limit,
            hits: 900,
            misses: 100,
            local: 990,
            forwarded: 10,
            lease_ms: Some(1_800),
            usage: Some(usage),
            ..CacheStats::default()
        };
        reply(Role::Cache, number, stats)
    };
    let rate = caches::Rate { reads: 12.5, writes: 1.0 };
    Caches {
        nodes: (1..=3).map(stats).collect(),
        rates: BTreeMap::from([("node-cache-1".to_owned(), rate)]),
    }
}

/// Returns sample data for all views.
pub(crate) fn sample() -> Sample {
    let roles = [Role::Lock, Role::Queue, Role::Cache];
    let nodes = roles.into_iter().flat_map(|role| (1..=3).map(move |n| node(role, n))).collect();
    let long = format!("tenants/{}/deploy", "a-very-long-name-".repeat(8));
    let locks = vec![LockView { more_waiters: 4, ..lock("deploy/prod") }, lock(&long)];
    let queues = [queue("mails"), Stats { paused: Some("maintenance".to_owned()), ..queue("pdf") }];
    let rate = queues::Rate { pushed: 120.0, acked: 118.5 };
    Sample {
        usage: Some(fetched(Ok(usage()))),
        diagnosis: Some(Report::from_checks(vec![Check::fail(
            CheckId::NodesRun,
            "node-lock-3 is down",
        )])),
        cluster: Some(fetched(Ok(Cluster {
            nodes,
            processes: Vec::new(),
            groups: roles.map(group).into(),
        }))),
        locks: Some(fetched(Ok(Locks { items: locks, holders: Holders::default(), more: false }))),
        queues: Some(fetched(Ok(Queues {
            owners: BTreeMap::from([(name("mails"), "node-queue-1".to_owned())]),
            items: queues.into(),
            more: true,
            store: "raft".to_owned(),
            rates: BTreeMap::from([(name("mails"), rate)]),
        }))),
        caches: Some(fetched(Ok(caches()))),
    }
}

/// Returns sample data for a cluster in which no node has ever responded.
pub(crate) fn unreachable_cluster_sample() -> Sample {
    let why = "no node answers\n127.0.0.1:8001: connection refused";
    let failed = || Failure::from(Fault::unavailable(why));
    Sample {
        usage: None,
        diagnosis: None,
        cluster: Some(fetched(Err(failed()))),
        locks: Some(fetched(Err(failed()))),
        queues: None,
        caches: Some(fetched(Err(failed()))),
    }
}
