//! Detects the job queues of Redis clients that no worker pops from, as when producers and workers
//! disagree on the database or the name.

use std::collections::BTreeMap;

use super::collection::Kind;
use super::op::Key;
use super::waiters::Lengths;
use crate::problem::{CheckId, Explanation, Problem};
use crate::resp::keys::decode_cache_key;
use crate::text::duration;
use crate::work::WARN_AFTER_MS;

/// Only lists with one of these words in their name are followed, because others may be logs that
/// are meant to grow.
const QUEUE_WORDS: [&str; 3] = ["queue", "celery", "dramatiq"];
/// Maximum number of lists that are followed.
const FOLLOWED_MAX: usize = 256;
/// A list is reported from this length.
const REPORTED_FROM: usize = 10;

#[derive(Debug, Clone, Copy)]
struct Growth {
    /// The time of the last write that did not make the list longer.
    since_ms: u64,
    length: usize,
}

/// The lists without a time to live that look like job queues.
#[derive(Debug, Clone, Default)]
pub(super) struct Backlogs(BTreeMap<Key, Growth>);

impl Backlogs {
    /// Records the length of a list after a write.
    pub(super) fn record(&mut self, now: u64, key: &Key, length: usize) {
        if let Some(known) = self.0.get_mut(key) {
            let since_ms = if length > known.length { known.since_ms } else { now };
            *known = Growth { since_ms, length };
        } else if length >= REPORTED_FROM
            && self.0.len() < FOLLOWED_MAX
            && QUEUE_WORDS.iter().any(|word| key.as_str().contains(word))
        {
            self.0.insert(key.clone(), Growth { since_ms: now, length });
        }
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Returns a warning about the longest list that has only grown for minutes.
    pub(super) fn problem(&self, now: u64, lengths: &impl Lengths) -> Option<Problem> {
        let stalled = self.0.iter().filter(|(key, growth)| {
            // A flush hides a list before it is removed.
            growth.since_ms + WARN_AFTER_MS <= now
                && lengths.length(key, Kind::List) >= REPORTED_FROM
        });
        let (key, Growth { since_ms, length }) = stalled.max_by_key(|(_, it)| it.length)?;
        let (db, name) = decode_cache_key(key.as_str())?;
        let name = String::from_utf8_lossy(&name);
        let what = Explanation::new(format!(
            "no worker pops from the Redis list {name:?} in database {db}"
        ))
        .detail(&format!(
            "It has only grown for {}, to {length} elements",
            duration(now - since_ms)
        ));
        Some(Problem::warning(CheckId::JobsDelivered, what).fix(
            "start its workers; if they run, check that they use the same database and queue name as \
             the producers (CLIENT LIST at each node shows each client's db), and that a queue \
             which they prefer does not keep them all busy",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Lengths for usize {
        fn length(&self, _: &Key, _: Kind) -> usize {
            *self
        }
    }

    /// Writes a list each second for three minutes.
    fn write(name: &str, length_at: fn(usize) -> usize) -> Backlogs {
        let (mut lists, key) = (Backlogs::default(), Key::parse("key", name).unwrap());
        for (second, now) in (0..180).zip((0..).step_by(1_000)) {
            lists.record(now, &key, length_at(second));
        }
        lists
    }

    #[test]
    fn only_a_queue_that_is_never_popped_is_reported() {
        let growing = write("~12:queue:default", |second| second);
        let summary = growing.problem(180_000, &179).unwrap().what.summary;
        assert_eq!(summary, "no worker pops from the Redis list \"queue:default\" in database 12");
        assert_eq!(growing.problem(100_000, &179), None);
        assert_eq!(growing.problem(180_000, &0), None);
        assert_eq!(write("audit:log", |second| second).problem(180_000, &179), None);
        let popped = write("queue:default", |second| second - 2 * (second / 60));
        assert_eq!(popped.problem(180_000, &175), None);
    }
}
