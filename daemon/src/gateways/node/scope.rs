//! Which names a request touches, for tokens that are limited to a prefix. The matches are exhaustive, so a new
//! kind of request does not compile until it is classified.

use dsync::api::{AdminRequest, CacheRequest, Explain, KeyRequest, LockRequest, QueueRequest};
use dsync::cache::Selector;
use dsync_core::queue::Query;
use dsync_core::raft::change::MemberRequest;
pub(in crate::gateways) use dsync_core::resp::keys::intersect_prefixes;

/// The names that a request reads or changes.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::gateways) enum NameScope<'a> {
    /// The request touches no name.
    Nothing,
    /// The request touches exactly these names.
    Names(Vec<&'a str>),
    /// The request touches all names with this prefix.
    All(&'a str),
    /// The names with this prefix that the token may access. The prefix must overlap one of the
    /// token's.
    Visible(&'a str),
}

impl NameScope<'_> {
    /// Whether every name has one of these prefixes.
    pub(in crate::gateways) fn is_within(&self, prefixes: &[String]) -> bool {
        let is_in = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        match self {
            Self::Nothing => true,
            Self::Names(names) => names.iter().all(|name| is_in(name)),
            Self::All(prefix) => is_in(prefix),
            Self::Visible(prefix) => !intersect_prefixes(prefix, prefixes).is_empty(),
        }
    }
}

/// The scope of a lock request. Sessions have no names: [`super::own_sessions`] checks those.
pub(super) fn lock_request_scope(request: &LockRequest) -> NameScope<'_> {
    match request {
        LockRequest::Do(request) => {
            request.command.locks().map_or(NameScope::All(""), NameScope::Names)
        }
        LockRequest::KeepAlive { .. }
        | LockRequest::Await { .. }
        | LockRequest::Sessions { .. } => NameScope::Nothing,
        LockRequest::Get { lock }
        | LockRequest::Skipped { lock: Some(lock) }
        | LockRequest::Validate { lock, .. }
        | LockRequest::Holding { lock, .. } => NameScope::Names(vec![lock.as_str()]),
        LockRequest::Holders { locks, .. } => {
            NameScope::Names(locks.iter().map(AsRef::as_ref).collect())
        }
        LockRequest::List { prefix, .. } => NameScope::Visible(prefix),
        LockRequest::Events { .. } | LockRequest::Skipped { lock: None } => NameScope::Visible(""),
        LockRequest::WaitGraph => NameScope::All(""),
    }
}

/// The scope of a queue request.
pub(super) fn queue_request_scope(request: &QueueRequest) -> NameScope<'_> {
    match request {
        QueueRequest::Do { queue, .. }
        | QueueRequest::Explain(Explain::Queue { queue, .. })
        | QueueRequest::Schedule { queue, .. } => NameScope::Names(vec![queue.as_str()]),
        QueueRequest::AckAndPop(both) => NameScope::Names(vec![both.queue.as_str()]),
        QueueRequest::Read(Query::Queues { prefix, .. }) => NameScope::Visible(prefix),
        QueueRequest::Read(Query::Memory(queues)) => {
            NameScope::Names(queues.iter().map(AsRef::as_ref).collect())
        }
        QueueRequest::Read(query) => {
            query.queue().map_or(NameScope::All(""), |queue| NameScope::Names(vec![queue.as_str()]))
        }
        QueueRequest::Explain(Explain::All { .. }) => NameScope::Visible(""),
        QueueRequest::Explain(Explain::Activity(_) | Explain::Summaries { .. }) => {
            NameScope::All("")
        }
        QueueRequest::Ring { .. } | QueueRequest::Clock => NameScope::Nothing,
    }
}

/// The scope of a cache request.
pub(super) fn cache_request_scope(request: &CacheRequest) -> NameScope<'_> {
    match request {
        CacheRequest::Invalidate { of } => match of {
            Selector::Prefix(prefix) => NameScope::All(prefix),
            // Keys of any name may have this tag.
            Selector::Tag(_) => NameScope::All(""),
        },
        CacheRequest::Key(request) => key_request_scope(request),
        CacheRequest::Census(places) if places.databases.is_empty() => {
            NameScope::Names(places.prefixes.iter().map(String::as_str).collect())
        }
        CacheRequest::SetPolicy(_)
        | CacheRequest::Places
        | CacheRequest::Declare(_)
        | CacheRequest::Census(_)
        | CacheRequest::SkipImport
        | CacheRequest::LastingPrefixes
        | CacheRequest::ExemptingCollections => NameScope::All(""),
        CacheRequest::Stats
        | CacheRequest::Statistics
        | CacheRequest::View
        | CacheRequest::Usage
        | CacheRequest::Import => NameScope::Nothing,
    }
}

fn key_request_scope(request: &KeyRequest) -> NameScope<'_> {
    match request {
        KeyRequest::Get { keys, .. } => NameScope::Names(keys.iter().map(AsRef::as_ref).collect()),
        KeyRequest::Do { changes } => {
            NameScope::Names(changes.iter().map(|(key, _)| key.as_str()).collect())
        }
        // The executor checks each key against the prefixes that a transaction carries.
        KeyRequest::Run { transactions, .. } => {
            let is_limited = transactions.iter().all(|it| it.rights.prefixes.is_some());
            if is_limited { NameScope::Nothing } else { NameScope::All("") }
        }
        KeyRequest::Keys { of: Selector::Prefix(prefix), .. } => NameScope::Visible(prefix),
        KeyRequest::Flush { prefixes, outside: None, .. } => {
            NameScope::Names(prefixes.iter().map(String::as_str).collect())
        }
        KeyRequest::Keys { of: Selector::Tag(_), .. } | KeyRequest::Flush { .. } => {
            NameScope::All("")
        }
        KeyRequest::Lookups => NameScope::Nothing,
        KeyRequest::Inspect { key }
        | KeyRequest::Elements { key, .. }
        | KeyRequest::Line { key }
        | KeyRequest::Load { key, .. }
        | KeyRequest::RenewLoad { key, .. }
        | KeyRequest::ClearFence { key } => NameScope::Names(vec![key.as_str()]),
    }
}

/// The scope of an admin request. A log or a snapshot may hold any name, and a change of a Raft
/// group affects all. Only operators may inspect the nodes' hosts and their Redis.
pub(super) const fn admin_request_scope(request: &AdminRequest) -> NameScope<'_> {
    match request {
        AdminRequest::Ping
        | AdminRequest::NodeInfo
        | AdminRequest::Directory
        | AdminRequest::RaftStatus
        | AdminRequest::Report
        | AdminRequest::CheckDataLoss
        | AdminRequest::Members(MemberRequest::Show)
        | AdminRequest::Formats => NameScope::Nothing,
        AdminRequest::Logs { .. }
        | AdminRequest::Usage
        | AdminRequest::DialCheck { .. }
        | AdminRequest::Surroundings { .. }
        | AdminRequest::ClientProbe(_)
        | AdminRequest::SnapshotRead { .. }
        | AdminRequest::SnapshotWrite { .. }
        | AdminRequest::CheckRestore(_)
        | AdminRequest::ClearDataLoss
        | AdminRequest::RedisBackup { .. }
        | AdminRequest::RaftProbe
        | AdminRequest::RaftTransfer { .. }
        | AdminRequest::RaftReplace { .. }
        | AdminRequest::Members(MemberRequest::Add(_) | MemberRequest::Remove(_))
        | AdminRequest::Init
        | AdminRequest::Found(_)
        | AdminRequest::Accept(_)
        | AdminRequest::Tokens(_)
        | AdminRequest::FinishUpgrade => NameScope::All(""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_is_allowed_only_if_all_names_match_a_token_prefix() {
        let limits = ["deploy/".to_owned(), "mails".to_owned()];
        for (about, is) in [
            (NameScope::Nothing, true),
            (NameScope::Names(vec!["deploy/prod", "mails-2"]), true),
            (NameScope::Names(vec!["deploy/prod", "deploy"]), false),
            (NameScope::All("deploy/p"), true),
            (NameScope::All("deploy"), false),
            (NameScope::All(""), false),
        ] {
            assert_eq!(about.is_within(&limits), is, "{about:?}");
        }
    }

    #[test]
    fn a_listing_is_narrowed_to_the_names_of_the_token() {
        let limits = ["web/b", "mails", "web/", "web/a"].map(str::to_owned);
        assert_eq!(intersect_prefixes("", &limits), ["mails", "web/"]);
        assert_eq!(intersect_prefixes("w", &limits), ["web/"]);
        assert_eq!(intersect_prefixes("web/a/1", &limits), ["web/a/1"]);
        assert!(intersect_prefixes("other", &limits).is_empty());
    }

    #[test]
    fn limited_tokens_may_read_node_status_but_not_logs_or_control_raft() {
        let is_allowed =
            |request: &AdminRequest| admin_request_scope(request).is_within(&["web/".to_owned()]);
        let level = dsync::api::LogLevel::Trace;
        for request in [
            AdminRequest::Logs { after: 0, level, events_only: true, limit: 1, wait_ms: 0 },
            AdminRequest::RaftProbe,
            AdminRequest::RaftTransfer { to: "web/a".to_owned() },
            AdminRequest::RaftReplace { node: "web/a".to_owned() },
            AdminRequest::FinishUpgrade,
        ] {
            assert!(!is_allowed(&request), "{request:?}");
        }
        assert!([AdminRequest::NodeInfo, AdminRequest::RaftStatus].iter().all(is_allowed));
    }
}
