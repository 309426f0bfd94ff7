//! What requests are about, for tokens that are limited to some names. Every request is named: a new one must be
//! thought of.

use dsync::api::{AdminRequest, CacheRequest, LockRequest, QueueRequest};
use dsync::cache::Selector;
use dsync_core::queue::Query;

/// The names that a request reads or changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum About<'a> {
    /// None.
    Nothing,
    /// These.
    Names(Vec<&'a str>),
    /// All that begin with this text.
    All(&'a str),
}

impl About<'_> {
    /// Whether each of the names begins with one of these texts.
    pub(super) fn is_within(&self, prefixes: &[String]) -> bool {
        let is_in = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        match self {
            Self::Nothing => true,
            Self::Names(names) => names.iter().all(|name| is_in(name)),
            Self::All(prefix) => is_in(prefix),
        }
    }
}

/// Of the lock service. Sessions have no names: whoever goes on with one has to show that it is his.
pub(super) fn of_lock(request: &LockRequest) -> About<'_> {
    match request {
        LockRequest::Do(request) => request.command.locks().map_or(About::All(""), About::Names),
        LockRequest::KeepAlive { .. }
        | LockRequest::Await { .. }
        | LockRequest::Sessions { .. } => About::Nothing,
        LockRequest::Get { lock }
        | LockRequest::Validate { lock, .. }
        | LockRequest::Holding { lock, .. } => About::Names(vec![lock.as_str()]),
        LockRequest::List { prefix, .. } => About::All(prefix),
        LockRequest::WaitGraph | LockRequest::Events { .. } => About::All(""),
    }
}

/// Of the queue service.
pub(super) fn of_queue(request: &QueueRequest) -> About<'_> {
    match request {
        QueueRequest::Do { queue, .. } => About::Names(vec![queue.as_str()]),
        QueueRequest::Read(Query::Queues { prefix, .. }) => About::All(prefix),
        QueueRequest::Read(query) => {
            query.queue().map_or(About::All(""), |queue| About::Names(vec![queue.as_str()]))
        }
        QueueRequest::Ring { .. } => About::Nothing,
    }
}

/// Of the cache.
pub(super) fn of_cache(request: &CacheRequest) -> About<'_> {
    match request {
        CacheRequest::Get { keys, .. } => About::Names(keys.iter().map(AsRef::as_ref).collect()),
        CacheRequest::Do { changes } => {
            About::Names(changes.iter().map(|(key, _)| key.as_str()).collect())
        }
        CacheRequest::Invalidate { of } | CacheRequest::Keys { of, .. } => match of {
            Selector::Prefix(prefix) => About::All(prefix),
            // Keys of any name may have it.
            Selector::Tag(_) => About::All(""),
        },
        CacheRequest::Inspect { key } | CacheRequest::Line { key } => {
            About::Names(vec![key.as_str()])
        }
        CacheRequest::Lost { .. } => About::All(""),
        CacheRequest::Stats | CacheRequest::View => About::Nothing,
    }
}

/// Of nodes: those have roles, and no names of users.
pub(super) const fn of_nodes(_: &AdminRequest) -> About<'_> {
    About::Nothing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_must_be_within_the_limits() {
        let limits = ["deploy/".to_owned(), "mails".to_owned()];
        for (about, is) in [
            (About::Nothing, true),
            (About::Names(vec!["deploy/prod", "mails-2"]), true),
            (About::Names(vec!["deploy/prod", "deploy"]), false),
            (About::All("deploy/p"), true),
            (About::All("deploy"), false),
            (About::All(""), false),
        ] {
            assert_eq!(about.is_within(&limits), is, "{about:?}");
        }
    }
}
