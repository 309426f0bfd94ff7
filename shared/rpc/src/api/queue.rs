//! The messages of the queue service.

use std::time::Duration;

use dsync_core::compat::record::Record;
use dsync_core::protocol::name::Name;
use dsync_core::queue;
use dsync_core::schedule::{ScheduleReply, ScheduleRequest};
use dsync_core::time::millis;
use dsync_core::work::{ActivityReport, QueueReport, QueueSummary, Survey};
use serde::{Deserialize, Serialize};

/// Maximum wait of one pop in milliseconds. To wait longer, repeat the pop.
pub const POP_WAIT_MAX_MS: u64 = 20_000;

/// The maximum wait of each attempt of a pop that auto-acknowledges its jobs.
///
/// If the reply is lost, the pop may have taken jobs at the start of its wait, and it can be
/// retried only while the store still remembers them.
pub const ACK_WAIT: Duration = Duration::from_secs(2);

/// Requests of the queue service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueRequest {
    /// Changes a queue.
    Do {
        /// The queue.
        queue: Name,
        /// The command.
        command: queue::Command,
        /// How long a pop waits if there is no job (up to [`POP_WAIT_MAX_MS`]).
        wait_ms: u64,
        /// A push is answered only when it has reached this durability; `None`: the default of the
        /// store.
        durability: Option<Durability>,
    },
    /// Reads the state of queues.
    Read(queue::Query),
    /// Returns which node is in charge of which queues.
    Ring {
        /// Also return the node in charge of this queue.
        queue: Option<Name>,
    },
    /// Reads or changes the schedules of a queue.
    Schedule {
        /// The queue.
        queue: Name,
        /// The request.
        request: ScheduleRequest,
    },
    /// Reads the wall clock of one queue node.
    Clock,
    /// Acknowledges jobs and pops the next ones.
    #[doc(hidden)]
    AckAndPop(Box<AckAndPop>),
    /// Explains why jobs are not being delivered.
    #[doc(hidden)]
    Explain(Explain),
}

/// Selects what a [`QueueRequest::Explain`] request reports on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Explain {
    /// Reports on one queue, including the concurrency slots of `group`. Without `group`, picks a
    /// group that has waiting jobs, preferring one that a long-running job blocks.
    Queue { queue: Name, group: Option<Name> },
    /// Reports the warnings of all queues, or only of queues whose names start with one of
    /// `prefixes`. The survey is limited in time and in the number of queues.
    All { prefixes: Option<Vec<String>> },
    /// Reports the activity that the receiving node has observed on these queues. Nodes that share
    /// a Redis send this request to each other.
    Activity(Vec<Name>),
    /// Reports the timings and workers of the queues. `is_local` leaves out the other nodes that share
    /// a Redis.
    Summaries { is_local: bool },
}

/// The replies to [`Explain`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Explained {
    /// The report on one queue, or `None` if the queue does not exist.
    Queue(Option<Box<QueueReport>>),
    All(Survey),
    Activity(ActivityReport),
    Summaries(Vec<QueueSummary>),
}

/// The maximum wait of a pop that carries acknowledgements, which are not confirmed until the pop
/// returns.
#[doc(hidden)]
pub const ACK_AND_POP_WAIT: Duration = Duration::from_millis(20);

/// An acknowledgement and a pop in one request. The acknowledgement takes effect even if the pop
/// fails.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[doc(hidden)]
pub struct AckAndPop {
    /// The queue.
    pub queue: Name,
    /// The receipts of the jobs to acknowledge.
    pub done: Vec<queue::Receipt>,
    /// The request id of the pop.
    pub request: u128,
    /// Maximum number of jobs to pop.
    pub max: u32,
    /// The lease of the popped jobs, or 0 for the queue's default.
    pub lease_ms: u64,
    /// The name of the consumer that receives the jobs.
    pub consumer: Name,
    /// How long the pop waits if there is no job.
    pub wait_ms: u64,
}

impl AckAndPop {
    /// Builds a request that acknowledges `done` and then runs `pop`. Returns `None` unless `pop`
    /// is a pop command that leases its jobs.
    pub fn request(
        queue: &Name,
        done: Vec<queue::Receipt>,
        pop: &queue::Command,
        wait: Duration,
    ) -> Option<QueueRequest> {
        let queue::Command::Pop { request, max, lease_ms, ack: false, consumer } = pop.clone()
        else {
            return None;
        };
        let queue = queue.clone();
        let wait_ms = millis(wait.min(ACK_AND_POP_WAIT));
        let both = Self { queue, done, request, max, lease_ms, consumer, wait_ms };
        Some(QueueRequest::AckAndPop(Box::new(both)))
    }

    /// Returns the pop as a standalone request.
    pub fn pop(&self) -> QueueRequest {
        let Self { request, max, lease_ms, wait_ms, .. } = *self;
        let consumer = self.consumer.clone();
        let command = queue::Command::Pop { request, max, lease_ms, ack: false, consumer };
        QueueRequest::Do { queue: self.queue.clone(), command, wait_ms, durability: None }
    }

    /// Returns the acknowledgement as a standalone request.
    pub fn into_ack(self) -> QueueRequest {
        let command = queue::Command::ack(self.done);
        QueueRequest::Do { queue: self.queue, command, wait_ms: 0, durability: None }
    }
}

impl QueueRequest {
    /// Returns the name of the queue that this request changes, if any.
    #[doc(hidden)]
    pub const fn changed_queue(&self) -> Option<&Name> {
        match self {
            Self::AckAndPop(both) => Some(&both.queue),
            Self::Do { queue, .. }
            | Self::Schedule { queue, request: ScheduleRequest::Change { .. } } => Some(queue),
            Self::Read(_)
            | Self::Ring { .. }
            | Self::Schedule { .. }
            | Self::Explain(_)
            | Self::Clock => None,
        }
    }
}

/// The durability of an acknowledged command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// The change is in the memory of Redis, and is lost if Redis is killed before writing it to
    /// disk.
    Memory,
    /// The change is on the disk of Redis.
    Fsync,
    /// The change is in the memory of Redis and of a replica. This is not consensus: after a
    /// failover, another replica may be the new primary.
    Replica,
    /// The change is on the disks of a majority of the nodes.
    Quorum,
}

impl Durability {
    /// All levels, weakest first.
    pub const ALL: [Self; 4] = [Self::Memory, Self::Fsync, Self::Replica, Self::Quorum];

    /// Returns the level's name, as used in JSON and command-line arguments.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Fsync => "fsync",
            Self::Replica => "replica",
            Self::Quorum => "quorum",
        }
    }
}

/// Replies of the queue service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueReply {
    /// Reply to `Do`.
    Outcome {
        /// The outcome of the command.
        outcome: queue::Outcome,
        /// The durability that the command has reached.
        durability: Durability,
    },
    /// Reply to `Read`.
    Seen {
        /// The result.
        seen: queue::QueryResult,
        /// NODE_ID of the node in charge, if the request was about one queue.
        owner: Option<String>,
        /// The store that holds the queues: `raft` or `redis`.
        store: String,
    },
    /// Reply to `Ring`.
    Ring(Ring),
    /// Reply to `Schedule`.
    Schedule(ScheduleReply),
    /// Reply to `Clock`.
    Clock {
        /// The node's wall-clock time in milliseconds since 1970.
        wall_ms: u64,
    },
    /// Reply to `AckAndPop`. If only the pop has succeeded, the reply is its `Outcome`.
    #[doc(hidden)]
    AckedAndPopped(Vec<queue::Settled>, queue::Popped),
    /// Reply to `Explain`.
    #[doc(hidden)]
    Explained(Explained),
}

impl QueueReply {
    /// Splits a reply to `AckAndPop` into the results of the acknowledgements and the outcome of
    /// the pop. The results are `None` unless their number equals `receipts`.
    #[doc(hidden)]
    pub fn into_acks_and_pop(
        self,
        receipts: usize,
    ) -> Option<(Option<Vec<queue::Settled>>, queue::Outcome)> {
        match self {
            Self::AckedAndPopped(settled, popped) => Some((
                (settled.len() == receipts).then_some(settled),
                queue::Outcome::Popped(popped),
            )),
            Self::Outcome { outcome, .. } => Some((None, outcome)),
            Self::Seen { .. }
            | Self::Ring(_)
            | Self::Schedule(_)
            | Self::Explained(_)
            | Self::Clock { .. } => None,
        }
    }
}

/// The assignment of queues to nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// `raft` (the leader is in charge of all queues) or `redis` (each live node is in charge of
    /// its partitions).
    pub store: String,
    /// The nodes.
    pub members: Vec<RingMember>,
    /// Partition of the requested queue.
    pub partition: Option<u8>,
    /// NODE_ID of the node in charge of that partition.
    pub owner: Option<String>,
}

/// A queue node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingMember {
    /// The node's `NODE_ID`.
    pub node: String,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// The number of partitions, out of 256, that the node is in charge of.
    pub partitions: u16,
    /// Whether the node that answered considers this node to be alive.
    pub live: bool,
}
