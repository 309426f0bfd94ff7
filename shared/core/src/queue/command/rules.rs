//! The properties of each command that clients and nodes need: its [`Spec`], its size, and whether
//! it can be retried.

use std::time::Duration;

use super::{Ack, Command, IfExists, JobChange, NewJob, Postpone, Push, Suspend};
use crate::access::Right;
use crate::collections::priority_queue::OrderKey;
use crate::compat::record::{OptionalFields, Record};
use crate::protocol::expiry::LIFETIME_MS;
use crate::protocol::name::Name;
use crate::protocol::spec::{Idempotency, RequestKind, Spec};
use crate::queue::reply_cache::SLICE_MS;
use crate::queue::{DEDUP_MS, JobId, POP_MEMORY_MS, Receipt};
use crate::work::failure::class_only;

/// The idempotency of commands that nodes wrap in [`Command::Once`].
const WITHIN_ONCE: Idempotency = Idempotency::for_ms(SLICE_MS);

/// Returns the [`Spec`] of a push. If all jobs use `IfExists::Keep`, their ids make a retry safe
/// for the dedup window, which is assumed to have its default length. Otherwise a retry is safe
/// only while the reply is cached.
fn push_spec(push: &Push) -> Spec {
    // The last retry may take its whole lifetime to arrive.
    let by_ids = Idempotency::for_ms(DEDUP_MS - LIFETIME_MS);
    let known = if is_recognized_by_ids(push) { by_ids } else { WITHIN_ONCE };
    Spec::new("queue push", Right::Writer, RequestKind::Push, known).adds_data()
}

fn is_recognized_by_ids(push: &Push) -> bool {
    push.jobs.iter().all(|job| job.if_exists == IfExists::Keep)
}

impl JobChange {
    const fn spec(&self) -> Spec {
        let (name, right) = match self {
            Self::Cancel => ("queue job cancel", Right::Writer),
            Self::Reschedule { .. } => ("queue job reschedule", Right::Writer),
            Self::ForceRelease { .. } => ("queue job force-release", Right::Admin),
        };
        Spec::new(name, right, RequestKind::Manage, WITHIN_ONCE)
    }
}

/// The jobs that a command refers to.
enum Items<'a> {
    /// The number of new jobs in a push.
    Jobs(usize),
    /// The receipts of the deliveries that the command ends or extends.
    Receipts(&'a [Receipt]),
    /// Deliveries whose jobs go back into the queue, unless they move to the dead letters.
    Returned(&'a [Receipt]),
    /// A maximum number of jobs, and the ids to select. Without ids, the next jobs are selected.
    UpTo(u32, &'a [JobId]),
    /// The command has neither a list of jobs nor a maximum.
    None,
}

// A new command needs an arm in each match of this block, and in `check.rs`.
impl Command {
    /// Returns the command's name, required right, retry rule and first format.
    #[inline]
    #[doc(hidden)]
    pub fn spec(&self) -> Spec {
        use Idempotency::{Idempotent, NotIdempotent};
        use RequestKind::{Manage, Pop, Settle};
        use Right::{Admin, Writer};
        let settle = |name| Spec::new(name, Writer, Settle, Idempotent);
        let manage = |name| Spec::new(name, Admin, Manage, WITHIN_ONCE);
        let internal = |name| Spec::new(name, Admin, Manage, Idempotent).unaudited();
        match self {
            Self::Push(push) if push.is_restore => {
                Spec { since: push.since(), right: Admin, ..push_spec(push) }.unaudited()
            }
            Self::Push(push) => Spec { since: push.since(), ..push_spec(push) },
            // A pop with a shorter lease is forgotten earlier, but its jobs have been requeued by
            // then.
            Self::Pop { ack, .. } => {
                let known = if *ack { WITHIN_ONCE } else { Idempotency::for_ms(POP_MEMORY_MS) };
                Spec::new("queue pop", Writer, Pop, known)
            }
            // These commands are idempotent, because each receipt identifies one delivery and is
            // never reused.
            Self::Ack(ack) => Spec { since: ack.since(), ..settle("queue ack") }
                .with_release_priority_for_size(ack.optional_fields_size()),
            Self::Nack { .. } => settle("queue nack").with_release_priority(),
            Self::Reject { .. } => settle("queue reject").with_release_priority(),
            Self::Release { .. } | Self::Postpone(_) => {
                settle("queue release").with_release_priority()
            }
            Self::Extend { .. } => settle("queue extend").with_renewal_priority(),
            Self::Progress { .. } => settle("queue progress"),
            // These keep the normal priority, so that they cannot overtake the pop that they undo.
            Self::GiveBack { .. } | Self::Abandon(_) => settle("queue give-back"),
            Self::Pause { .. } | Self::Suspend(_) => manage("queue pause"),
            Self::Resume => manage("queue resume"),
            Self::Limit { .. } => manage("queue limit"),
            Self::Configure { .. } => manage("queue configure"),
            // In the audit log, `Adjust` appears under the name of the command that it replaces.
            Self::Adjust(change) => {
                let name = if change.changes_limits() { "queue limit" } else { "queue configure" };
                Spec { since: change.since(), ..manage(name) }
            }
            Self::ChangeJob { change, .. } => change.spec(),
            Self::ClearFence { .. } => manage("queue clear-fence"),
            // Clients do not retry these commands; see `may_repeat`.
            Self::Purge => Spec::new("queue purge", Admin, Manage, NotIdempotent),
            Self::Delete => Spec::new("queue delete", Admin, Manage, NotIdempotent),
            Self::Redrive { .. } => Spec::new("queue dlq redrive", Writer, Manage, NotIdempotent),
            Self::PurgeDead { .. } => Spec::new("queue dlq purge", Admin, Manage, NotIdempotent),
            // Nodes refuse these commands if a client sends them.
            Self::Once { .. } => manage("queue once").unaudited(),
            Self::SwapSchedule(_) => internal("queue swap"),
            Self::SetClock { .. } => internal("queue clock"),
            Self::Trim(_) => internal("queue trim").with_release_priority(),
        }
    }

    /// Returns the key that keeps commands for the same job in order. A command with several
    /// receipts is keyed by the first. Renewals are unordered, because they must keep the lease
    /// alive while an ack with a large result is queued.
    #[doc(hidden)]
    pub fn order_key(&self) -> OrderKey {
        let (Items::Receipts([first, ..]) | Items::Returned([first, ..]), _) = self.contents()
        else {
            return OrderKey::NONE;
        };
        if matches!(self, Self::Extend { .. }) {
            OrderKey::NONE
        } else {
            OrderKey::of(first.id.as_str())
        }
    }

    /// Returns whether only nodes may send this command.
    #[doc(hidden)]
    pub const fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::Once { .. }
                | Self::SwapSchedule(_)
                | Self::SetClock { .. }
                | Self::Trim(_)
                | Self::Push(Push { is_format1: true, .. })
        )
    }

    /// Returns a copy of a nack or reject whose error is reduced to its class, or `None` for other
    /// commands. The note of a postponement stays, because workers read it back.
    #[doc(hidden)]
    pub fn with_error_class_only(&self) -> Option<Self> {
        let (Self::Nack { error, .. } | Self::Reject { error, .. }) = self else { return None };
        let mut command = (!error.is_empty()).then_some(self)?.clone();
        if let Self::Nack { error, .. } | Self::Reject { error, .. } = &mut command {
            *error = class_only(error);
        }
        Some(command)
    }

    /// Returns whether the command has an absolute due time, and so needs the wall clock.
    #[doc(hidden)]
    pub fn names_an_instant(&self) -> bool {
        let has_instant = |job: &NewJob| job.at_ms.is_some();
        matches!(self, Self::Push(push) if push.jobs.iter().any(has_instant))
            || matches!(
                self,
                Self::ChangeJob { change: JobChange::Reschedule { at_ms: Some(_), .. }, .. }
            )
    }

    /// Returns the jobs that the command refers to, and its text, such as an error or a reason.
    #[inline]
    const fn contents(&self) -> (Items<'_>, &str) {
        match self {
            Self::Push(push) => (Items::Jobs(push.jobs.len()), ""),
            Self::Pop { max, .. } => (Items::UpTo(*max, &[]), ""),
            Self::Ack(Ack { receipts, .. }) | Self::Extend { receipts, .. } => {
                (Items::Receipts(receipts.as_slice()), "")
            }
            Self::Nack { receipts, error, .. }
            | Self::Reject { receipts, error }
            | Self::Postpone(Postpone { receipts, note: error, .. }) => {
                (Items::Returned(receipts.as_slice()), error.as_str())
            }
            Self::Release { receipts } => (Items::Returned(receipts.as_slice()), ""),
            Self::Redrive { ids, max } | Self::PurgeDead { ids, max } => {
                (Items::UpTo(*max, ids.as_slice()), "")
            }
            Self::Pause { reason }
            | Self::Suspend(Suspend { reason, .. })
            | Self::ChangeJob { change: JobChange::ForceRelease { reason, .. }, .. } => {
                (Items::None, reason.as_str())
            }
            Self::Resume
            | Self::Purge
            | Self::Delete
            | Self::Limit { .. }
            | Self::GiveBack { .. }
            | Self::ChangeJob {
                change: JobChange::Cancel | JobChange::Reschedule { .. }, ..
            }
            | Self::Configure { .. }
            | Self::ClearFence { .. }
            | Self::SwapSchedule(_)
            | Self::SetClock { .. }
            | Self::Adjust(_)
            | Self::Abandon(_)
            | Self::Trim(_) => (Items::None, ""),
            Self::Progress { receipt, text } => {
                (Items::Receipts(std::slice::from_ref(receipt)), text.as_str())
            }
            Self::Once { command, .. } => command.contents(),
        }
    }

    /// Calls `part` with each field that distinguishes this command from others with the same
    /// request id. Returns whether a retry needs [`Command::Once`].
    ///
    /// Commands that are [`WITHIN_ONCE`] or not idempotent always need it.
    fn fingerprint(&self, part: &mut impl FnMut(&[u8])) -> bool {
        match self {
            Self::Push(push) => push.fingerprint(part),
            Self::Redrive { ids, max } | Self::PurgeDead { ids, max } => {
                part(&[u8::from(matches!(self, Self::Redrive { .. }))]);
                part(&max.to_be_bytes());
                for id in ids {
                    part(id.as_str().as_bytes());
                }
            }
            Self::Purge => part(b"purge"),
            Self::Delete => part(b"delete"),
            Self::Pop { max, ack: true, .. } => part(&max.to_be_bytes()),
            // A late retry of these commands would overwrite a newer setting.
            Self::Pause { reason } | Self::Suspend(Suspend { reason, .. }) => {
                [&b"pause"[..], reason.as_bytes()].into_iter().for_each(part);
            }
            Self::Resume => part(b"resume"),
            // The limits are not hashed. Clients fill in the current values of those that they do
            // not change, so a retry may carry different values.
            Self::Limit { .. } => part(b"limit"),
            Self::Configure { .. } => part(b"configure"),
            Self::Adjust(change) => part(format!("{change:?}").as_bytes()),
            Self::ChangeJob { id, change } => part(format!("{id} {change:?}").as_bytes()),
            Self::ClearFence { name } => part(format!("clear {name:?}").as_bytes()),
            Self::Pop { .. }
            | Self::Ack(_)
            | Self::Nack { .. }
            | Self::Reject { .. }
            | Self::Release { .. }
            | Self::Extend { .. }
            | Self::GiveBack { .. }
            | Self::Progress { .. }
            | Self::SwapSchedule(_)
            | Self::SetClock { .. }
            | Self::Postpone(_)
            | Self::Abandon(_)
            | Self::Trim(_)
            | Self::Once { .. } => return false,
        }
        true
    }
}

impl Command {
    /// Wraps the command in [`Command::Once`] if it is not idempotent.
    ///
    /// `request` is the request id, which stays the same when the request is forwarded. A different
    /// command with the same id counts as a separate request.
    #[must_use]
    #[doc(hidden)]
    pub fn once(self, queue: &Name, request: u128) -> Self {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        hash.update(&request.to_be_bytes());
        hash.update(queue.as_str().as_bytes());
        let needs_a_name = self.fingerprint(&mut |part| {
            hash.update(&part.len().to_be_bytes());
            hash.update(part);
        });
        if !needs_a_name {
            return self;
        }
        Self::Once { key: hash.digest128(), command: Box::new(self) }
    }

    /// Returns the command without its [`Command::Once`] wrapper, if it has one.
    #[doc(hidden)]
    pub fn plain(&self) -> &Self {
        if let Self::Once { command, .. } = self { command } else { self }
    }

    /// Returns how long after the command's execution a node can resend it without a second effect.
    #[doc(hidden)]
    pub fn known_for(&self) -> Duration {
        // Clients do not retry the commands that `may_repeat` excludes, but nodes do, inside
        // `Once`.
        if self.may_repeat() { self.spec().idempotency.window() } else { WITHIN_ONCE.window() }
    }

    /// Returns how much longer than its retry window the reply to this command is cached, so that
    /// the last retry is recognized even if it is delayed until it expires.
    ///
    /// Most replies belong to pushes whose retries are recognized by their job ids. Such a reply only
    /// has to outlive the copies that were sent before it, whose jobs may have been cancelled since.
    pub(in crate::queue) fn reply_extension_ms(&self) -> u64 {
        let by_id = matches!(self.plain(), Self::Push(push) if is_recognized_by_ids(push));
        if by_id { LIFETIME_MS - SLICE_MS } else { LIFETIME_MS }
    }

    /// Returns whether a client may retry the command automatically after a lost reply.
    pub const fn may_repeat(&self) -> bool {
        // These commands remove or move many jobs, so a late retry could do much harm.
        !matches!(self, Self::Purge | Self::Delete | Self::Redrive { .. } | Self::PurgeDead { .. })
    }

    /// Returns the number of new jobs or receipts in the command, or 1 for other kinds of command.
    pub const fn items(&self) -> usize {
        match self.contents().0 {
            Items::Jobs(count) => count,
            Items::Receipts(receipts) | Items::Returned(receipts) => receipts.len(),
            Items::UpTo(..) | Items::None => 1,
        }
    }

    /// Estimates how many jobs the command affects: its `max` if it has one, and otherwise
    /// [`Self::items`]. Commands on a whole queue, such as `Purge`, count as 1.
    pub fn touches(&self) -> usize {
        let Items::UpTo(max, _) = self.contents().0 else {
            return self.items();
        };
        usize::try_from(max).unwrap_or(usize::MAX)
    }

    /// Returns the approximate size of the command in a log entry.
    pub fn size(&self) -> usize {
        let (items, text) = self.contents();
        let listed: usize = match items {
            Items::Receipts(receipts) | Items::Returned(receipts) => {
                receipts.iter().map(|receipt| receipt.id.as_str().len() + 12).sum()
            }
            Items::UpTo(_, ids) => ids.iter().map(|id| id.as_str().len() + 2).sum(),
            Items::Jobs(_) | Items::None => 0,
        };
        listed + text.len() + self.plain().other_bytes() + 64
    }

    /// Returns the approximate size of the command's data that `contents` does not cover, such as
    /// new jobs and results.
    fn other_bytes(&self) -> usize {
        if let Self::Pop { consumer, .. } = self {
            consumer.as_str().len()
        } else if let Self::Push(push) = self {
            push.size()
        } else if let Self::Ack(ack) = self {
            ack.optional_fields_size()
        } else if let Self::SwapSchedule(swap) = self {
            let record = swap.new.as_ref().map_or(0, |new| new.definition.len());
            swap.name.as_str().len() + record + swap.job.as_ref().map_or(0, NewJob::size)
        } else {
            0
        }
    }

    /// Returns whether the command can put leased jobs back into the queue by their receipts.
    pub(in crate::queue) const fn returns_jobs(&self) -> bool {
        matches!(self.contents().0, Items::Returned(_))
    }
}
