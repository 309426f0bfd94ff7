//! Observations about a cluster.

use std::collections::BTreeMap;

use dsync_core::Code;
use dsync_core::cache::eviction::Usage;
use dsync_core::compat::format::Upgrade;
use dsync_core::node::{ALL_ROLES, ClusterId, Role};
use dsync_core::problem::{
    DialClass, ExitReport, LookUp, PEERS_IN_FORCE, Problem, RedisObservation, Supervisor,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::work::Survey;
use dsync_core::work::usage::UsageReport;

use super::docker::ContainerObservation;
use super::{Check, Dial, DialResult};

/// The state of Raft at one node at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftObservation {
    /// The Raft state: `leader`, `follower`, `candidate`, `learner`, `forming` or `stopped`.
    pub state: String,
    /// The current Raft term.
    pub term: u64,
    /// NODE_ID of the leader, as the node knows it.
    pub leader: Option<String>,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// The Raft id of the node.
    pub id: u64,
    /// Voters: NODE_ID and address.
    pub voters: Vec<(String, String)>,
    /// The Raft ids of the voters.
    pub voter_ids: Vec<u64>,
    /// For a leader: time since the last acknowledgement of a majority.
    pub quorum_ack_age_ms: Option<u64>,
    /// 99th percentile of recent flush times; 0: there were none.
    pub fsync_p99_us: u64,
    /// Elections in the last minute.
    pub elections_last_minute: u32,
    /// Reason and result of the last election.
    pub last_election: Option<String>,
    /// Minimum election timeout.
    pub election_timeout_ms: u64,
    /// The fingerprint of the node's member list.
    pub fingerprint: u64,
    /// The Raft problems that the node reports.
    pub problems: Vec<String>,
}

/// A node that answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeObservation {
    /// The NODE_ID of the node.
    pub node: String,
    /// The role of the node.
    pub role: Role,
    /// The address that `dsctl` used.
    pub reached: String,
    /// The address that the node advertises.
    pub address: String,
    /// The address on which the node listens.
    pub listen: String,
    /// Version of the program.
    pub version: String,
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// Start counter and process id, which distinguish two processes with the same name.
    pub run: (u64, u32),
    /// The state of the node, such as `forming`, `serving`, `no-leader` or `stopping`.
    pub state: String,
    /// The problems that the node reports.
    pub problems: Vec<Problem>,
    /// The time since the node's process started.
    pub uptime_ms: u64,
    /// Whether the node runs in a container, or `None` if that is unknown.
    pub container: Option<bool>,
    /// The supervisor that started the node, if known.
    pub supervisor: Option<Supervisor>,
    /// Effective settings, by key.
    pub settings: BTreeMap<String, String>,
    /// Where each setting was set: `file:line`, `environment` or `default`.
    pub sources: BTreeMap<String, String>,
    /// The node's connection attempts to all configured addresses.
    pub dials: BTreeMap<String, Dial>,
    /// The node's DNS lookup results, by peer address.
    pub look_ups: BTreeMap<String, LookUp>,
    /// The time since each of these addresses last answered a hello from the node.
    pub heard_ms_ago: BTreeMap<String, u64>,
    /// The state of Raft, observed once or twice, in order.
    pub raft: Vec<RaftObservation>,
    /// The node's view of its Redis, if it uses one.
    pub redis: Option<RedisObservation>,
    /// Whether the caller may not see the machine and the Redis of the node.
    pub is_restricted: bool,
    /// Free bytes on the disk of the node's DATA_DIR.
    pub disk_free: Option<u64>,
    /// How far the node's clock is ahead of this machine's, within the accuracy of the request.
    pub clock_ahead_ms: Option<i64>,
}

impl NodeObservation {
    /// The value of a setting; empty if the node has not sent it.
    pub(super) fn setting(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", String::as_str)
    }

    /// Returns whether the node runs with `NODE_TYPE=all`.
    pub fn has_all_roles(&self) -> bool {
        self.setting("NODE_TYPE") == ALL_ROLES
    }

    /// Returns whether both observations are of roles of one process.
    pub(super) fn is_same_process(&self, other: &Self) -> bool {
        self.has_all_roles()
            && (&self.node, &self.address, self.run.1) == (&other.node, &other.address, other.run.1)
    }

    /// Returns the address of the node's Redis, if it uses one.
    pub(super) fn redis_address(&self) -> Option<String> {
        if self.setting("STORE") != "redis" && self.redis.is_none() {
            return None;
        }
        // Sort the addresses, because nodes may list them in any order.
        let mut several =
            [self.addresses("REDIS_CLUSTER"), self.addresses("REDIS_SENTINELS")].concat();
        several.sort();
        Some(match &self.redis {
            _ if !several.is_empty() => several.join(","),
            Some(redis) => redis.address.clone(),
            None => format!("{}:{}", self.setting("REDIS_HOST"), self.setting("REDIS_PORT")),
        })
    }

    /// The addresses in a setting.
    pub(super) fn addresses(&self, key: &str) -> Vec<String> {
        let text = self.setting(key);
        text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
    }

    /// Returns whether the node sets `JOIN`. If so, its configured address lists need not match the
    /// cluster's members.
    pub(super) fn has_join_setting(&self) -> bool {
        !self.addresses("JOIN").is_empty()
    }

    /// Returns the addresses of the other nodes of this node's role.
    pub(super) fn peers(&self) -> Vec<String> {
        let is_edited = self.settings.contains_key(PEERS_IN_FORCE);
        self.addresses(if is_edited { PEERS_IN_FORCE } else { "PEER_ADDRESSES" })
    }

    /// The latest observation of Raft.
    pub(super) fn latest_raft_state(&self) -> Option<&RaftObservation> {
        self.raft.last()
    }

    /// True if the state may be changing, or stuck: only a second sample can distinguish the two.
    pub fn needs_second_sample(&self) -> bool {
        self.latest_raft_state()
            .is_some_and(|raft| raft.leader.is_none() || raft.applied < raft.committed)
    }
}

/// True if an expected node is unreachable for `dsctl` or for another node.
pub fn is_any_node_unreachable(reach: &[DialResult], nodes: &[NodeObservation]) -> bool {
    let dials = nodes.iter().flat_map(|node| node.dials.values());
    reach.iter().map(|one| &one.dial).chain(dials).any(|dial| dial.class != DialClass::Ok)
}

/// Times of the stages of a write, in microseconds since it was received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeObservation {
    /// The leader that executed the test write.
    pub leader: String,
    /// Duration of the whole request, as measured by `dsctl`.
    pub trip_us: u64,
    /// When the write was flushed to the leader's disk.
    pub flushed_us: u64,
    /// When each follower acknowledged the write.
    pub acked_us: Vec<(String, u64)>,
    /// When the write was committed.
    pub committed_us: u64,
    /// When the write was applied.
    pub applied_us: u64,
}

/// A write sent to a node that is not the leader, which forwards it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedWrite {
    /// The node that received and forwarded the write.
    pub by: String,
    /// The leader to which the write was forwarded.
    pub leader: String,
    /// Duration of the whole request in microseconds, as measured by `dsctl`, or why it failed.
    pub trip_us: Result<u64, String>,
}

/// Results of test writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteObservation {
    /// Successful writes.
    pub probes: Vec<ProbeObservation>,
    /// Writes through other nodes.
    pub handed: Vec<ForwardedWrite>,
    /// The errors of the writes that failed.
    pub failures: Vec<String>,
    /// Whether the caller lacks the permission to write.
    pub denied: bool,
    /// The timeout of the client.
    pub timeout_ms: u64,
}

/// A probe that takes this long is slow: its three requests usually need a few milliseconds.
pub const SLOW_PROBE_MS: u64 = 1_000;

/// The result of a probe, which sends a client's typical requests for one role through one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientProbe {
    /// The NODE_ID of the node that ran the probe.
    pub by: String,
    /// The role that was tested.
    pub role: Role,
    /// The error, or `None` if the probe succeeded.
    pub fault: Option<CausedFault>,
    /// Whether the probe had a shortened timeout, because earlier checks took too long.
    pub is_hurried: bool,
    /// How long the probe took. A slow probe is repeated, and the shorter time counts.
    pub took_ms: u64,
}

impl ClientProbe {
    /// True if a client would have failed, although the node has addresses of that role.
    pub(super) fn has_failed(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| {
            fault.code != Code::WrongRole && !(fault.code == Code::Timeout && self.is_hurried)
        })
    }
}

/// Results of counting the jobs of queues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuesObservation {
    /// Number of checked queues.
    pub audited: usize,
    /// Whether there are more queues than the doctor checks.
    pub more: bool,
    /// The first queue that did not count its jobs in time. Those after it were not checked either.
    pub late: Option<Name>,
    /// Queues whose counts do not match their jobs, with the differences.
    pub findings: Vec<(Name, Vec<String>)>,
}

/// The results of the search for stuck queues and locks.
///
/// A field is `Err` if the search failed, and `None` if the role is not serving or runs a version
/// that does not support the search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkObservation {
    /// The result of checking all queues.
    pub queues: Option<Result<Survey, String>>,
    /// The result of checking the contended locks.
    pub locks: Option<Result<Survey, String>>,
}

/// A node that is down, and whose file is on the machine of `dsctl`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartableNode {
    /// The address at which the node would listen.
    pub address: String,
    /// The path of its file.
    pub file: String,
    /// The role that the command line must give, because the file has none.
    pub role: Option<Role>,
}

/// Everything that the doctor has observed about a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// Addresses that `dsctl` tried to reach.
    pub reach: Vec<DialResult>,
    /// Nodes that answered.
    pub nodes: Vec<NodeObservation>,
    /// The results of the test writes, or `None` if none were made.
    pub write: Option<WriteObservation>,
    /// The results of the queue audit, or `None` if the queues could not be checked.
    pub queues: Option<QueuesObservation>,
    /// Jobs and locks that are stuck.
    pub work: WorkObservation,
    /// The cache usage, or `None` if there is no cache, it did not answer, or it is mid-upgrade.
    pub cache: Option<Usage>,
    /// Progress of upgrades, for each role.
    pub upgrades: Vec<Upgrade>,
    /// Containers created by Compose on the machine of `dsctl`, if they can be listed.
    pub containers: Vec<ContainerObservation>,
    /// The results of checking `containers`, if that was requested.
    pub of_containers: Vec<Check>,
    /// The findings about the file of the node that is installed on this machine.
    pub of_installed_file: Vec<Check>,
    /// The probes through each node.
    pub probes: Vec<ClientProbe>,
    /// The exit reasons that nodes sent to their peers or saved on this machine.
    pub exits: Vec<ExitReport>,
    /// The missing nodes that can be started on this machine.
    pub startable: Vec<StartableNode>,
    /// The largest clients, producers, keys and scripts.
    pub usage: UsageReport,
}

impl Observations {
    /// Returns whether any node runs with `NODE_TYPE=all`.
    pub(super) fn has_all_roles(&self) -> bool {
        self.nodes.iter().any(NodeObservation::has_all_roles)
    }
}
