//! The messages of the queue service.

use std::time::Duration;

use dsync_core::name::Name;
use dsync_core::queue;
use dsync_core::record::Record;
use dsync_core::schedule::{ScheduleReply, ScheduleRequest};
use dsync_core::work::{ActivityReport, QueueReport, Survey};
use serde::{Deserialize, Serialize};

/// Maximum wait of one pop in milliseconds. To wait longer, repeat the pop.
pub const POP_WAIT_MAX_MS: u64 = 20_000;

/// A pop that acknowledges waits in parts of this length. If its answer is lost, it may have taken jobs
/// at the start of its wait, and it can be repeated only while the store still knows them.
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
    /// Which node is in charge of which queues.
    Ring {
        /// Also return the node in charge of this queue.
        queue: Option<Name>,
    },
    /// Reads or changes the schedules of a queue. Since format 3.
    Schedule {
        /// The queue.
        queue: Name,
        /// The request.
        request: ScheduleRequest,
    },
    /// Reads the wall clock of one queue node. Since format 3.
    Clock,
    /// Acknowledges jobs, and pops the next ones. Since format 4: earlier nodes get only the pop, and reply to that.
    #[doc(hidden)]
    AckAndPop(Box<AckAndPop>),
    /// Why jobs are not delivered. Since format 4.
    #[doc(hidden)]
    Explain(Explain),
}

/// What is to be explained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Explain {
    /// One queue, with the places of this group, or else of the one that has waited longest.
    Queue { queue: Name, group: Option<Name> },
    /// The warnings of all queues, or of those with these prefixes.
    All { prefixes: Option<Vec<String>> },
    /// What this very node has seen of some queues. Nodes that share a Redis ask each other.
    Activity(Vec<Name>),
}

/// The replies to [`Explain`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Explained {
    /// `None`: it does not exist.
    Queue(Option<Box<QueueReport>>),
    All(Survey),
    Activity(ActivityReport),
}

/// The longest wait of a pop that carries acknowledgements, whose confirmation waits with it.
#[doc(hidden)]
pub const ACK_AND_POP_WAIT: Duration = Duration::from_millis(20);

/// An acknowledgement and a pop. The first counts, whatever becomes of the second.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[doc(hidden)]
pub struct AckAndPop {
    /// The queue.
    pub queue: Name,
    /// The jobs that are done.
    pub done: Vec<queue::Receipt>,
    /// Id of the pop.
    pub request: u128,
    /// Maximum number of jobs.
    pub max: u32,
    /// Their lease; 0: that of the queue.
    pub lease_ms: u64,
    /// Who gets them.
    pub consumer: Name,
    /// How long the pop waits if there is no job.
    pub wait_ms: u64,
}

impl AckAndPop {
    /// The request for these commands; `None` unless the second is a pop that leases its jobs.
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
        let (queue, wait_ms) = (queue.clone(), crate::dial::millis(wait.min(ACK_AND_POP_WAIT)));
        let both = Self { queue, done, request, max, lease_ms, consumer, wait_ms };
        Some(QueueRequest::AckAndPop(Box::new(both)))
    }

    /// The pop by itself.
    pub fn pop(&self) -> QueueRequest {
        let Self { request, max, lease_ms, wait_ms, .. } = *self;
        let consumer = self.consumer.clone();
        let command = queue::Command::Pop { request, max, lease_ms, ack: false, consumer };
        QueueRequest::Do { queue: self.queue.clone(), command, wait_ms, durability: None }
    }

    /// The acknowledgement by itself.
    pub fn into_ack(self) -> QueueRequest {
        let command = queue::Command::ack(self.done);
        QueueRequest::Do { queue: self.queue, command, wait_ms: 0, durability: None }
    }
}

impl QueueRequest {
    /// The queue that it changes, if any.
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

    /// Whether its id may be that of an equal request which was meant as another one. `dsctl` of earlier
    /// versions moves all dead letters by several equal commands, under one id.
    #[doc(hidden)]
    pub fn may_share_its_id(&self) -> bool {
        use queue::Command::{PurgeDead, Redrive};
        matches!(
            self,
            Self::Do { command: Redrive { ids, .. } | PurgeDead { ids, .. }, wait_ms: 0, .. }
                if ids.is_empty()
        )
    }
}

/// The durability of an acknowledged command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// In the memory of Redis: lost if Redis is killed before it writes to its disk.
    Memory,
    /// On the disk of Redis.
    Fsync,
    /// In the memory of Redis and of a replica. This is not consensus: after a failover, another
    /// replica may be the new primary.
    Replica,
    /// On the disks of a majority of the nodes.
    Quorum,
}

impl Durability {
    /// All levels, weakest first.
    pub const ALL: [Self; 4] = [Self::Memory, Self::Fsync, Self::Replica, Self::Quorum];

    /// The name in JSON and arguments.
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
        /// The durability that it has reached.
        durability: Durability,
    },
    /// Reply to `Read`.
    Seen {
        /// The result.
        seen: queue::QueryResult,
        /// NODE_ID of the node in charge, if the request was about one queue.
        owner: Option<String>,
        /// `raft` or `redis`.
        store: String,
    },
    /// Reply to `Ring`.
    Ring(Ring),
    /// Reply to `Schedule`.
    Schedule(ScheduleReply),
    /// Reply to `Clock`.
    Clock {
        /// Milliseconds since 1970.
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
    /// The parts of a reply to `AckAndPop`: the result for each of so many receipts if they are confirmed, and the
    /// outcome of the pop.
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

/// Which node is in charge of which queues.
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
    /// NODE_ID.
    pub node: String,
    /// Its address for other nodes.
    pub address: String,
    /// Number of partitions, of 256, that it is in charge of.
    pub partitions: u16,
    /// Whether its heartbeat is recent.
    pub live: bool,
}
