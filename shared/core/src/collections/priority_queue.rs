//! A priority queue for commands waiting to be sent to a store: renewals first, then acks and
//! releases, then new work.
//!
//! Leases keep running while commands wait, so under overload a single FIFO queue would let the
//! leases of live holders expire.

use std::collections::VecDeque;

/// After a lane has been overtaken by this many higher-priority commands, its first command goes
/// next. This keeps a steady stream of urgent commands from starving the others.
const OVERTAKES_MAX: usize = 64;

/// The priority of a command. Variants are ordered from most to least urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A command that extends a lease. Renewals go before acks, which can be large and numerous.
    Renewal,
    /// A command that ends a lease: an ack or a release.
    Release,
    /// A release that carries a large result. It has its own lane so that it does not delay small
    /// ones.
    LargeRelease,
    /// Any other command.
    Work,
}

impl Priority {
    /// All priorities, from most to least urgent.
    pub const ALL: [Self; 4] = [Self::Renewal, Self::Release, Self::LargeRelease, Self::Work];

    /// Returns the element for this priority from an array with one element per priority.
    pub const fn select<T>(self, all: &[T; 4]) -> &T {
        let [renewal, release, large_release, work] = all;
        match self {
            Self::Renewal => renewal,
            Self::Release => release,
            Self::LargeRelease => large_release,
            Self::Work => work,
        }
    }
}

/// The hash of a session or a key. Commands with the same `OrderKey` are never reordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderKey(u64);

impl OrderKey {
    /// The key for commands that have no ordering constraint.
    pub const NONE: Self = Self(0);

    /// Creates an ordering key by hashing `bytes`.
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(bytes.as_ref()) | 1)
    }
}

#[derive(Debug)]
struct Lane<T> {
    /// The ordering key of each item. Stored separately from the items for faster searching.
    keys: VecDeque<OrderKey>,
    items: VecDeque<T>,
    /// The number of higher-priority commands that were popped while this lane's first one waited.
    overtakes: usize,
}

impl<T> Default for Lane<T> {
    fn default() -> Self {
        Self { keys: VecDeque::new(), items: VecDeque::new(), overtakes: 0 }
    }
}

impl<T> Lane<T> {
    fn push(&mut self, key: OrderKey, item: T) {
        self.keys.push_back(key);
        self.items.push_back(item);
    }

    fn contains_key(&self, key: OrderKey) -> bool {
        key != OrderKey::NONE && self.keys.contains(&key)
    }

    /// Moves all items with `key` from the lower-priority lane `slower` to the end of this lane.
    fn promote_from(&mut self, key: OrderKey, slower: &mut Self) {
        if !slower.contains_key(key) {
            return;
        }
        let keys = std::mem::take(&mut slower.keys);
        let items = std::mem::take(&mut slower.items);
        for (its, item) in keys.into_iter().zip(items) {
            if its == key { self.push(its, item) } else { slower.push(its, item) }
        }
    }
}

/// Waiting commands, with one FIFO queue (a lane) per priority.
#[derive(Debug)]
pub struct Lanes<T>([Lane<T>; 4]);

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Lanes<T> {
    /// Adds a command. Earlier commands with the same key and a lower priority are promoted to its
    /// lane, so that it does not overtake them.
    pub fn push(&mut self, priority: Priority, key: OrderKey, item: T) {
        let mut lanes = self.lanes_at_or_below_priority(priority);
        if let Some(lane) = lanes.next() {
            lanes.for_each(|slower| lane.promote_from(key, slower));
            lane.push(key, item);
        }
    }

    fn lanes_at_or_below_priority(
        &mut self,
        priority: Priority,
    ) -> impl Iterator<Item = &mut Lane<T>> {
        self.0
            .iter_mut()
            .zip(Priority::ALL)
            .filter(move |(_, its)| *its >= priority)
            .map(|(lane, _)| lane)
    }

    /// Returns the lane to pop from next, ignoring lanes less urgent than `min_priority`.
    fn next_lane(&self, min_priority: Priority) -> Option<Priority> {
        let first = |priority: &Priority| priority.select(&self.0).keys.front().copied();
        let mut waiting =
            Priority::ALL.into_iter().filter(|it| *it <= min_priority && first(it).is_some());
        let is_due = |priority: &Priority| {
            let mut faster = Priority::ALL.into_iter().filter(|other| other < priority);
            priority.select(&self.0).overtakes >= OVERTAKES_MAX
                && first(priority)
                    .is_some_and(|key| !faster.any(|other| other.select(&self.0).contains_key(key)))
        };
        waiting.clone().find(is_due).or_else(|| waiting.next())
    }

    /// Returns the next command with at least `min_priority`, without removing it.
    pub fn front(&self, min_priority: Priority) -> Option<&T> {
        self.next_lane(min_priority)?.select(&self.0).items.front()
    }

    /// Removes and returns the next command with at least `min_priority`.
    pub fn pop(&mut self, min_priority: Priority) -> Option<T> {
        let mut lanes = self.lanes_at_or_below_priority(self.next_lane(min_priority)?);
        let lane = lanes.next()?;
        lanes.filter(|slower| !slower.items.is_empty()).for_each(|slower| slower.overtakes += 1);
        lane.overtakes = 0;
        lane.keys.pop_front().and(lane.items.pop_front())
    }

    /// Returns the number of commands in all lanes.
    pub fn len(&self) -> usize {
        self.0.iter().map(|lane| lane.items.len()).sum()
    }

    /// Returns the number of commands in the lane for `priority`.
    pub fn len_of(&self, priority: Priority) -> usize {
        priority.select(&self.0).items.len()
    }

    /// Returns whether all lanes are empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Priority::{Release, Renewal, Work};
    use super::*;

    fn pop_order(commands: &[(Priority, OrderKey)]) -> Vec<usize> {
        let mut lanes = Lanes::default();
        for (number, (priority, key)) in commands.iter().enumerate() {
            lanes.push(*priority, *key, number);
        }
        std::iter::from_fn(|| lanes.pop(Work)).collect()
    }

    #[test]
    fn renewals_go_first_and_new_work_last() {
        let commands = [Work, Release, Work, Renewal, Release].map(|it| (it, OrderKey::NONE));
        assert_eq!(pop_order(&commands), [3, 1, 4, 0, 2]);
    }

    #[test]
    fn urgent_command_promotes_only_earlier_commands_with_its_key() {
        let [a, b] = ["a", "b"].map(OrderKey::of);
        assert_eq!(pop_order(&[(Work, b), (Work, a), (Work, b), (Release, a)]), [1, 3, 0, 2]);
    }

    #[test]
    fn flood_of_urgent_commands_starves_only_work_with_the_same_key() {
        let flood =
            |key| [(Release, key); 200].into_iter().chain([(Work, key)]).collect::<Vec<_>>();
        let place = |key| pop_order(&flood(key)).iter().position(|number| *number == 200);
        assert_eq!(
            [OrderKey::NONE, OrderKey::of("a")].map(place),
            [Some(OVERTAKES_MAX), Some(200)]
        );
    }

    proptest! {
        #[test]
        fn commands_of_one_key_keep_their_order(drawn in prop::collection::vec((0..4_usize, 0..60_u8), 0..400)) {
            let command = |(at, key): &(usize, u8)| (Priority::ALL[*at], OrderKey::of([*key]));
            let order = pop_order(&drawn.iter().map(command).collect::<Vec<_>>());
            prop_assert_eq!(order.len(), drawn.len());
            for key in 0..60 {
                prop_assert!(order.iter().filter(|number| drawn[**number].1 == key).is_sorted());
            }
        }
    }
}
