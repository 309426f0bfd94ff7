//! Label values of metrics: closed lists, so that clients cannot create new time series.

use std::fmt::{self, Write as _};

use dsync_core::Code;
use dsync_core::cache::line_events::LineState;
use dsync_core::protocol::spec::RequestKind;
use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};

/// Declares an enum of label values with their names.
macro_rules! label {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The label value.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }

        impl EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
                encoder.write_str(self.as_str())
            }
        }
    };
}

label! {
    /// The other end of a connection.
    Plane {
        /// Clients, and nodes that forward their requests.
        Client = "client",
        /// Nodes, for Raft and greetings.
        Peer = "peer",
    }
}

label! {
    /// Why a connection was rejected or closed by the node.
    TurnedAway {
        /// The connection limit was reached.
        Limit = "limit",
        /// It was closed in favour of newer ones before its greeting.
        Evicted = "evicted",
        /// It sent no greeting in time.
        Silent = "silent",
        /// It is not a dsync client.
        Foreign = "foreign",
        /// Its greeting was not valid.
        Greeting = "greeting",
        /// It had no valid certificate or token.
        Stranger = "stranger",
        /// It was idle for too long, or did not read its answers.
        Stalled = "stalled",
        /// It sent an invalid frame.
        Frame = "frame",
    }
}

label! {
    /// Why reading a client's request was delayed.
    HeldBack {
        /// The connection had too many requests in flight.
        InFlight = "in_flight",
        /// It is long, and others were arriving.
        Arriving = "arriving",
    }
}

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Kind(pub(super) RequestKind);

impl EncodeLabelValue for Kind {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        encoder.write_str(self.0.as_str())
    }
}

label! {
    /// Whether a cache read has found its key.
    CacheLookup {
        /// The key existed.
        Found = "found",
        /// The key did not exist.
        Missing = "missing",
    }
}

label! {
    /// The source of a cache read.
    CacheRead {
        /// The replica or a cache line of the node.
        Line = "line",
        /// The home of the key.
        Home = "home",
        /// The backing store.
        Memory = "memory",
        /// A copy that may be stale, as allowed by the reader.
        Stale = "stale",
    }
}

label! {
    /// The destination of a call of the cache role.
    CallTo {
        /// The backing store.
        Memory = "memory",
        /// Another node.
        Node = "node",
    }
}

/// The state of a cache line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State(pub LineState);

impl EncodeLabelValue for State {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        encoder.write_str(self.0.as_str())
    }
}

/// The result of a request: `ok`, or the code of its error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Outcome(pub Result<(), Code>);

impl EncodeLabelValue for Outcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
        encoder.write_str(self.0.map_or_else(Code::as_str, |()| "ok"))
    }
}

label! {
    /// The state of a node in its Raft group.
    RaftState {
        /// The cluster is not formed yet.
        Forming = "forming",
        /// It receives the log but does not vote.
        Learner = "learner",
        /// Follows a leader.
        Follower = "follower",
        /// It takes part in an election.
        Candidate = "candidate",
        /// Leads.
        Leader = "leader",
        /// It considers itself the leader, but has no quorum: nothing can be changed.
        NoQuorum = "no_quorum",
        /// Raft has stopped.
        Stopped = "stopped",
        /// It has no Raft group.
        None = "none",
    }
}

label! {
    /// Why an election started.
    ElectionReason {
        /// The cluster was formed or the node started.
        Started = "started",
        /// The leader was silent for an election timeout.
        LeaderSilent = "leader_silent",
        /// The leader lost its quorum.
        QuorumLost = "quorum_lost",
        /// The leader transferred leadership.
        Transfer = "transfer",
        /// An earlier election had no winner.
        NoWinner = "no_winner",
        /// Another reason.
        Other = "other",
    }
}

label! {
    /// Events of jobs.
    JobEvent {
        /// Added to a queue.
        Pushed = "pushed",
        /// Pushed again with the same id.
        Duplicate = "duplicate",
        /// Refused because the queue was full.
        Refused = "refused",
        /// Delivered to a consumer.
        Delivered = "delivered",
        /// Acknowledged, also by a pop with automatic acknowledgement.
        Acked = "acked",
        /// Failed or released, and will be delivered again.
        Returned = "returned",
        /// The lease expired.
        Expired = "expired",
        /// Moved to the dead letters.
        Dead = "dead",
        /// Moved to the dead letters because the time to live was over.
        Outlived = "outlived",
        /// The consumer reported a result after it had lost the lease.
        Stale = "stale",
    }
}

label! {
    /// What became of a time of a schedule.
    ScheduleEvent {
        /// It got its job.
        Fired = "fired",
        /// It is too long ago, and gets none.
        Missed = "missed",
        /// Its job was refused, and is tried again.
        Failed = "failed",
        /// The run was skipped because the previous job was unfinished.
        Skipped = "skipped",
    }
}

label! {
    /// Sessions, grants and waits that expired.
    Expired {
        /// A session without a keep-alive.
        Session = "session",
        /// A grant at its maximum hold time.
        Grant = "grant",
        /// A request at its maximum wait.
        Wait = "wait",
    }
}
