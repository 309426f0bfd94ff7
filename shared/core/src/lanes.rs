//! The order in which waiting commands go to a store: renewals, then acks and releases, then new work.
//!
//! Leases run while commands wait, so under overload a single queue would end those of live holders.

use std::collections::VecDeque;

/// How urgent a command is; the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// It extends a lease. Acks can be large and many, so these do not wait for them.
    Renewal,
    /// It ends a lease: an ack or a release.
    Release,
    /// Anything else.
    Work,
}

impl Priority {
    /// Its place in an array that has something for each priority.
    pub const fn of<T>(self, all: &[T; 3]) -> &T {
        let [renewal, release, work] = all;
        match self {
            Self::Renewal => renewal,
            Self::Release => release,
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
}

impl<T> Default for Lane<T> {
    fn default() -> Self {
        Self { keys: VecDeque::new(), items: VecDeque::new() }
    }
}

impl<T> Lane<T> {
    fn push(&mut self, key: OrderKey, item: T) {
        self.keys.push_back(key);
        self.items.push_back(item);
    }

    /// Takes over the items with that key from a slower lane.
    fn pull(&mut self, key: OrderKey, slower: &mut Self) {
        if key == OrderKey::NONE || !slower.keys.contains(&key) {
            return;
        }
        let Self { keys, items } = std::mem::take(slower);
        for (its, item) in keys.into_iter().zip(items) {
            if its == key { self.push(its, item) } else { slower.push(its, item) }
        }
    }
}

/// Commands that wait, in one queue for each priority.
#[derive(Debug)]
pub struct Lanes<T>([Lane<T>; 3]);

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Lanes<T> {
    /// Adds a command. It takes the earlier ones with its key along, so it overtakes none of them.
    pub fn push(&mut self, priority: Priority, key: OrderKey, item: T) {
        let [renewals, releases, work] = &mut self.0;
        let lane = match priority {
            Priority::Renewal => {
                renewals.pull(key, releases);
                renewals.pull(key, work);
                renewals
            }
            Priority::Release => {
                releases.pull(key, work);
                releases
            }
            Priority::Work => work,
        };
        lane.push(key, item);
    }

    /// The command whose turn it is, with the priority that it has now.
    pub fn front(&self) -> Option<(Priority, &T)> {
        let all = [Priority::Renewal, Priority::Release, Priority::Work];
        all.into_iter().find_map(|priority| Some((priority, priority.of(&self.0).items.front()?)))
    }

    /// Takes that command.
    pub fn pop(&mut self) -> Option<T> {
        self.0.iter_mut().find_map(|lane| lane.keys.pop_front().and(lane.items.pop_front()))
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
        std::iter::from_fn(|| lanes.pop()).collect()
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

    proptest! {
        #[test]
        fn commands_of_one_key_keep_their_order(drawn in prop::collection::vec((0..3_usize, 0..4_u8), 0..40)) {
            let command = |(at, key): &(usize, u8)| ([Renewal, Release, Work][*at], OrderKey::of([*key]));
            let order = order(&drawn.iter().map(command).collect::<Vec<_>>());
            prop_assert_eq!(order.len(), drawn.len());
            for key in 0..4 {
                prop_assert!(order.iter().filter(|number| drawn[**number].1 == key).is_sorted());
            }
        }
    }
}
