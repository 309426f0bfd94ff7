//! Metadata of lock commands: the required right, the minimum format, the locks and the size.

use super::{Command, REMEMBER_MS};
use crate::access::Right;
use crate::compat::format::{Format, Rule};
use crate::protocol::name::Name;
use crate::protocol::spec::{Idempotency, RequestKind, Spec};
use crate::superseded_lock_command;

impl Command {
    /// Returns the metadata of the command. The reported idempotency applies to a detached key.
    #[inline]
    #[doc(hidden)]
    pub fn spec(&self) -> Spec {
        use RequestKind as Kind;
        use Right::{Admin, Writer};
        const FIRST: Format = Format::FIRST;
        const fn spec(name: &'static str, right: Right, kind: Kind, since: Format) -> Spec {
            Spec::new_since(name, right, kind, Idempotency::for_ms(REMEMBER_MS), since)
        }
        let acquire = |since| spec("lock acquire", Writer, Kind::Acquire, since).adds_data();
        match self {
            Self::OpenSession { .. } => {
                spec("lock open-session", Writer, Kind::OpenSession, FIRST).adds_data()
            }
            Self::CloseSession => spec("lock close-session", Writer, Kind::CloseSession, FIRST)
                .with_release_priority(),
            Self::CloseLater { .. } => {
                spec("lock close-session", Writer, Kind::CloseSession, Rule::CloseLater.since())
                    .with_release_priority()
            }
            Self::Lock(request) => acquire(request.required_format()),
            Self::Acquire { .. } => acquire(FIRST),
            Self::Take { .. } => acquire(Rule::Take.since()),
            Self::TakeAndKeep { .. } | Self::AcquireWith { .. } | Self::TakeInSession { .. } => {
                acquire(Rule::AcquireOptions.since())
            }
            Self::Cancel { .. } => {
                spec("lock cancel", Writer, Kind::Cancel, FIRST).with_release_priority()
            }
            Self::Release { .. } => {
                spec("lock release", Writer, Kind::Release, FIRST).with_release_priority()
            }
            Self::ReleaseLevel { .. } => {
                spec("lock release", Writer, Kind::Release, Rule::Levels.since())
                    .with_release_priority()
            }
            Self::Renew { .. } => {
                spec("lock renew", Writer, Kind::Renew, FIRST).with_renewal_priority()
            }
            Self::RenewLevel { .. } => {
                spec("lock renew", Writer, Kind::Renew, Rule::Levels.since())
                    .with_renewal_priority()
            }
            Self::Convert { .. } => spec("lock convert", Writer, Kind::Convert, FIRST),
            Self::Acknowledge { .. } => {
                spec("lock acknowledge", Writer, Kind::Acknowledge, Rule::Acknowledge.since())
            }
            Self::ForceRelease { .. } => spec("force-release", Admin, Kind::ForceRelease, FIRST),
            Self::RaiseToken { .. } => {
                spec("lock raise-token", Admin, Kind::RaiseToken, Rule::RaiseToken.since())
            }
        }
    }

    /// Returns the locks that the command names, or `None` if it affects all locks.
    #[doc(hidden)]
    pub fn locks(&self) -> Option<Vec<&str>> {
        Some(self.lock_names()?.into_iter().map(Name::as_str).collect())
    }

    /// Like [`Self::locks`], but returns each lock as a [`Name`].
    #[doc(hidden)]
    pub fn lock_names(&self) -> Option<Vec<&Name>> {
        Some(match self {
            Self::OpenSession { .. }
            | Self::CloseSession
            | Self::CloseLater { .. }
            | Self::Cancel { .. }
            | Self::Acknowledge { .. } => Vec::new(),
            Self::Lock(request) => request.wants.iter().map(|want| &want.lock).collect(),
            Self::Acquire { wants, .. }
            | Self::AcquireWith { wants, .. }
            | Self::Take { wants, .. }
            | Self::TakeInSession { wants, .. }
            | Self::TakeAndKeep { wants, .. } => wants.iter().map(|want| &want.lock).collect(),
            Self::Release { lock, .. }
            | Self::ReleaseLevel { lock, .. }
            | Self::Renew { lock, .. }
            | Self::RenewLevel { lock, .. }
            | Self::Convert { lock, .. }
            | Self::ForceRelease { lock, .. } => vec![lock],
            Self::RaiseToken { .. } => return None,
        })
    }

    /// Returns the approximate size of the command in a log entry, in bytes.
    #[doc(hidden)]
    pub fn size(&self) -> usize {
        let variable = match self {
            Self::OpenSession { owner, meta, .. } => owner.as_str().len() + meta.len(),
            Self::Lock(request) => request.size(),
            superseded_lock_command!() => return self.current().size(),
            Self::Release { lock, owner, .. } => {
                lock.as_str().len() + owner.as_ref().map_or(0, |o| o.as_str().len())
            }
            Self::CloseLater { meta, .. } => meta.len(),
            Self::Renew { lock, .. }
            | Self::RenewLevel { lock, .. }
            | Self::ReleaseLevel { lock, .. }
            | Self::Convert { lock, .. } => lock.as_str().len(),
            Self::ForceRelease { lock, actor, reason, .. } => {
                lock.as_str().len() + actor.as_str().len() + reason.len()
            }
            Self::Acknowledge { awaited } => awaited.len() * 5,
            Self::CloseSession | Self::Cancel { .. } | Self::RaiseToken { .. } => 0,
        };
        variable + 64
    }
}
