//! Metadata of lock commands: the required right, the locks and the size.

use super::{Command, REMEMBER_MS};
use crate::access::Right;
use crate::protocol::name::Name;
use crate::protocol::spec::{Idempotency, RequestKind, Spec};

impl Command {
    /// Returns the metadata of the command. The reported idempotency applies to a detached key.
    #[inline]
    pub fn spec(&self) -> Spec {
        use RequestKind as Kind;
        use Right::{Admin, Writer};
        const fn spec(name: &'static str, right: Right, kind: Kind) -> Spec {
            Spec::new(name, right, kind, Idempotency::for_ms(REMEMBER_MS))
        }
        match self {
            Self::OpenSession { .. } => {
                spec("lock open-session", Writer, Kind::OpenSession).adds_data()
            }
            Self::CloseSession | Self::CloseLater { .. } => {
                spec("lock close-session", Writer, Kind::CloseSession).with_release_priority()
            }
            Self::Acquire(_) => spec("lock acquire", Writer, Kind::Acquire).adds_data(),
            Self::Cancel { .. } => {
                spec("lock cancel", Writer, Kind::Cancel).with_release_priority()
            }
            Self::Release { .. } | Self::ReleaseLevel { .. } => {
                spec("lock release", Writer, Kind::Release).with_release_priority()
            }
            Self::Renew { .. } | Self::RenewLevel { .. } => {
                spec("lock renew", Writer, Kind::Renew).with_renewal_priority()
            }
            Self::Convert { .. } => spec("lock convert", Writer, Kind::Convert),
            Self::Acknowledge { .. } => spec("lock acknowledge", Writer, Kind::Acknowledge),
            Self::ForceRelease { .. } => spec("force-release", Admin, Kind::ForceRelease),
            Self::RaiseToken { .. } => spec("lock raise-token", Admin, Kind::RaiseToken),
        }
    }

    /// Returns the locks that the command names, or `None` if it affects all locks.
    pub fn locks(&self) -> Option<Vec<&str>> {
        Some(self.lock_names()?.into_iter().map(Name::as_str).collect())
    }

    /// Like [`Self::locks`], but returns each lock as a [`Name`].
    pub fn lock_names(&self) -> Option<Vec<&Name>> {
        Some(match self {
            Self::OpenSession { .. }
            | Self::CloseSession
            | Self::CloseLater { .. }
            | Self::Cancel { .. }
            | Self::Acknowledge { .. } => Vec::new(),
            Self::Acquire(request) => request.wants.iter().map(|want| &want.lock).collect(),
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
    pub fn size(&self) -> usize {
        let variable = match self {
            Self::OpenSession { owner, meta, .. } => owner.as_str().len() + meta.len(),
            Self::Acquire(request) => request.size(),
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
