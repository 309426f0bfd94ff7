//! The keys that are not pinned, by database and in the order of their last change.

use crate::cache::eviction::{Run, old_key_count};
use crate::cache::exempt::{COUNT, Exempt, database_of};
use crate::cache::op::Key;
use crate::collections::rank_map::RankMap;

type Order = RankMap<(u64, Key), ()>;

/// A map for each database, so that an exempt one can be left out at no cost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Evictable([Order; COUNT]);

fn count(order: &Order) -> u64 {
    u64::try_from(order.len()).unwrap_or(u64::MAX)
}

fn from_rank(order: &Order, rank: u64) -> impl Iterator<Item = &(u64, Key)> {
    order.iter_from_rank(usize::try_from(rank).unwrap_or(usize::MAX)).map(|(entry, ())| entry)
}

impl Evictable {
    pub(super) fn insert(&mut self, key: &Key, version: u64) {
        if let Some(order) = self.0.get_mut(database_of(key)) {
            order.insert((version, key.clone()), ());
        }
    }

    pub(super) fn remove(&mut self, key: &Key, version: u64) {
        if let Some(order) = self.0.get_mut(database_of(key)) {
            order.remove(&(version, key.clone()));
        }
    }

    fn orders(&self, exempt: Exempt) -> impl Iterator<Item = &Order> {
        let all = self.0.iter().enumerate();
        all.filter(move |(db, order)| !exempt.contains(*db) && !order.is_empty()).map(|(_, it)| it)
    }

    /// Returns the number of keys outside the exempt databases.
    pub(in crate::cache) fn count(&self, exempt: Exempt) -> u64 {
        self.orders(exempt).map(count).sum()
    }

    /// Returns the keys of a run. Each database gives its share, from the same relative position.
    pub(super) fn run(
        &self,
        exempt: Exempt,
        (first, length): Run,
    ) -> impl Iterator<Item = &(u64, Key)> {
        let all = self.count(exempt).max(1);
        self.orders(exempt).flat_map(move |order| {
            let share = length.saturating_mul(count(order)).div_ceil(all);
            from_rank(order, first.saturating_mul(count(order)) / all)
                .take(usize::try_from(share).unwrap_or(usize::MAX))
        })
    }

    /// Returns the key at this rank in the order in which writes evict keys, with its version.
    ///
    /// Writes do not know how often keys are read. They start in the largest database, with the
    /// keys that have just ceased to be young, because the oldest ones have survived many samples.
    pub(in crate::cache) fn victim(&self, exempt: Exempt, mut rank: u64) -> Option<&(u64, Key)> {
        let mut orders: Vec<_> = self.orders(exempt).collect();
        orders.sort_by_key(|order| std::cmp::Reverse(order.len()));
        for order in orders {
            if rank < count(order) {
                let first = old_key_count(count(order)).saturating_sub(1);
                return from_rank(order, (first + rank) % count(order)).next();
            }
            rank -= count(order);
        }
        None
    }

    /// Returns the keys of all databases from a rank on, oldest first.
    pub(crate) fn merged_from(&self, rank: u64) -> impl Iterator<Item = &Key> {
        let orders: Vec<_> = self.orders(Exempt::NONE).collect();
        let before = |version: u64, order: &Order| {
            u64::try_from(order.count_while(|(at, _)| *at < version)).unwrap_or(u64::MAX)
        };
        let all_before = |version| orders.iter().map(|order| before(version, order)).sum::<u64>();
        // Find the highest version with at most `rank` keys before it, bit by bit.
        let raise = |version: u64, bit: u32| {
            Some(version | 1_u64 << bit).filter(|it| all_before(*it) <= rank).unwrap_or(version)
        };
        let version = (0..u64::BITS).rev().fold(0, raise);
        let skip = usize::try_from(rank - all_before(version)).unwrap_or(usize::MAX);
        let mut rests: Vec<_> = orders
            .iter()
            .map(|order| from_rank(order, before(version, order)).peekable())
            .collect();
        let merged = std::iter::from_fn(move || {
            let firsts = rests.iter_mut().filter_map(|rest| Some((*rest.peek()?, rest)));
            firsts.min_by_key(|(first, _)| *first)?.1.next()
        });
        merged.skip(skip).map(|(_, key)| key)
    }

    pub(crate) fn total(&self) -> u64 {
        self.count(Exempt::NONE)
    }
}
