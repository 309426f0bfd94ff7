//! The description of every request: who may send it, how long it waits, and whether it may be
//! retried. Commands and queries of the state machines describe themselves, in the core.

use std::time::Duration;

use dsync_core::access::ClusterTokens;
use dsync_core::access::Right::{self, Admin, Monitor, Reader, Writer};
use dsync_core::cache::command::Selector;
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::stream::Transaction;
use dsync_core::compat::format::{Introduced as _, Rule};
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::spec::Idempotency::{
    self, Deduplicated, Idempotent, NotIdempotent, ReadOnly,
};
use dsync_core::protocol::spec::{RequestKind as Kind, Spec};
use dsync_core::raft::change::MemberRequest;
use dsync_core::schedule::ScheduleRequest;
use dsync_core::{lock, queue};

use super::request::{Affinity, ServiceRequest};
use super::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, INVALIDATION_KNOWN, KeyRequest, LockReply,
    LockRequest, NodeAnswer, NodeRequest, NodeResponse, QueueReply, QueueRequest, RequestHeader,
};

/// Returns the spec of a read-only request that needs only the reader right.
const fn read_only_spec(name: &'static str, kind: Kind) -> Spec {
    Spec::new(name, Reader, kind, ReadOnly)
}

/// Returns the spec of a request that shows the health of nodes, and no data.
const fn health_spec(name: &'static str, kind: Kind) -> Spec {
    Spec::new(name, Monitor, kind, ReadOnly)
}

impl ServiceRequest for LockRequest {
    type Reply = LockReply;

    #[inline]
    fn spec(&self) -> Spec {
        match self {
            Self::Do(request) => match request.key {
                // A session rejects a sequence number whose reply it has discarded, so a retry
                // never runs twice.
                lock::RequestKey::Session { .. } => {
                    Spec { idempotency: Idempotent, ..request.command.spec() }
                }
                lock::RequestKey::Detached(_) => request.command.spec(),
            },
            Self::KeepAlive { .. } => {
                Spec::new("lock keep-alive", Writer, Kind::KeepAlive, Idempotent)
                    .with_renewal_priority()
            }
            Self::Await { .. } => Spec::new("lock await", Writer, Kind::Await, ReadOnly),
            Self::Events { .. } => read_only_spec("lock events", Kind::Events),
            Self::Skipped { .. } => read_only_spec("lock skipped", Kind::Read),
            Self::Holding { .. } => read_only_spec("lock holding", Kind::Events),
            Self::Get { .. } => read_only_spec("lock get", Kind::Read),
            Self::List { .. } => read_only_spec("lock list", Kind::Read),
            Self::Validate { .. } => read_only_spec("lock validate", Kind::Read),
            Self::Holders { .. } => read_only_spec("lock holders", Kind::Read),
            Self::WaitGraph => read_only_spec("lock wait-graph", Kind::Read),
            Self::Sessions { .. } => read_only_spec("lock sessions", Kind::Read),
        }
    }

    fn wait(&self) -> Duration {
        match self {
            Self::Await { wait_ms, .. }
            | Self::Events { wait_ms, .. }
            | Self::Holding { wait_ms, .. } => Duration::from_millis(*wait_ms),
            Self::Do(_)
            | Self::KeepAlive { .. }
            | Self::Get { .. }
            | Self::List { .. }
            | Self::Validate { .. }
            | Self::Holders { .. }
            | Self::Skipped { .. }
            | Self::WaitGraph
            | Self::Sessions { .. } => Duration::ZERO,
        }
    }

    fn audit_subject(&self) -> Option<String> {
        let Self::Do(request) = self else { return None };
        if let lock::Command::RaiseToken { to } = &request.command {
            return Some(to.0.to_string());
        }
        Some(request.command.locks()?.join(" "))
    }

    fn affinity(&self) -> Option<Affinity> {
        Some(Affinity::Locks)
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Lock { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<NodeAnswer<LockReply>> {
        if let NodeResponse::Lock(answer) = response { Some(answer) } else { None }
    }
}

impl ServiceRequest for AdminRequest {
    type Reply = AdminReply;
    const IS_FOR_A_ROLE: bool = false;

    fn spec(&self) -> Spec {
        const fn spec(name: &'static str, right: Right, idempotency: Idempotency) -> Spec {
            Spec::new(name, right, Kind::Admin, idempotency)
        }
        match self {
            Self::Ping => health_spec("ping", Kind::Admin),
            Self::NodeInfo => health_spec("node info", Kind::Admin),
            Self::Directory => health_spec("node directory", Kind::Admin),
            Self::RaftStatus => health_spec("raft status", Kind::Admin),
            Self::Formats => health_spec("cluster upgrade", Kind::Admin),
            // This is a long poll, so its latency is recorded separately from other admin requests.
            Self::Logs { .. } => read_only_spec("logs", Kind::Events),
            Self::Surroundings { writes: false } => {
                read_only_spec("node environment", Kind::Admin).slow()
            }
            // The following probes need the writer right, because they make a temporary write, such
            // as a key in Redis or a log entry.
            Self::Surroundings { writes: true } => {
                spec("node environment", Writer, ReadOnly).slow()
            }
            Self::Report => read_only_spec("node report", Kind::Admin),
            Self::Usage => read_only_spec("cluster usage", Kind::Admin),
            Self::ClientProbe(_) => spec("client probe", Writer, ReadOnly).slow(),
            Self::RaftProbe => spec("raft probe", Writer, ReadOnly).slow(),
            // Only admins may send this, because the node connects to any address that the caller
            // names.
            Self::DialCheck { .. } => spec("dial check", Admin, ReadOnly).slow().unaudited(),
            // Only the first call of a transfer is logged.
            Self::SnapshotRead { id, .. } => {
                Spec { is_audited: *id == 0, ..spec("raft snapshot save", Admin, ReadOnly).slow() }
            }
            Self::SnapshotWrite { offset, .. } => Spec {
                is_audited: *offset == 0,
                ..spec("raft snapshot restore", Admin, NotIdempotent)
            },
            Self::CheckRestore(_) => spec("raft snapshot check", Admin, ReadOnly).unaudited(),
            Self::CheckDataLoss => read_only_spec("data loss check", Kind::Admin),
            Self::ClearDataLoss => spec("restore", Admin, Idempotent),
            Self::RedisBackup { .. } => spec("backup", Admin, Idempotent).unaudited(),
            Self::FinishUpgrade => spec("cluster upgrade --finish", Admin, Idempotent).slow(),
            Self::Init | Self::Found(_) => spec("cluster init", Admin, NotIdempotent),
            Self::Accept(_) => spec("cluster accept", Admin, Idempotent).slow(),
            Self::Tokens(change) if change.list.is_empty() => {
                spec("token list", Admin, ReadOnly).unaudited()
            }
            Self::Tokens(_) => spec("token", Admin, Idempotent).slow(),
            Self::RaftTransfer { .. } => spec("raft transfer", Admin, NotIdempotent),
            Self::RaftReplace { .. } => spec("raft replace", Admin, NotIdempotent),
            Self::Members(MemberRequest::Show) => health_spec("cluster members", Kind::Admin),
            Self::Members(MemberRequest::Add(_)) => spec("cluster add", Admin, NotIdempotent),
            Self::Members(MemberRequest::Remove(_)) => spec("cluster remove", Admin, NotIdempotent),
        }
    }

    fn wait(&self) -> Duration {
        let Self::Logs { wait_ms, .. } = self else { return Duration::ZERO };
        Duration::from_millis(*wait_ms)
    }

    fn audit_subject(&self) -> Option<String> {
        if let Self::Members(MemberRequest::Add(nodes) | MemberRequest::Remove(nodes)) = self {
            return Some(nodes.join(" "));
        }
        if let Self::Tokens(change) = self {
            return Some(ClusterTokens::summary(&change.list));
        }
        if let Self::Found(of) | Self::Accept(of) = self {
            return Some(of.role.to_string());
        }
        let (Self::RaftTransfer { to: node } | Self::RaftReplace { node }) = self else {
            return None;
        };
        Some(node.clone())
    }

    fn affinity(&self) -> Option<Affinity> {
        None
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Admin { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<NodeAnswer<AdminReply>> {
        if let NodeResponse::Admin(answer) = response { Some(answer) } else { None }
    }
}

impl ServiceRequest for QueueRequest {
    type Reply = QueueReply;

    #[inline]
    fn spec(&self) -> Spec {
        match self {
            Self::Do { command, .. } => command.spec(),
            Self::Read(query) => query.spec(),
            Self::Ring { .. } => read_only_spec("queue ring", Kind::Look),
            Self::Schedule { request, .. } => request.spec(),
            Self::Explain(_) => read_only_spec("queue show", Kind::Look).slow(),
            Self::Clock => read_only_spec("queue clock", Kind::Admin),
            Self::AckAndPop(both) => both.pop().spec(),
        }
    }

    fn wait(&self) -> Duration {
        if let Self::AckAndPop(both) = self {
            return Duration::from_millis(both.wait_ms);
        }
        let Self::Do { command: queue::Command::Pop { .. }, wait_ms, .. } = self else {
            return Duration::ZERO;
        };
        Duration::from_millis(*wait_ms)
    }

    /// Adds the wait of a pop that leases its jobs, because a late copy of it loses none. A pop
    /// that acknowledges them waits in slices instead, each of which renews its lifetime.
    fn lifetime(&self) -> Option<Duration> {
        self.changed_queue()?;
        let acknowledges =
            matches!(self, Self::Do { command: queue::Command::Pop { ack: true, .. }, .. });
        let wait = self.wait().min(Duration::from_millis(super::POP_WAIT_MAX_MS));
        Some(if acknowledges { LIFETIME } else { LIFETIME + wait })
    }

    /// Gives a request with a durability extra time, because the node probes Redis first and then
    /// waits for an fsync or for the replicas.
    fn extra_time(&self) -> Duration {
        let waits = matches!(self, Self::Do { durability: Some(_), .. });
        if waits { Duration::from_secs(3) } else { Duration::ZERO }
    }

    fn audit_subject(&self) -> Option<String> {
        if let Self::Schedule { queue, request: ScheduleRequest::Change { name, .. } } = self {
            return Some(format!("{queue} {name}"));
        }
        self.changed_queue().map(ToString::to_string)
    }

    fn affinity(&self) -> Option<Affinity> {
        let queue = match self {
            Self::Do { queue, .. } | Self::Schedule { queue, .. } => queue,
            Self::Read(query) => query.queue()?,
            Self::Ring { queue } => queue.as_ref()?,
            Self::AckAndPop(both) => &both.queue,
            Self::Explain(_) | Self::Clock => return None,
        };
        Some(Affinity::Queues(queue::partition_of(queue)))
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Queue { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<NodeAnswer<QueueReply>> {
        if let NodeResponse::Queue(answer) = response { Some(answer) } else { None }
    }
}

const GET: Spec = read_only_spec("cache get", Kind::Get);
/// Redis commands have no id, so a retry could undo a change that another client has made since.
const CHANGE: Spec = Spec::new("cache change", Writer, Kind::Change, NotIdempotent);
/// The store remembers the id of each change for this window plus [`LIFETIME`].
const CHANGE_WITH_ID: Spec =
    Spec::new("cache change", Writer, Kind::Change, Deduplicated(Duration::from_secs(8)));
const INSPECT: Spec = read_only_spec("cache inspect", Kind::LookAtCache);
const LINE: Spec = read_only_spec("cache line", Kind::LookAtCache);
const KEYS: Spec = read_only_spec("cache keys", Kind::LookAtCache);

#[inline]
fn key_request_spec(request: &KeyRequest) -> Spec {
    match request {
        KeyRequest::Get { .. } => GET,
        KeyRequest::Run { transactions, .. }
            if transactions.iter().all(Transaction::is_read_only) =>
        {
            GET
        }
        KeyRequest::Run { transactions, .. }
            if transactions.iter().any(|transaction| transaction.rights.may_flush) =>
        {
            Spec::new("cache invalidate --all", Admin, Kind::Change, NotIdempotent)
        }
        KeyRequest::Do { .. } => CHANGE_WITH_ID,
        KeyRequest::Run { .. } => CHANGE,
        KeyRequest::Inspect { .. } | KeyRequest::Elements { .. } => INSPECT,
        KeyRequest::Line { .. } => LINE,
        KeyRequest::Keys { .. } => KEYS,
        KeyRequest::Lookups => CacheRequest::Stats.spec(),
        // A retry is safe: a load that was claimed without its caller knowing only delays the next
        // loader.
        KeyRequest::Load { .. } => Spec::new("cache load", Writer, Kind::Load, Idempotent),
        KeyRequest::RenewLoad { .. } => {
            Spec::new("cache renew-load", Writer, Kind::Load, Idempotent).with_renewal_priority()
        }
        // A retry could remove the fence of a later write.
        KeyRequest::ClearFence { .. } => {
            Spec::new("cache clear-fence", Admin, Kind::Change, NotIdempotent)
        }
        KeyRequest::Flush { prefixes, outside: None, .. }
            if !prefixes.iter().any(String::is_empty) =>
        {
            Spec::new("cache invalidate", Writer, Kind::Invalidate, NotIdempotent).slow()
        }
        KeyRequest::Flush { .. } => {
            Spec::new("cache invalidate --all", Admin, Kind::Invalidate, NotIdempotent).slow()
        }
    }
}

impl ServiceRequest for CacheRequest {
    type Reply = CacheReply;

    #[inline]
    fn spec(&self) -> Spec {
        match self {
            Self::Invalidate { of } => {
                let (name, right) = match of {
                    Selector::Prefix(prefix) if prefix.is_empty() => {
                        ("cache invalidate --all", Admin)
                    }
                    Selector::Prefix(_) | Selector::Tag(_) => ("cache invalidate", Writer),
                };
                // The request is slow, because the keys are deleted one by one.
                Spec::new(name, right, Kind::Invalidate, Deduplicated(INVALIDATION_KNOWN)).slow()
            }
            Self::Stats => health_spec("cache stats", Kind::LookAtCache),
            Self::View => health_spec("cache view", Kind::LookAtCache),
            Self::Key(request) => key_request_spec(request),
            Self::Usage => read_only_spec("cache policy", Kind::LookAtCache),
            Self::SetPolicy(_) => Spec::new("cache set-policy", Admin, Kind::Change, Idempotent),
            Self::Statistics => read_only_spec("cache statistics", Kind::LookAtCache),
            Self::LastingPrefixes | Self::ExemptingCollections => KEYS,
            Self::Places => Spec { since: Rule::DeclaredPlaces.since(), ..Self::Usage.spec() },
            Self::Declare(_) => Spec {
                since: Rule::DeclaredPlaces.since(),
                ..Self::SetPolicy(Policy::Evict).spec()
            },
            Self::Census(_) => Spec { since: Rule::DeclaredPlaces.since(), ..KEYS.slow() },
            Self::Import => read_only_spec("cache import", Kind::LookAtCache),
            Self::SkipImport => Spec::new("cache import --skip", Admin, Kind::Change, Idempotent),
        }
    }

    fn wait(&self) -> Duration {
        let Self::Key(KeyRequest::Load { wait_ms, .. }) = self else { return Duration::ZERO };
        Duration::from_millis(*wait_ms)
    }

    fn lifetime(&self) -> Option<Duration> {
        matches!(self, Self::Key(KeyRequest::Do { .. })).then_some(LIFETIME)
    }

    fn audit_subject(&self) -> Option<String> {
        if let Self::SetPolicy(policy) = self {
            return Some(policy.as_str().to_owned());
        }
        if let Self::Declare(places) = self {
            return Some(format!("evict {places}"));
        }
        let Self::Key(KeyRequest::ClearFence { key }) = self else { return None };
        Some(key.to_string())
    }

    /// Every cache node serves every key.
    fn affinity(&self) -> Option<Affinity> {
        Some(Affinity::Cache)
    }

    fn into_message(self, head: RequestHeader) -> NodeRequest {
        NodeRequest::Cache { head, request: self }
    }

    fn answer_in(response: NodeResponse) -> Option<NodeAnswer<CacheReply>> {
        if let NodeResponse::Cache(answer) = response { Some(answer) } else { None }
    }
}
