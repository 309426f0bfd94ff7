//! Finds locks that requests keep giving up on, as cron jobs do after somebody has forgotten a lock.
//!
//! Such requests leave no waiter in the state, so the leader counts them in memory.

use std::collections::BTreeMap;

use super::{Finding, Obstacle, WARN_AFTER_MS};
use crate::lock::{HolderDetails, Token};
use crate::protocol::name::Name;

/// Maximum number of locks that are tracked.
const CAPACITY: usize = 1_024;
/// A lock is reported after this many failed attempts to acquire it, spread over at least
/// `SPAN_MIN_MS`. The span is required because a cron job on several machines makes several
/// attempts simultaneously.
const TRIES_MIN: u64 = 3;
const SPAN_MIN_MS: u64 = 10_000;
/// How long a holder that renews a short lease may hold the lock without a warning. Such a holder
/// is alive, and it is normal to skip runs while a slow one is in progress.
const LIVE_HOLDER_MS: u64 = 3_600_000;
/// A lock with at most this much lease time left is not considered forgotten: it is either being
/// renewed or will expire soon.
pub(super) const SHORT_LEASE_MS: u64 = 600_000;

#[derive(Debug)]
struct Tries {
    /// The fencing token of the grant that blocked the attempts.
    token: Token,
    count: u64,
    first_ms: u64,
    last_ms: u64,
    longest_gap_ms: u64,
}

/// Counts, for each lock, the requests that its current grant has blocked.
#[derive(Debug, Default)]
pub struct SkippedLocks(BTreeMap<Name, Tries>);

impl SkippedLocks {
    /// Records a request that was blocked by the grant with `token`. `is_held` returns whether a
    /// grant still exists.
    pub fn record_blocked_request(
        &mut self,
        now: u64,
        lock: &Name,
        token: Token,
        is_held: impl Fn(&Name, Token) -> bool,
    ) {
        if let Some(tries) = self.0.get_mut(lock).filter(|tries| tries.token == token) {
            tries.longest_gap_ms = tries.longest_gap_ms.max(now.saturating_sub(tries.last_ms));
            (tries.count, tries.last_ms) = (tries.count + 1, now.max(tries.last_ms));
            return;
        }
        if self.0.len() >= CAPACITY {
            // Evict at least half of the entries, so that eviction is rare. Keep the oldest grants,
            // because their holders are the most likely to have forgotten to release them.
            let mut tokens: Vec<_> = self.0.values().map(|tries| tries.token).collect();
            let median = *tokens.select_nth_unstable(CAPACITY / 2).1;
            self.0.retain(|lock, tries| tries.token < median && is_held(lock, tries.token));
        }
        self.0.insert(
            lock.clone(),
            Tries { token, count: 1, first_ms: now, last_ms: now, longest_gap_ms: 0 },
        );
    }

    /// Returns the names of the tracked locks.
    pub fn locks(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    /// Returns a finding if the current holder, described by `details`, keeps blocking requests.
    pub fn finding(&self, now: u64, details: &HolderDetails) -> Option<Finding> {
        let HolderDetails { lock, holder, note, held_ms, hold_left_ms } = details;
        let tries = self.0.get(lock).filter(|tries| tries.token == holder.token)?;
        let held_ms = (*held_ms)?;
        let last_ms_ago = now.saturating_sub(tries.last_ms);
        let is_pattern = tries.count >= TRIES_MIN
            && tries.last_ms - tries.first_ms >= SPAN_MIN_MS
            && last_ms_ago < WARN_AFTER_MS.max(2 * tries.longest_gap_ms);
        let held_at_last_try = held_ms.saturating_sub(last_ms_ago);
        let is_forgotten =
            holder.expires_in_ms > SHORT_LEASE_MS && held_at_last_try >= WARN_AFTER_MS;
        let hangs = note.is_none() && held_at_last_try >= LIVE_HOLDER_MS;
        let is_warning = (is_forgotten || hangs) && hold_left_ms.is_none();
        let owner = holder.owner.clone();
        let token = holder.token.0.to_string();
        let obstacle =
            Obstacle::LockSkipped { owner, token, held_ms, tries: tries.count, last_ms_ago };
        is_pattern.then(|| obstacle.into_finding(is_warning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::{Holder, Mode, SessionId};

    /// Returns whether a lock granted at time 0 has a warning at `now`, after failed attempts at
    /// the times in `tries`. All times are in seconds.
    fn warns(tries: &[u64], now: u64, lease: u64, note: Option<&str>) -> Option<bool> {
        let name = |text: &str| Name::parse("lock", text).unwrap();
        let lock = name("nightly");
        let token = Token(1);
        let mut skipped = SkippedLocks::default();
        for at in tries {
            skipped.record_blocked_request(at * 1_000, &lock, token, |_, _| true);
            for other in 2..2_000 {
                skipped.record_blocked_request(
                    at * 1_000,
                    &name(&other.to_string()),
                    Token(other),
                    |_, _| true,
                );
            }
        }
        assert!(skipped.locks().count() <= CAPACITY);
        let holder = Holder {
            owner: name("ann"),
            session: SessionId(1),
            mode: Mode::Exclusive,
            token,
            count: 1,
            expires_in_ms: lease * 1_000,
        };
        let note = note.map(str::to_owned);
        let held_ms = Some(now * 1_000);
        let details = HolderDetails { lock, holder, note, held_ms, hold_left_ms: None };
        skipped.finding(now * 1_000, &details).map(|finding| finding.is_warning)
    }

    #[test]
    fn long_held_lock_warns_while_acquire_attempts_keep_failing() {
        assert_eq!(warns(&[60, 120, 180], 200, 86_000, Some("build 17")), Some(true));
        assert_eq!(warns(&[60, 120, 180], 200, 15, None), Some(false), "a slow run");
        assert_eq!(warns(&[3_600, 3_600, 7_200], 10_000, 15, None), Some(true));
        assert_eq!(warns(&[3_600, 3_600, 7_200], 10_000, 15, Some("the leader")), Some(false));
        assert_eq!(warns(&[0, 20, 40], 130, 86_000, None), Some(false));
        assert_eq!(warns(&[0, 0, 1, 1], 3_000, 86_000, None), None, "one job on five machines");
        assert_eq!(warns(&[60, 120, 180], 600, 86_000, None), None);
    }
}
