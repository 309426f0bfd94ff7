//! Checks by values and real time alone, for histories in which some answers name no version.
//!
//! No value is written twice, so each is there for one unbroken stretch of time. That stretch had
//! begun when the first answer about the value came, and had not ended when the last request that saw
//! it began. Nothing else can be seen in between. That a key is absent is not unique: each such
//! answer needs something that can have removed the value before it.

use std::collections::BTreeMap;

use tokio::time::Duration;

use super::{Content, Entry, Observed, expiry};

/// The end of a request without an answer: it can take effect at any later time.
const NEVER: Duration = Duration::MAX;

/// One value of a key, or one absence, by the requests that saw or made it.
#[derive(Debug, Clone, Copy)]
struct State<'a> {
    value: Option<&'a str>,
    /// The one that was answered first.
    first: &'a Entry,
    /// The one that began last.
    last: &'a Entry,
}

impl<'a> State<'a> {
    const fn new(value: Option<&'a str>, entry: &'a Entry) -> Self {
        Self { value, first: entry, last: entry }
    }

    /// If the two are different states, this one is the earlier.
    fn precedes(&self, other: &Self) -> bool {
        self.first.ended < other.last.begun
    }
}

/// Answers which of the items before a time has the highest rank, without looking at each.
struct Highest<R, T>(Vec<(Duration, R, T)>);

impl<R: Ord + Copy, T: Copy> Highest<R, T> {
    fn of(items: impl Iterator<Item = (Duration, R, T)>) -> Self {
        let mut items: Vec<_> = items.collect();
        items.sort_by_key(|(time, ..)| *time);
        // Only one that beats all before it can be an answer.
        items.dedup_by(|(_, later, _), (_, earlier, _)| later <= earlier);
        Self(items)
    }

    fn before(&self, time: Duration) -> Option<(R, T)> {
        self.among_first(self.0.partition_point(|(at, ..)| *at < time))
    }

    fn up_to(&self, time: Duration) -> Option<(R, T)> {
        self.among_first(self.0.partition_point(|(at, ..)| *at <= time))
    }

    fn among_first(&self, count: usize) -> Option<(R, T)> {
        self.0.get(count.checked_sub(1)?).map(|(_, rank, item)| (*rank, *item))
    }
}

/// Of the states that had begun before a time, the one that was seen latest.
fn latest<'a>(states: impl Iterator<Item = State<'a>>) -> Highest<Duration, State<'a>> {
    Highest::of(states.map(|state| (state.first.ended, state.last.begun, state)))
}

fn finds_nothing(seen: &Observed) -> bool {
    use Content::Nothing;
    matches!(
        seen,
        Observed::Absent(_) | Observed::Found(Nothing) | Observed::Stored(_, Some(Nothing))
    )
}

fn deletes(seen: &Observed) -> bool {
    matches!(seen, Observed::Deleted(_) | Observed::Removed)
}

/// It says that the key was there, and not with which value.
fn finds_something(seen: &Observed) -> bool {
    use Content::Something;
    deletes(seen)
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

/// What is not linearizable of a key that is set and deleted.
pub(super) fn register(entries: &[Entry]) -> Vec<String> {
    let history = History::new(entries);
    [history.stale(), history.not_atomic(), history.vanished(), history.appeared()].concat()
}

impl<'a> History<'a> {
    fn new(entries: &'a [Entry]) -> Self {
        let mut values = BTreeMap::new();
        for entry in entries {
            for value in [entry.seen.found(), entry.seen.written()].into_iter().flatten() {
                let state = values.entry(value).or_insert(State::new(Some(value), entry));
                if entry.ended < state.first.ended {
                    state.first = entry;
                }
                if entry.begun > state.last.begun {
                    state.last = entry;
                }
            }
        }
        let absences = entries.iter().filter(|one| finds_nothing(&one.seen) || deletes(&one.seen));
        Self { entries, values, absences: absences.map(|one| State::new(None, one)).collect() }
    }

    fn states(&self) -> impl Iterator<Item = State<'a>> {
        self.values.values().chain(&self.absences).copied()
    }

    /// The time by which a value had been written.
    fn there_by(&self, value: &str) -> Duration {
        self.values.get(value).map_or(NEVER, |state| state.first.ended)
    }

    /// Of two states, each came before the other.
    fn stale(&self) -> Vec<String> {
        let states = latest(self.states());
        let stale = self.states().filter_map(|newer| {
            // Only those that were known earlier, so that it does not find itself.
            let (_, older) = states.before(newer.first.ended.min(newer.last.begun))?;
            newer.precedes(&older).then(|| {
                format!("{} is stale: after {} came {}", older.last, older.first, newer.first)
            })
        });
        stale.collect()
    }

    /// A write that tells which value it replaced is the very next change after that value.
    fn not_atomic(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut replaced = BTreeMap::new();
        for entry in self.entries {
            let state = |value: Option<&str>| self.values.get(value?);
            let (Some(old), Some(new)) = (state(entry.seen.found()), state(entry.seen.written()))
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

    /// A key is absent, and nothing can have removed its last value.
    fn vanished(&self) -> Vec<String> {
        let ends = expiry::earliest_ends(self.entries);
        let removals = Highest::of(self.entries.iter().filter_map(|entry| {
            let value = match &entry.seen {
                seen if deletes(seen) => return Some((entry.begun, entry.ended, ())),
                Observed::PerhapsDeleted => return Some((entry.begun, NEVER, ())),
                Observed::Perhaps(value) => value,
                seen => seen.written()?,
            };
            // Its expiry removes whatever it may have replaced.
            Some((*ends.get(value)?, self.there_by(value), ()))
        }));
        let values = latest(self.values.values().copied());
        let absent = self.entries.iter().filter(|entry| finds_nothing(&entry.seen));
        let vanished = absent.filter_map(|entry| {
            let (since, last) = values.before(entry.begun)?;
            let expired = ends.get(last.value?).is_some_and(|end| *end <= entry.ended);
            let removed = removals.up_to(entry.ended).is_some_and(|(until, ())| until >= since);
            (!expired && !removed).then(|| format!("{entry} misses what {} had", last.last))
        });
        vanished.collect()
    }

    /// A key is there, and nothing can have written it since it was absent.
    fn appeared(&self) -> Vec<String> {
        let creations = Highest::of(self.entries.iter().filter_map(|entry| match &entry.seen {
            Observed::Wrote(value, _)
            | Observed::Perhaps(value)
            | Observed::Stored(value, None | Some(Content::Nothing)) => {
                Some((entry.begun, self.there_by(value), ()))
            }
            _ => None,
        }));
        let absences = latest(self.absences.iter().copied());
        let present = self.entries.iter().filter(|entry| finds_something(&entry.seen));
        let appeared = present.filter(|entry| {
            let since = absences.before(entry.begun).map_or(Duration::ZERO, |(since, _)| since);
            creations.up_to(entry.ended).is_none_or(|(until, ())| until < since)
        });
        appeared.map(|entry| format!("{entry} finds a key that nobody has written")).collect()
    }
}

/// What is not linearizable of a key that is only counted up: its sums serve as versions.
pub(super) fn counter(entries: &[Entry]) -> Vec<String> {
    let sum = |entry: &Entry| {
        let read = entry.seen.found().map(|text| text.parse().unwrap_or(i64::MAX));
        entry.seen.sum().or(read).or(finds_nothing(&entry.seen).then_some(0))
    };
    let sums = || entries.iter().filter_map(|entry| Some((sum(entry)?, entry)));
    let answered = Highest::of(sums().map(|(sum, entry)| (entry.ended, sum, entry)));
    let mut additions: Vec<Duration> =
        entries.iter().filter(|entry| entry.seen.counts()).map(|entry| entry.begun).collect();
    additions.sort();
    let mut found = Vec::new();
    for (sum, entry) in sums() {
        if let Some((most, before)) = answered.before(entry.begun)
            && sum - i64::from(entry.seen.counts()) < most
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
