//! Keeps readers from seeing a resent write take effect twice.
//!
//! A node resends a write that the backing store has not answered. The store recognizes the copy by
//! the key's last write id, but it forgets that id when the key expires, and then executes the
//! write again. To readers this looks like one late write, unless they have seen the first result.
//!
//! The key's home makes readers wait while the write is in progress, so only a direct read of the
//! store can return that result. Such a read therefore accepts only a value that outlives all
//! resends of its write. Key listings and inspections are not linearizable, and are not restricted.

use std::collections::VecDeque;

use super::command::Command;
use super::item::Expiry;

/// Every write may be resent for at least this long, which is as long as its caller can wait.
pub const RESEND_WINDOW_MS: u64 = 10_000;
/// The time within which the last copy of a write is assumed to reach the store.
const DELIVERY_MS: u64 = 10_000;
/// A value outlives all resends of its write if it lives at least this long after the write.
const SAFE_LIFETIME_MS: u64 = RESEND_WINDOW_MS + DELIVERY_MS;
/// Minimum time between two samples of a [`VersionHistory`].
const SAMPLE_INTERVAL_MS: u64 = 1_000;

/// The versions that the store has recently reached, which give a lower bound for a value's age.
///
/// Without the age, every value would be barred from direct reads near the end of its life.
#[derive(Debug, Default)]
pub struct VersionHistory {
    /// Pairs of a local time and a version that the store had reached by then, oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl VersionHistory {
    /// Records that the store has reached `version`.
    pub fn record(&mut self, now: u64, version: u64) {
        match self.samples.back() {
            // The store has lost data, so the samples say nothing about its new values.
            Some((_, last)) if version < *last => self.samples.clear(),
            Some((time, _)) if now < time + SAMPLE_INTERVAL_MS => return,
            Some(_) | None => {}
        }
        self.samples.push_back((now, version));
        while self.samples.get(1).is_some_and(|(time, _)| time + SAFE_LIFETIME_MS <= now) {
            self.samples.pop_front();
        }
    }

    /// Returns whether a read that bypasses the key's home, and began at `sent`, may return a value
    /// with this version and remaining time to live.
    pub fn may_read_directly(&self, sent: u64, version: u64, ttl_ms: Option<u64>) -> bool {
        let written_by = self.samples.iter().find(|(_, reached)| *reached >= version);
        let age_ms = written_by.map_or(0, |(time, _)| sent.saturating_sub(*time));
        ttl_ms.is_none_or(|ttl_ms| age_ms.saturating_add(ttl_ms) >= SAFE_LIFETIME_MS)
    }
}

/// Returns whether a command that may have been executed can be sent again, `elapsed_ms` after its
/// first attempt began.
pub fn may_resend(command: &Command, elapsed_ms: u64) -> bool {
    let Some(edit) = command.op().map(|op| op.action.edit()) else { return true };
    let outlives_copy = match edit.expiry {
        Expiry::Never => true,
        Expiry::After(ttl_ms) => elapsed_ms < ttl_ms.saturating_sub(DELIVERY_MS),
        Expiry::Kept | Expiry::AfterIfNone(_) | Expiry::At(_) => false,
    };
    // A delete leaves no value that a direct read could return.
    outlives_copy || edit.deletes() || elapsed_ms < RESEND_WINDOW_MS
}

#[cfg(test)]
mod tests {
    use super::super::command::{WritePayload, Writer};
    use super::super::edit::{Edit, EditKind};
    use super::super::op::{Key, Op, Value};
    use super::*;

    fn write(kind: EditKind, expiry: Expiry) -> Command {
        let op = Op { request: 1, action: Edit { expiry, ..Edit::new(kind) }.into() };
        let key = Key::try_from("k".to_owned()).unwrap();
        Command::Write { key, by: Writer::Home(1), id: 1, write: WritePayload::Apply(op) }
    }

    #[test]
    fn no_copy_arrives_after_a_directly_read_value_has_expired() {
        let is_readable = |ms: &u64| VersionHistory::default().may_read_directly(0, 1, Some(*ms));
        for ttl_ms in (500..60_000).step_by(500).filter(is_readable) {
            let expiries =
                [Expiry::After(ttl_ms), Expiry::Kept, Expiry::AfterIfNone(90_000), Expiry::At(1)];
            for expiry in expiries {
                let command = write(EditKind::Increment(1), expiry);
                let too_late = ttl_ms.saturating_sub(DELIVERY_MS);
                assert!(!may_resend(&command, too_late), "{expiry:?} with {ttl_ms} ms left");
            }
        }
    }

    #[test]
    fn only_short_lived_values_are_barred_from_direct_reads() {
        // Each version is the time at which it was written.
        let mut history = VersionHistory::default();
        for now in (0..=100_000).step_by(250) {
            history.record(now, now);
        }
        assert_eq!(history.samples.len(), 21);
        for (version, ttl_ms, expected) in [
            (100_001, None, true),
            (100_001, Some(20_000), true),
            (100_001, Some(19_999), false),
            (85_000, Some(5_000), true),
            (85_001, Some(5_000), false),
            (40_000, Some(1), true),
        ] {
            let is_readable = history.may_read_directly(100_000, version, ttl_ms);
            assert_eq!(is_readable, expected, "version {version} with {ttl_ms:?} ms left");
        }
    }

    #[test]
    fn ages_are_forgotten_when_the_store_loses_data() {
        let mut history = VersionHistory::default();
        history.record(0, 900);
        history.record(30_000, 5);
        assert!(!history.may_read_directly(30_000, 6, Some(1_000)));
    }

    #[test]
    fn writes_that_are_safe_to_repeat_may_be_resent() {
        let set = |expiry| write(EditKind::Set(Value::default()), expiry);
        assert!(may_resend(&set(Expiry::After(1)), 9_999));
        assert!(may_resend(&set(Expiry::After(300_000)), 280_000));
        let delete = write(EditKind::Delete, Expiry::Kept);
        for command in [set(Expiry::Never), delete, Command::EndRemoval(1)] {
            assert!(may_resend(&command, u64::MAX), "{command:?}");
        }
    }
}
