//! Classifies the replies that refuse a request, so that the metrics count them by reason.

use dsync::api::{AdminReply, CacheReply, LockReply, QueueReply};
use dsync_core::Code;
use dsync_core::cache::op as cache;
use dsync_core::cache::stream::{Refusal, WriteResult};
use dsync_core::lock::{Lookup, Outcome};

/// A reply to a request.
pub(super) trait Reply {
    /// Returns the reason if this reply refuses the request or a part of it.
    fn refusal(&self) -> Option<Code>;
}

impl Reply for LockReply {
    fn refusal(&self) -> Option<Code> {
        let (Self::Outcome(outcome) | Self::Lookup(Lookup::Done(outcome))) = self else {
            return None;
        };
        match outcome {
            Outcome::WouldBlock { .. } | Outcome::Timeout => Some(Code::WouldBlock),
            Outcome::Deadlock(_) => Some(Code::Deadlock),
            Outcome::Wounded { .. } => Some(Code::Wounded),
            Outcome::SessionExpired => Some(Code::SessionExpired),
            Outcome::LimitReached(_) => Some(Code::LimitReached),
            Outcome::Invalid(_) => Some(Code::InvalidArgument),
            Outcome::NotHolder { .. } | Outcome::StaleSeq => Some(Code::Conflict),
            Outcome::SessionOpened { .. }
            | Outcome::SessionClosed
            | Outcome::Granted(_)
            | Outcome::Queued { .. }
            | Outcome::Released { .. }
            | Outcome::Renewed { .. }
            | Outcome::Converted(_)
            | Outcome::Cancelled
            | Outcome::Acknowledged
            | Outcome::TokenRaised { .. }
            | Outcome::Taken { .. }
            | Outcome::Waits { .. }
            | Outcome::Repeated => None,
        }
    }
}

impl Reply for QueueReply {
    fn refusal(&self) -> Option<Code> {
        let Self::Outcome { outcome, .. } = self else { return None };
        outcome.refusal()
    }
}

impl Reply for CacheReply {
    fn refusal(&self) -> Option<Code> {
        let Self::Done(all) = self else { return None };
        all.iter().find_map(|one| match one {
            Err(fault) => Some(fault.code),
            Ok(changed) => changed.outcome.refusal(),
        })
    }
}

impl Reply for WriteResult {
    fn refusal(&self) -> Option<Code> {
        match self {
            Self::Changed(outcome, _) => outcome.refusal(),
            Self::WatchFailed => Some(Code::Conflict),
            Self::Refused(Refusal::Denied(_)) => Some(Code::Denied),
            Self::Refused(_) => Some(Code::LimitReached),
            Self::Replies(_) | Self::Deferred | Self::Hidden | Self::Late => None,
        }
    }
}

impl Reply for cache::Outcome {
    fn refusal(&self) -> Option<Code> {
        match self {
            Self::Unmet(_)
            | Self::StaleFence(_)
            | Self::Superseded
            | Self::BeingRemoved
            | Self::NotANumber
            | Self::Overflow => Some(Code::Conflict),
            Self::Full { .. } | Self::NoRoom(_) | Self::PinsFull => Some(Code::LimitReached),
            Self::Set | Self::Deleted(_) | Self::Number(_) => None,
        }
    }
}

impl Reply for AdminReply {
    fn refusal(&self) -> Option<Code> {
        None
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::Token;
    use dsync_core::queue::{self, Pushed, Settled};

    use super::*;

    #[test]
    fn refusing_replies_report_an_error_code() {
        let lock = |outcome| LockReply::Outcome(outcome).refusal();
        let held = Outcome::WouldBlock { holders: Vec::new(), delay: None };
        assert_eq!(lock(held.clone()), Some(Code::WouldBlock));
        assert_eq!(lock(Outcome::Released { token: Token(1), remaining: 0 }), None);
        assert_eq!(LockReply::Lookup(Lookup::Done(held)).refusal(), Some(Code::WouldBlock));
        let queue = |outcome| {
            let durability = dsync::api::Durability::Memory;
            QueueReply::Outcome { outcome, durability }.refusal()
        };
        let full = vec![Pushed::Created, Pushed::Refused("full".to_owned())];
        assert_eq!(queue(queue::Outcome::Pushed(full)), Some(Code::LimitReached));
        assert_eq!(queue(queue::Outcome::Settled(vec![Settled::Stale])), Some(Code::Conflict));
        assert_eq!(queue(queue::Outcome::Popped(queue::Popped::default())), None);
        let changed = |outcome| {
            CacheReply::Done(vec![Ok(dsync::api::Changed { outcome, version: 1 })]).refusal()
        };
        assert_eq!(changed(cache::Outcome::Unmet(None)), Some(Code::Conflict));
        assert_eq!(changed(cache::Outcome::Set), None);
    }
}
