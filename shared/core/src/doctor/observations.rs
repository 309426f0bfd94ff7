//! Observations about a cluster.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::docker::ContainerObservation;
use crate::format::Upgrade;
use crate::name::Name;
use crate::node::{ClusterId, Role};

/// The result of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DialClass {
    /// The address is not `host:port`.
    Parse,
    /// The name does not resolve.
    Dns,
    /// The connection was refused: nothing listens there.
    Refused,
    /// No answer to the connection attempt.
    Timeout,
    /// There is no route.
    Unreachable,
    /// The connection was closed without an answer.
    Reset,
    /// The connection was accepted, but no answer came.
    Silent,
    /// Redis answers there.
    Redis,
    /// An HTTP server answers.
    Http,
    /// A TLS server answers.
    Tls,
    /// Another program answers.
    Foreign,
    /// A dsd with another protocol version.
    Version,
    /// A dsd of another cluster.
    WrongCluster,
    /// A dsd that accepts no more connections for now, or is stopping.
    Busy,
    /// A dsd that rejects the caller.
    Denied,
    /// The server does not use TLS, but the caller requires it.
    Plain,
    /// A dsd with a different cluster secret.
    Secret,
    /// A certificate is not valid at this time: a clock is wrong.
    Clock,
    /// A compatible dsd.
    Ok,
}

impl DialClass {
    const ALL: [Self; 19] = [
        Self::Parse,
        Self::Dns,
        Self::Refused,
        Self::Timeout,
        Self::Unreachable,
        Self::Reset,
        Self::Silent,
        Self::Redis,
        Self::Http,
        Self::Tls,
        Self::Foreign,
        Self::Version,
        Self::WrongCluster,
        Self::Busy,
        Self::Denied,
        Self::Plain,
        Self::Secret,
        Self::Clock,
        Self::Ok,
    ];

    /// The name in reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Parse => "parse",
            Self::Dns => "dns",
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Reset => "reset",
            Self::Silent => "silent",
            Self::Redis => "redis",
            Self::Http => "http",
            Self::Tls => "tls",
            Self::Foreign => "foreign",
            Self::Version => "version",
            Self::WrongCluster => "wrong-cluster",
            Self::Busy => "busy",
            Self::Denied => "denied",
            Self::Plain => "plain",
            Self::Secret => "secret",
            Self::Clock => "clock",
            Self::Ok => "ok",
        }
    }

    /// Finds a value by its name in reports; `None` for one from a later version.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == word)
    }

    /// True if this address will never lead to a node of this cluster that accepts the caller.
    pub const fn is_wrong(self) -> bool {
        self.is_other() || self.is_shut() || matches!(self, Self::Parse | Self::WrongCluster)
    }

    /// True if probably no process is running there.
    pub const fn is_nobody(self) -> bool {
        matches!(self, Self::Dns | Self::Refused | Self::Unreachable)
    }

    /// True if the connection was accepted without an answer, or packets were lost: a process may
    /// hang.
    pub const fn is_mute(self) -> bool {
        matches!(self, Self::Timeout | Self::Silent | Self::Reset)
    }

    /// True if a node rejects the caller, or the caller rejects the node.
    pub const fn is_shut(self) -> bool {
        matches!(self, Self::Denied | Self::Plain | Self::Secret | Self::Clock)
    }

    /// True if this will never be a node of this cluster.
    pub const fn is_other(self) -> bool {
        matches!(self, Self::Redis | Self::Http | Self::Tls | Self::Foreign | Self::Version)
    }
}

impl fmt::Display for DialClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dial {
    /// The result.
    pub class: DialClass,
    /// The result as text.
    pub detail: String,
    /// NODE_ID of what answered.
    pub node: Option<String>,
}

/// Why an address is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AddressSource {
    /// A default endpoint of `dsctl`.
    Default,
    /// A given endpoint.
    Endpoint,
    /// It is in a node file.
    File,
    /// A node reported it.
    Told,
}

/// An address that `dsctl` tried to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialResult {
    /// `host:port`.
    pub address: String,
    /// Why it is checked.
    pub listed: AddressSource,
    /// Expected NODE_ID, if known.
    pub node: Option<String>,
    /// Expected role, if known.
    pub role: Option<Role>,
    /// The result.
    pub dial: Dial,
    /// The node there did not answer a request.
    pub silence: Option<Unanswered>,
}

/// A request that was not answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unanswered {
    /// The node that forwarded the request; `None`: `dsctl` sent it directly.
    pub through: Option<String>,
    /// What the sender said.
    pub why: String,
}

/// The state of Raft at one node at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftObservation {
    /// `leader`, `follower`, `candidate`, `learner`, `forming`, `stopped`.
    pub state: String,
    /// Term.
    pub term: u64,
    /// NODE_ID of the leader, as the node knows it.
    pub leader: Option<String>,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// Its raft id.
    pub id: u64,
    /// Voters: NODE_ID and address.
    pub voters: Vec<(String, String)>,
    /// Their raft ids.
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
    /// Fingerprint of its member list.
    pub fingerprint: u64,
    /// Problems that it reports.
    pub problems: Vec<String>,
}

/// The result of a check of Redis. It is sent by name.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(from = "String", into = "&'static str")]
pub enum RedisClass {
    /// The name does not resolve.
    Dns,
    /// The connection was refused: nothing listens there.
    Refused,
    /// No answer in time.
    Timeout,
    /// Another program answers.
    Foreign,
    /// A password is required, or the given one is wrong.
    Auth,
    /// Protected mode: Redis accepts only connections from its own machine.
    Protected,
    /// The user lacks a needed permission.
    Denied,
    /// Redis is loading its data.
    Loading,
    /// Any other unexpected answer.
    #[default]
    Other,
    /// Redis works.
    Ok,
}

impl From<RedisClass> for &'static str {
    fn from(class: RedisClass) -> Self {
        class.as_str()
    }
}

impl From<String> for RedisClass {
    fn from(word: String) -> Self {
        Self::parse(&word)
    }
}

impl RedisClass {
    /// The name that is sent.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Dns => "dns",
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Foreign => "foreign",
            Self::Auth => "auth",
            Self::Protected => "protected",
            Self::Denied => "denied",
            Self::Loading => "loading",
            Self::Other => "other",
            Self::Ok => "ok",
        }
    }

    /// Finds a value by its name; unknown names become `Other`.
    pub fn parse(word: &str) -> Self {
        const ALL: [RedisClass; 10] = [
            RedisClass::Dns,
            RedisClass::Refused,
            RedisClass::Timeout,
            RedisClass::Foreign,
            RedisClass::Auth,
            RedisClass::Protected,
            RedisClass::Denied,
            RedisClass::Loading,
            RedisClass::Other,
            RedisClass::Ok,
        ];
        ALL.into_iter().find(|class| class.as_str() == word).unwrap_or(Self::Other)
    }
}

/// Redis as seen by one node. Values that are not known are `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RedisObservation {
    /// Its address in the settings of the node, `host:port`.
    pub address: String,
    /// The result.
    pub class: RedisClass,
    /// The result as text.
    pub detail: String,
    /// Run id of the server.
    pub run_id: Option<String>,
    /// `7.0.15`.
    pub version: Option<String>,
    /// It is a replica.
    pub replica: Option<bool>,
    /// It has an append-only file.
    pub aof: Option<bool>,
    /// Why the last write to its append-only file or snapshot failed.
    pub disk_fault: Option<String>,
    /// Its `maxmemory-policy`.
    pub eviction: Option<String>,
    /// Bytes in use.
    pub used: Option<u64>,
    /// Memory limit in bytes; 0: none.
    pub limit: Option<u64>,
    /// How far its clock is ahead of the node's clock.
    pub clock_ahead_ms: Option<i64>,
    /// Why it refuses writes.
    pub refuses_writes: Option<String>,
    /// Duration of a PING.
    pub ping_us: Option<u64>,
}

/// A node that answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeObservation {
    /// NODE_ID.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// The address that `dsctl` used.
    pub reached: String,
    /// The address that it advertises.
    pub address: String,
    /// The address on which it listens.
    pub listen: String,
    /// Version of the program.
    pub version: String,
    /// The cluster that it belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// Start counter and process id, which distinguish two processes with the same name.
    pub run: (u64, u32),
    /// `forming`, `serving`, `no-leader`, `stopping`.
    pub state: String,
    /// Problems that it reports.
    pub problems: Vec<String>,
    /// It runs in a container; `None`: unknown.
    pub container: Option<bool>,
    /// Effective settings, by key.
    pub settings: BTreeMap<String, String>,
    /// Its connection attempts to all configured addresses.
    pub dials: BTreeMap<String, Dial>,
    /// The state of Raft, observed once or twice, in order.
    pub raft: Vec<RaftObservation>,
    /// Its Redis, if it uses one.
    pub redis: Option<RedisObservation>,
    /// Free bytes on the disk of its data.
    pub disk_free: Option<u64>,
    /// How far its clock is ahead of this machine's clock, within the accuracy of the request.
    pub clock_ahead_ms: Option<i64>,
}

impl NodeObservation {
    /// The addresses in a setting.
    pub(super) fn addresses(&self, key: &str) -> Vec<String> {
        let text = self.settings.get(key).map_or("", String::as_str);
        text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
    }

    /// The other nodes of its type.
    pub(super) fn peers(&self) -> Vec<String> {
        self.addresses("PEER_ADDRESSES")
    }

    /// The latest observation of Raft.
    pub(super) fn raft_now(&self) -> Option<&RaftObservation> {
        self.raft.last()
    }

    /// True if the state may be changing, or stuck: only a second sample can distinguish the two.
    pub fn needs_second_sample(&self) -> bool {
        self.raft_now().is_some_and(|raft| raft.leader.is_none() || raft.applied < raft.committed)
    }
}

/// True if an expected node is unreachable for `dsctl` or for another node.
pub fn is_missed(reach: &[DialResult], nodes: &[NodeObservation]) -> bool {
    let dials = nodes.iter().flat_map(|node| node.dials.values());
    reach.iter().map(|one| &one.dial).chain(dials).any(|dial| dial.class != DialClass::Ok)
}

/// Times of the stages of a write, in microseconds since it was received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeObservation {
    /// The leader.
    pub leader: String,
    /// Duration of the whole request, as measured by `dsctl`.
    pub trip_us: u64,
    /// Written to the leader's disk.
    pub flushed_us: u64,
    /// When each follower had acknowledged it.
    pub acked_us: Vec<(String, u64)>,
    /// Committed.
    pub committed_us: u64,
    /// Applied.
    pub applied_us: u64,
}

/// A write sent to a node that is not the leader, which forwards it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedWrite {
    /// The node that received it.
    pub by: String,
    /// The leader.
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
    /// Failures.
    pub failures: Vec<String>,
    /// The caller has no permission to write.
    pub denied: bool,
    /// The timeout of the client.
    pub timeout_ms: u64,
}

/// Results of counting the jobs of queues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuesObservation {
    /// Number of checked queues.
    pub audited: usize,
    /// There are more queues than the doctor checks.
    pub more: bool,
    /// The first queue that did not count its jobs in time. Those after it were not checked either.
    pub late: Option<Name>,
    /// Queues whose counts do not match their jobs, with the differences.
    pub findings: Vec<(Name, Vec<String>)>,
}

/// All observations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// Addresses that `dsctl` tried to reach.
    pub reach: Vec<DialResult>,
    /// Nodes that answered.
    pub nodes: Vec<NodeObservation>,
    /// Test writes; `None`: there were none.
    pub write: Option<WriteObservation>,
    /// Queues; `None`: they could not be checked.
    pub queues: Option<QueuesObservation>,
    /// Progress of upgrades, for each role.
    pub upgrades: Vec<Upgrade>,
    /// Containers created by Compose on the machine of `dsctl`, if they can be listed.
    pub containers: Vec<ContainerObservation>,
}
