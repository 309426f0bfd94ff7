//! Checks linearizability by values and real time alone, for histories in which some answers carry
//! no version.
//!
//! No value is written twice, so each value is stored during one continuous interval. The interval
//! had begun when the first answer about the value arrived, and had not ended when the last request
//! that saw the value began. No other state can be observed in between. Absence is not unique in
//! this way, so each answer that finds the key absent needs an operation that could have removed
//! the previous value.

use std::collections::BTreeMap;

use tokio::time::Duration;

use super::{Content, Entry, Observed, expiry};

/// The end time of a request without an answer, which can take effect at any later time.
const NEVER: Duration = Duration::MAX;

/// A value of a key, or one absence of the key, with the requests that observed or produced it.
#[derive(Debug, Clone, Copy)]
struct State<'a> {
    value: Option<&'a str>,
    /// The request that was answered first.
    first: &'a Entry,
    /// The request that began last.
    last: &'a Entry,
}

impl<'a> State<'a> {
    const fn new(value: Option<&'a str>, entry: &'a Entry) -> Self {
        Self { value, first: entry, last: entry }
    }

    /// Returns whether this state must have come before `other`, assuming that they are different
    /// states.
    fn precedes(&self, other: &Self) -> bool {
        self.first.ended < other.last.begun
    }
}

/// A prefix-maximum index, which finds the highest-ranked item before a given time by binary
/// search.
struct PrefixMax<R, T>(Vec<(Duration, R, T)>);

impl<R: Ord + Copy, T: Copy> PrefixMax<R, T> {
    fn of(items: impl Iterator<Item = (Duration, R, T)>) -> Self {
        let mut items: Vec<_> = items.collect();
        items.sort_by_key(|(time, ..)| *time);
        // Only an item that outranks all earlier items can be a maximum.
        items.dedup_by(|(_, later, _), (_, earlier, _)| later <= earlier);
        Self(items)
    }

    fn max_before(&self, time: Duration) -> Option<(R, T)> {
        self.max_of_first(self.0.partition_point(|(at, ..)| *at < time))
    }

    fn max_up_to(&self, time: Duration) -> Option<(R, T)> {
        self.max_of_first(self.0.partition_point(|(at, ..)| *at <= time))
    }

    fn max_of_first(&self, count: usize) -> Option<(R, T)> {
        self.0.get(count.checked_sub(1)?).map(|(_, rank, item)| (*rank, *item))
    }
}

/// Builds an index that finds, among the states that had begun before a given time, the one
/// observed last.
fn index_by_last_seen<'a>(
    states: impl Iterator<Item = State<'a>>,
) -> PrefixMax<Duration, State<'a>> {
    PrefixMax::of(states.map(|state| (state.first.ended, state.last.begun, state)))
}

fn finds_nothing(seen: &Observed) -> bool {
    use Content::Nothing;
    matches!(
        seen,
        Observed::Absent(_) | Observed::Found(Nothing) | Observed::Stored(_, Some(Nothing))
    )
}

fn is_deletion(seen: &Observed) -> bool {
    matches!(seen, Observed::Deleted(_) | Observed::Removed)
}

/// Returns whether the answer shows that the key existed, without showing its value.
fn finds_something(seen: &Observed) -> bool {
    use Content::Something;
    is_deletion(seen)
        || matches!(
            seen,
            Observed::Had(_) | Observed::Found(Something) | Observed::Stored(_, Some(Something))
        )
}

struct History<'a> {
    entries: &'a [Entry],
    values: BTreeMap<&'a str, State<'a>>,
    absences: Vec<State<'a>>,
}

/// Returns the linearizability violations of a key that is set and deleted.
pub(super) fn check_register(entries: &[Entry]) -> Vec<String> {
    let history = History::new(entries);
    [
        history.check_stale_reads(),
        history.check_atomic_swaps(),
        history.check_unexplained_absence(),
        history.check_unexplained_presence(),
    ]
    .concat()
}

impl<'a> History<'a> {
    fn new(entries: &'a [Entry]) -> Self {
        let mut values = BTreeMap::new();
        for entry in entries {
            for value in
                [entry.seen.found_value(), entry.seen.written_value()].into_iter().flatten()
            {
                let state = values.entry(value).or_insert(State::new(Some(value), entry));
                if entry.ended < state.first.ended {
                    state.first = entry;
                }
                if entry.begun > state.last.begun {
                    state.last = entry;
                }
            }
        }
        let absences =
            entries.iter().filter(|one| finds_nothing(&one.seen) || is_deletion(&one.seen));
        Self { entries, values, absences: absences.map(|one| State::new(None, one)).collect() }
    }

    fn states(&self) -> impl Iterator<Item = State<'a>> {
        self.values.values().chain(&self.absences).copied()
    }

    /// Returns the time by which a value had certainly been written.
    fn written_by(&self, value: &str) -> Duration {
        self.values.get(value).map_or(NEVER, |state| state.first.ended)
    }

    /// Reports stale reads, which show as two states that each precede the other.
    fn check_stale_reads(&self) -> Vec<String> {
        let states = index_by_last_seen(self.states());
        let stale = self.states().filter_map(|newer| {
            // Consider only states that were known earlier, so that a state is not compared with
            // itself.
            let (_, older) = states.max_before(newer.first.ended.min(newer.last.begun))?;
            newer.precedes(&older).then(|| {
                format!("{} is stale: after {} came {}", older.last, older.first, newer.first)
            })
        });
        stale.collect()
    }

    /// Reports writes that return the value they replaced, but were not the very next change after
    /// that value.
    fn check_atomic_swaps(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut replaced = BTreeMap::new();
        for entry in self.entries {
            let state = |value: Option<&str>| self.values.get(value?);
            let (Some(old), Some(new)) =
                (state(entry.seen.found_value()), state(entry.seen.written_value()))
            else {
                continue;
            };
            if let Some(other) = replaced.insert(old.value, entry) {
                found.push(format!("one value was replaced twice: by {other} and by {entry}"));
            }
            if new.precedes(old) {
                found.push(format!("{} is stale: it was replaced by {entry}", old.last));
            }
            let mut others =
                self.states().filter(|one| ![old.value, new.value].contains(&one.value));
            if let Some(between) = others.find(|one| old.precedes(one) && one.precedes(new)) {
                found.push(format!("{entry} is not atomic: {} came between", between.first));
            }
        }
        found
    }

    /// Reports answers that found the key absent although nothing could have removed its last
    /// value.
    fn check_unexplained_absence(&self) -> Vec<String> {
        let ends = expiry::earliest_expiries(self.entries);
        let removals = PrefixMax::of(self.entries.iter().filter_map(|entry| {
            let value = match &entry.seen {
                seen if is_deletion(seen) => return Some((entry.begun, entry.ended, ())),
                Observed::PerhapsDeleted => return Some((entry.begun, NEVER, ())),
                Observed::Perhaps(value) => value,
                seen => seen.written_value()?,
            };
            // When this value expires, any value that it may have replaced is gone too.
            Some((*ends.get(value)?, self.written_by(value), ()))
        }));
        let values = index_by_last_seen(self.values.values().copied());
        let absent = self.entries.iter().filter(|entry| finds_nothing(&entry.seen));
        let vanished = absent.filter_map(|entry| {
            let (since, last) = values.max_before(entry.begun)?;
            let expired = ends.get(last.value?).is_some_and(|end| *end <= entry.ended);
            let removed = removals.max_up_to(entry.ended).is_some_and(|(until, ())| until >= since);
            (!expired && !removed).then(|| format!("{entry} misses what {} had", last.last))
        });
        vanished.collect()
    }

    /// Reports answers that found the key present although nothing could have written it since it
    /// was absent.
    fn check_unexplained_presence(&self) -> Vec<String> {
        let creations = PrefixMax::of(self.entries.iter().filter_map(|entry| match &entry.seen {
            Observed::Wrote(value, _)
            | Observed::Perhaps(value)
            | Observed::Stored(value, None | Some(Content::Nothing)) => {
                Some((entry.begun, self.written_by(value), ()))
            }
            _ => None,
        }));
        let absences = index_by_last_seen(self.absences.iter().copied());
        let present = self.entries.iter().filter(|entry| finds_something(&entry.seen));
        let appeared = present.filter(|entry| {
            let since = absences.max_before(entry.begun).map_or(Duration::ZERO, |(since, _)| since);
            creations.max_up_to(entry.ended).is_none_or(|(until, ())| until < since)
        });
        appeared.map(|entry| format!("{entry} finds a key that nobody has written")).collect()
    }
}

/// Returns the linearizability violations of a key that is only incremented. Its sums serve as
/// versions.
pub(super) fn check_counter(entries: &[Entry]) -> Vec<String> {
    let sum = |entry: &Entry| {
        let read = entry.seen.found_value().map(|text| text.parse().unwrap_or(i64::MAX));
        entry.seen.sum().or(read).or(finds_nothing(&entry.seen).then_some(0))
    };
    let sums = || entries.iter().filter_map(|entry| Some((sum(entry)?, entry)));
    let answered = PrefixMax::of(sums().map(|(sum, entry)| (entry.ended, sum, entry)));
    let mut additions: Vec<Duration> =
        entries.iter().filter(|entry| entry.seen.is_increment()).map(|entry| entry.begun).collect();
    additions.sort();
    let mut found = Vec::new();
    for (sum, entry) in sums() {
        if let Some((most, before)) = answered.max_before(entry.begun)
            && sum - i64::from(entry.seen.is_increment()) < most
        {
            found.push(format!("{entry} is stale: it began after {before} was answered"));
        }
        let begun = additions.partition_point(|begun| *begun <= entry.ended);
        if usize::try_from(sum).is_ok_and(|sum| sum > begun) {
            found.push(format!("{entry} is too much: only {begun} additions had begun"));
        }
    }
    found
}

#[cfg(test)]
mod tests;
