//! Every request: who may send it, how long it may wait, and how often it may be sent.

use std::time::Duration;

use dsync_core::access::Right;
use dsync_core::cache::command::Selector;
use dsync_core::format::Format;
use dsync_core::{lock, queue};

use super::request::{Affinity, Rules, ServiceRequest};
use super::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, INVALIDATION_KNOWN, LockReply,
    LockRequest, NodeRequest, NodeResponse, QueueReply, QueueRequest, RequestHeader,
};

impl ServiceRequest for LockRequest {
    type Reply = LockReply;

    /// Commands carry a key that the state machine remembers.
    fn rules(&self) -> Rules {
        match self {
            Self::Do(request) => {
                let needs = match &request.command {
                    lock::Command::OpenSession { .. }
                    | lock::Command::CloseSession
                    | lock::Command::Acquire { .. }
                    | lock::Command::Cancel { .. }
                    | lock::Command::Release { .. }
                    | lock::Command::Renew { .. }
                    | lock::Command::Convert { .. }
                    | lock::Command::Acknowledge { .. }
                    | lock::Command::Take { .. }
                    | lock::Command::TakeAndKeep { .. }
                    | lock::Command::ReleaseLevel { .. }
                    | lock::Command::RenewLevel { .. }
                    | lock::Command::CloseLater { .. } => Right::Writer,
                    lock::Command::ForceRelease { .. } | lock::Command::RaiseToken { .. } => {
                        Right::Admin
                    }
                };
                match request.key {
                    // A session refuses a number whose answer it has forgotten.
                    lock::RequestKey::Session { .. } => Rules::change(needs),
                    lock::RequestKey::Detached(_) => {
                        Rules::known(needs, Duration::from_millis(lock::REMEMBER_MS))
                    }
                }
            }
            Self::KeepAlive { .. } => Rules::change(Right::Writer),
            Self::Await { wait_ms, .. } => Rules::read(Right::Writer).waits(*wait_ms),
            Self::Events { wait_ms, .. } | Self::Holding { wait_ms, .. } => {
                Rules::read(Right::Reader).waits(*wait_ms)
            }
            Self::Get { .. }
            | Self::List { .. }
            | Self::Validate { .. }
            | Self::WaitGraph
            | Self::Sessions { .. } => Rules::read(Right::Reader),
        }
    }

    fn audit(&self) -> Option<String> {
        let Self::Do(request) = self else { return None };
        if let lock::Command::RaiseToken { to } = &request.command {
            return Some(format!("lock raise-token {}", to.0));
        }
        let lock::Command::ForceRelease { lock, .. } = &request.command else { return None };
        Some(format!("force-release {lock}"))
    }

    fn affinity(&self) -> Option<Affinity> {
        Some(Affinity::Locks)
    }

    fn since(&self) -> Format {
        match self {
            Self::Do(request) => request.command.since(),
            Self::KeepAlive { .. }
            | Self::Await { .. }
            | Self::Get { .. }
            | Self::List { .. }
            | Self::Validate { .. }
            | Self::WaitGraph
            | Self::Sessions { .. }
            | Self::Events { .. }
            | Self::Holding { .. } => Format::FIRST,
        }
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Lock { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<Answer<LockReply>> {
        if let NodeResponse::Lock(answer) = response { Some(answer) } else { None }
    }
}

impl ServiceRequest for AdminRequest {
    type Reply = AdminReply;

    fn rules(&self) -> Rules {
        match self {
            Self::Ping | Self::NodeInfo | Self::Directory | Self::RaftStatus | Self::Formats => {
                Rules::read(Right::Reader)
            }
            Self::Logs { wait_ms, .. } => Rules::read(Right::Reader).waits(*wait_ms),
            Self::Surroundings { writes: false } => Rules::read(Right::Reader).slow(),
            // These write something for a moment: a log entry, or a key in Redis.
            Self::RaftProbe | Self::Surroundings { writes: true } => {
                Rules::read(Right::Writer).slow()
            }
            // The second one makes the node knock wherever the caller wants.
            Self::SnapshotRead { .. } | Self::DialCheck { .. } => Rules::read(Right::Admin).slow(),
            Self::FinishUpgrade => Rules::change(Right::Admin).slow(),
            Self::RaftTransfer { .. } | Self::RaftReplace { .. } | Self::SnapshotWrite { .. } => {
                Rules::once(Right::Admin)
            }
        }
    }

    fn audit(&self) -> Option<String> {
        match self {
            Self::RaftTransfer { to } => Some(format!("raft transfer {to}")),
            Self::RaftReplace { node } => Some(format!("raft replace {node}")),
            // This takes a new snapshot. The following calls use its id, and are not logged.
            Self::SnapshotRead { id: 0, .. } => Some("raft snapshot save".to_owned()),
            Self::SnapshotWrite { offset: 0, .. } => Some("raft snapshot restore".to_owned()),
            Self::FinishUpgrade => Some("cluster upgrade --finish".to_owned()),
            Self::Ping
            | Self::NodeInfo
            | Self::Directory
            | Self::RaftStatus
            | Self::RaftProbe
            | Self::Formats
            | Self::SnapshotRead { .. }
            | Self::SnapshotWrite { .. }
            | Self::DialCheck { .. }
            | Self::Surroundings { .. }
            | Self::Logs { .. } => None,
        }
    }

    fn affinity(&self) -> Option<Affinity> {
        None
    }

    fn since(&self) -> Format {
        match self {
            Self::Formats | Self::FinishUpgrade => Format(2),
            Self::Ping
            | Self::NodeInfo
            | Self::Directory
            | Self::RaftStatus
            | Self::RaftProbe
            | Self::RaftTransfer { .. }
            | Self::RaftReplace { .. }
            | Self::SnapshotRead { .. }
            | Self::SnapshotWrite { .. }
            | Self::DialCheck { .. }
            | Self::Surroundings { .. }
            | Self::Logs { .. } => Format::FIRST,
        }
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Admin { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<Answer<AdminReply>> {
        if let NodeResponse::Admin(answer) = response { Some(answer) } else { None }
    }
}

impl ServiceRequest for QueueRequest {
    type Reply = QueueReply;

    fn rules(&self) -> Rules {
        let (command, wait_ms) = match self {
            Self::Do { command, wait_ms, .. } => (command, wait_ms),
            // It looks at every job.
            Self::Read(queue::Query::Audit { .. }) => return Rules::read(Right::Reader).slow(),
            Self::Read(_) | Self::Ring { .. } => return Rules::read(Right::Reader),
        };
        let needs = match command {
            queue::Command::Pop { .. } => {
                return Rules::known(Right::Writer, command.known_for()).waits(*wait_ms);
            }
            queue::Command::Push { .. }
            | queue::Command::Ack { .. }
            | queue::Command::Nack { .. }
            | queue::Command::Reject { .. }
            | queue::Command::Release { .. }
            | queue::Command::Extend { .. }
            | queue::Command::Redrive { .. }
            | queue::Command::GiveBack { .. } => Right::Writer,
            queue::Command::Pause { .. }
            | queue::Command::Resume
            | queue::Command::Purge
            | queue::Command::Limit { .. }
            | queue::Command::PurgeDead { .. }
            | queue::Command::Delete
            | queue::Command::Once { .. } => Right::Admin,
        };
        match command.known_for() {
            _ if !command.may_repeat() => Rules::once(needs),
            Duration::MAX => Rules::change(needs),
            known_for => Rules::known(needs, known_for),
        }
    }

    fn audit(&self) -> Option<String> {
        let Self::Do { queue, command, .. } = self else { return None };
        let what = match command {
            queue::Command::Pause { .. } => "pause",
            queue::Command::Resume => "resume",
            queue::Command::Purge => "purge",
            queue::Command::Limit { .. } => "limit",
            queue::Command::PurgeDead { .. } => "dlq purge",
            queue::Command::Delete => "delete",
            queue::Command::Push { .. }
            | queue::Command::Pop { .. }
            | queue::Command::Ack { .. }
            | queue::Command::Nack { .. }
            | queue::Command::Reject { .. }
            | queue::Command::Release { .. }
            | queue::Command::Extend { .. }
            | queue::Command::Redrive { .. }
            | queue::Command::GiveBack { .. }
            | queue::Command::Once { .. } => return None,
        };
        Some(format!("queue {what} {queue}"))
    }

    fn affinity(&self) -> Option<Affinity> {
        let queue = match self {
            Self::Do { queue, .. } => queue,
            Self::Read(query) => query.queue()?,
            Self::Ring { queue } => queue.as_ref()?,
        };
        Some(Affinity::Queues(queue::partition_of(queue)))
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Queue { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<Answer<QueueReply>> {
        if let NodeResponse::Queue(answer) = response { Some(answer) } else { None }
    }
}

impl ServiceRequest for CacheRequest {
    type Reply = CacheReply;

    fn rules(&self) -> Rules {
        match self {
            // It may have to wait until the lease of a node that says nothing is over. One that may have been
            // made is not repeated: another one may have come between.
            Self::Do { .. } => Rules::once(Right::Writer),
            // One key is deleted after the other.
            Self::Invalidate { of } => {
                let needs = match of {
                    // All keys.
                    Selector::Prefix(prefix) if prefix.is_empty() => Right::Admin,
                    Selector::Prefix(_) | Selector::Tag(_) => Right::Writer,
                };
                Rules::known(needs, INVALIDATION_KNOWN).slow()
            }
            Self::Get { .. }
            | Self::Inspect { .. }
            | Self::Line { .. }
            | Self::Keys { .. }
            | Self::Stats
            | Self::Lost { .. }
            | Self::View => Rules::read(Right::Reader),
        }
    }

    fn audit(&self) -> Option<String> {
        (self.rules().needs == Right::Admin).then(|| "cache invalidate --all".to_owned())
    }

    /// Every cache node serves every key.
    fn affinity(&self) -> Option<Affinity> {
        Some(Affinity::Cache)
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Cache { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<Answer<CacheReply>> {
        if let NodeResponse::Cache(answer) = response { Some(answer) } else { None }
    }
}
