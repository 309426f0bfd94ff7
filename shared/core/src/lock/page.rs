//! Size limits for replies, because names can be long and numerous.

use super::{CycleStep, Delay, Event, EventKind, Holder, LockView, SessionView, Waiter};
use crate::protocol::name::Name;

/// Approximate maximum size of a page: well below the largest frame for clients.
pub const PAGE_BYTES: usize = 512 * 1024;
/// Maximum size of the numbers, modes and lengths of one item.
const FIXED: usize = 64;

/// Estimates the size of an item in a reply, erring on the large side.
pub trait Weight {
    /// Returns the estimated size in bytes.
    fn weight(&self) -> usize;
}

/// The remaining space of a page.
#[derive(Debug)]
pub struct PageBudget {
    bytes: usize,
    begun: bool,
}

impl PageBudget {
    /// Creates the budget of an empty page of this size.
    pub const fn new(bytes: usize) -> Self {
        Self { bytes, begun: false }
    }

    /// Reserves space for another item; `false`: there is not enough. The first item always fits,
    /// so that every page makes progress.
    pub fn try_reserve(&mut self, item: &impl Weight) -> bool {
        let weight = item.weight();
        let fits = weight <= self.bytes || !self.begun;
        self.bytes = self.bytes.saturating_sub(weight);
        self.begun = true;
        fits
    }
}

/// Returns the leading items that fit into a page of `bytes`.
pub(super) fn take_fitting<T: Weight>(items: impl Iterator<Item = T>, bytes: usize) -> Vec<T> {
    let mut budget = PageBudget::new(bytes);
    items.take_while(|item| budget.try_reserve(item)).collect()
}

impl Weight for Name {
    fn weight(&self) -> usize {
        self.as_str().len() + 2
    }
}

impl<T: Weight> Weight for Vec<T> {
    fn weight(&self) -> usize {
        self.iter().map(Weight::weight).sum()
    }
}

impl Weight for Holder {
    fn weight(&self) -> usize {
        FIXED + self.owner.weight()
    }
}

impl Weight for Waiter {
    fn weight(&self) -> usize {
        FIXED + self.owner.weight() + self.group.weight()
    }
}

impl Weight for CycleStep {
    fn weight(&self) -> usize {
        FIXED + self.waiter.weight() + self.lock.weight() + self.holder.weight()
    }
}

impl Weight for Delay {
    fn weight(&self) -> usize {
        FIXED + self.reason.len()
    }
}

impl Weight for LockView {
    fn weight(&self) -> usize {
        let delay = self.delay.as_ref().map_or(0, Weight::weight);
        FIXED + self.name.weight() + self.holders.weight() + self.waiters.weight() + delay
    }
}

impl Weight for SessionView {
    fn weight(&self) -> usize {
        FIXED + self.owner.weight() + self.meta.len()
    }
}

impl Weight for Event {
    fn weight(&self) -> usize {
        FIXED
            + match &self.kind {
                EventKind::Granted { grant, owner, .. } => grant.lock.weight() + owner.weight(),
                EventKind::Released { lock, owner, why, .. } => {
                    lock.weight() + owner.weight() + why.len()
                }
                EventKind::Revoke { lock, by, .. } => lock.weight() + by.weight(),
                EventKind::SessionExpired { owner, .. } => owner.weight(),
                EventKind::Deadlock(cycle) => cycle.weight(),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_stops_at_its_size_limit_but_always_has_one_item() {
        let name = |length: usize| Name::parse("name", &"x".repeat(length)).unwrap();
        let of =
            |lengths: &[usize], bytes| take_fitting(lengths.iter().map(|n| name(*n)), bytes).len();
        assert_eq!(of(&[8, 8, 8], 30), 3);
        assert_eq!(of(&[8, 8, 8], 29), 2);
        assert_eq!(of(&[8, 200, 8], 100), 1, "nothing passes one that does not fit");
        assert_eq!(of(&[200, 8], 100), 1);
        assert_eq!(of(&[], 0), 0);
    }
}
