//! Label values of metrics: closed lists, so that clients cannot create new time series.

use std::fmt::{self, Write as _};

use dsync_core::Code;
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
    /// The kind of caller at the other end of a connection.
    Plane {
        /// Clients, and nodes that forward their requests.
        Client = "client",
        /// Other nodes, which connect for Raft and to exchange hellos.
        Peer = "peer",
    }
}

label! {
    /// Why a connection was rejected or closed by the node.
    TurnedAway {
        /// The connection limit was reached.
        Limit = "limit",
        /// The connection was closed before its handshake, to make room for newer ones.
        Evicted = "evicted",
        /// The client did not send its handshake in time.
        Silent = "silent",
        /// The caller is not a dsync client.
        Foreign = "foreign",
        /// The client's handshake message was invalid.
        Greeting = "greeting",
        /// The client had no valid certificate or token.
        Stranger = "stranger",
        /// The client was idle for too long, or did not read its replies.
        Stalled = "stalled",
        /// The client sent an invalid frame.
        Frame = "frame",
    }
}

label! {
    /// Why reading a client's request was delayed.
    HeldBack {
        /// The connection had too many requests in flight.
        InFlight = "in_flight",
        /// The request is large, and other large requests were being received at the same time.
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
        /// The node read its own replica.
        Line = "line",
        /// The node asked the leader.
        Memory = "memory",
        /// A value that may be stale, as allowed by the reader.
        Stale = "stale",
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
        /// The node receives the log but does not vote.
        Learner = "learner",
        /// The node follows a leader.
        Follower = "follower",
        /// The node is a candidate in an election.
        Candidate = "candidate",
        /// The node is the leader.
        Leader = "leader",
        /// The node considers itself the leader, but has no quorum and so cannot commit changes.
        NoQuorum = "no_quorum",
        /// Raft has stopped.
        Stopped = "stopped",
        /// The node has no Raft group.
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
        /// The election started for any other reason.
        Other = "other",
    }
}

label! {
    /// An event in the life of a job.
    JobEvent {
        /// The job was added to a queue.
        Pushed = "pushed",
        /// The job was pushed again with the same id.
        Duplicate = "duplicate",
        /// The job was refused because the queue was full.
        Refused = "refused",
        /// The job was delivered to a consumer.
        Delivered = "delivered",
        /// The job was acknowledged, either explicitly or by an auto-acknowledging pop.
        Acked = "acked",
        /// The job failed or was released, and will be delivered again.
        Returned = "returned",
        /// The job's lease expired.
        Expired = "expired",
        /// The job was moved to the dead letters.
        Dead = "dead",
        /// The job was moved to the dead letters because its time to live had expired.
        Outlived = "outlived",
        /// The consumer reported a result after it had lost the lease.
        Stale = "stale",
    }
}

label! {
    /// The outcome of one scheduled run.
    ScheduleEvent {
        /// The run's job was pushed.
        Fired = "fired",
        /// The run was due too long ago, so no job is pushed for it.
        Missed = "missed",
        /// The run's job was refused, and the push will be retried.
        Failed = "failed",
        /// The run was skipped because the previous job was unfinished.
        Skipped = "skipped",
    }
}

label! {
    /// The kind of lock service object that has expired.
    Expired {
        /// A session expired because it received no keep-alive.
        Session = "session",
        /// A grant reached its maximum hold time.
        Grant = "grant",
        /// A waiting lock request reached its maximum wait time.
        Wait = "wait",
    }
}
