//! The order in which waiting commands go to a store: renewals, then acks and releases, then new work.
//!
//! Leases run while commands wait, so under overload a single queue would end those of live holders.

use std::collections::VecDeque;

/// After so many more urgent commands, one of a lane goes first: callers that never stop must not starve the others.
const PASSED_MAX: usize = 64;

/// How urgent a command is; the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// It extends a lease. Acks can be large and many, so these do not wait for them.
    Renewal,
    /// It ends a lease: an ack or a release.
    Release,
    /// The same with a large result, which small ones do not wait for.
    LargeRelease,
    /// Anything else.
    Work,
}

impl Priority {
    /// All of them, in order.
    pub const ALL: [Self; 4] = [Self::Renewal, Self::Release, Self::LargeRelease, Self::Work];

    /// Its place in an array that has something for each priority.
    pub const fn of<T>(self, all: &[T; 4]) -> &T {
        let [renewal, release, large_release, work] = all;
        match self {
            Self::Renewal => renewal,
            Self::Release => release,
            Self::LargeRelease => large_release,
            Self::Work => work,
        }
    }
}

/// The hash of a session or a key. Commands that have the same one keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderKey(u64);

impl OrderKey {
    /// For a command that has nothing to do with any other.
    pub const NONE: Self = Self(0);

    /// The hash of these bytes.
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(bytes.as_ref()) | 1)
    }
}

#[derive(Debug)]
struct Lane<T> {
    /// Apart from the items, so that they are searched quickly.
    keys: VecDeque<OrderKey>,
    items: VecDeque<T>,
    /// More urgent commands that have gone while its first one waited.
    passed: usize,
}

impl<T> Default for Lane<T> {
    fn default() -> Self {
        Self { keys: VecDeque::new(), items: VecDeque::new(), passed: 0 }
    }
}

impl<T> Lane<T> {
    fn push(&mut self, key: OrderKey, item: T) {
        self.keys.push_back(key);
        self.items.push_back(item);
    }

    fn has(&self, key: OrderKey) -> bool {
        key != OrderKey::NONE && self.keys.contains(&key)
    }

    /// Takes over the items with that key from a slower lane.
    fn pull(&mut self, key: OrderKey, slower: &mut Self) {
        if !slower.has(key) {
            return;
        }
        let (keys, items) = (std::mem::take(&mut slower.keys), std::mem::take(&mut slower.items));
        for (its, item) in keys.into_iter().zip(items) {
            if its == key { self.push(its, item) } else { slower.push(its, item) }
        }
    }
}

/// Commands that wait, in one queue for each priority.
#[derive(Debug)]
pub struct Lanes<T>([Lane<T>; 4]);

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Lanes<T> {
    /// Adds a command. It takes the earlier ones with its key along, so it overtakes none of them.
    pub fn push(&mut self, priority: Priority, key: OrderKey, item: T) {
        let mut lanes = self.starting_at(priority);
        if let Some(lane) = lanes.next() {
            lanes.for_each(|slower| lane.pull(key, slower));
            lane.push(key, item);
        }
    }

    fn starting_at(&mut self, priority: Priority) -> impl Iterator<Item = &mut Lane<T>> {
        self.0
            .iter_mut()
            .zip(Priority::ALL)
            .filter(move |(_, its)| *its >= priority)
            .map(|(lane, _)| lane)
    }

    /// The lane whose turn it is.
    fn turn(&self, least: Priority) -> Option<Priority> {
        let first = |priority: &Priority| priority.of(&self.0).keys.front().copied();
        let mut waiting =
            Priority::ALL.into_iter().filter(|it| *it <= least && first(it).is_some());
        let is_due = |priority: &Priority| {
            let mut faster = Priority::ALL.into_iter().filter(|other| other < priority);
            priority.of(&self.0).passed >= PASSED_MAX
                && first(priority)
                    .is_some_and(|key| !faster.any(|other| other.of(&self.0).has(key)))
        };
        waiting.clone().find(is_due).or_else(|| waiting.next())
    }

    /// The command whose turn it is, among those that are no less urgent than `least`.
    pub fn front(&self, least: Priority) -> Option<&T> {
        self.turn(least)?.of(&self.0).items.front()
    }

    /// Takes that command.
    pub fn pop(&mut self, least: Priority) -> Option<T> {
        let mut lanes = self.starting_at(self.turn(least)?);
        let lane = lanes.next()?;
        lanes.filter(|slower| !slower.items.is_empty()).for_each(|slower| slower.passed += 1);
        lane.passed = 0;
        lane.keys.pop_front().and(lane.items.pop_front())
    }

    /// Number of all commands.
    pub fn len(&self) -> usize {
        self.0.iter().map(|lane| lane.items.len()).sum()
    }

    /// Number of the commands of one priority.
    pub fn len_of(&self, priority: Priority) -> usize {
        priority.of(&self.0).items.len()
    }

    /// Whether no command waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Priority::{Release, Renewal, Work};
    use super::*;

    fn order(commands: &[(Priority, OrderKey)]) -> Vec<usize> {
        let mut lanes = Lanes::default();
        for (number, (priority, key)) in commands.iter().enumerate() {
            lanes.push(*priority, *key, number);
        }
        std::iter::from_fn(|| lanes.pop(Work)).collect()
    }

    #[test]
    fn renewals_go_first_and_new_work_last() {
        let commands = [Work, Release, Work, Renewal, Release].map(|it| (it, OrderKey::NONE));
        assert_eq!(order(&commands), [3, 1, 4, 0, 2]);
    }

    #[test]
    fn an_urgent_command_takes_only_those_of_its_key_along() {
        let [a, b] = ["a", "b"].map(OrderKey::of);
        assert_eq!(order(&[(Work, b), (Work, a), (Work, b), (Release, a)]), [1, 3, 0, 2]);
    }

    #[test]
    fn a_flood_of_urgent_commands_starves_no_work_but_that_of_its_own_keys() {
        let flood =
            |key| [(Release, key); 200].into_iter().chain([(Work, key)]).collect::<Vec<_>>();
        let place = |key| order(&flood(key)).iter().position(|number| *number == 200);
        assert_eq!([OrderKey::NONE, OrderKey::of("a")].map(place), [Some(PASSED_MAX), Some(200)]);
    }

    proptest! {
        #[test]
        fn commands_of_one_key_keep_their_order(drawn in prop::collection::vec((0..4_usize, 0..60_u8), 0..400)) {
            let command = |(at, key): &(usize, u8)| (Priority::ALL[*at], OrderKey::of([*key]));
            let order = order(&drawn.iter().map(command).collect::<Vec<_>>());
            prop_assert_eq!(order.len(), drawn.len());
            for key in 0..60 {
                prop_assert!(order.iter().filter(|number| drawn[**number].1 == key).is_sorted());
            }
        }
    }
}
