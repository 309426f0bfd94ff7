//! Decides which of a node's blocked pops to wake.
//!
//! A waiter that is woken *claims* the elements that it will pop, until it leaves or sleeps again.
//! After every call, no waiter sleeps on a key that has more elements than are claimed. So a push
//! wakes only as many waiters as it can serve, and an element never waits for one that has left.
//!
//! This is not part of the replicated state. Waiters at different nodes compete for an element.

use std::collections::{BTreeMap, BTreeSet};

use super::collection::{Collection, Kind};
use super::machine::BackingMachine;
use super::op::Key;
use super::uses::hash_of;

/// The most elements that one waiter claims, so that the sum of all claims cannot overflow.
const CLAIM_MAX: usize = 1 << 24;

/// Identifies a waiter. An older waiter has a lower id.
pub type WaiterId = u64;

/// What a blocked pop waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    /// The keys, of which one must have elements.
    pub keys: Vec<Key>,
    /// The type that the key must have.
    pub kind: Kind,
    /// The most elements that the pop takes.
    pub count: usize,
}

/// The keys that waiters look at.
pub trait Lengths {
    /// Returns the number of elements of a key, or 0 if it is missing or has another type.
    fn length(&self, key: &Key, kind: Kind) -> usize;
}

impl Lengths for BackingMachine {
    fn length(&self, key: &Key, kind: Kind) -> usize {
        let record = self.visible_record(self.now_ms, key).filter(|_| self.is_open());
        let collection = record.and_then(|record| record.collection.as_deref());
        collection.filter(|it| it.kind() == kind).map_or(0, Collection::len)
    }
}

/// Names a queue. The key's hash comes first, because an entry reports only the hashes of its keys.
type QueueId = (u64, Option<(Key, Kind)>);

#[derive(Debug, Default)]
struct Queue {
    sleeping: BTreeSet<WaiterId>,
    /// The number of elements that woken waiters have claimed.
    claimed: usize,
}

#[derive(Debug)]
struct Waiter {
    queues: Vec<QueueId>,
    count: usize,
    /// The queue for which the waiter was woken.
    claim: Option<QueueId>,
}

/// The blocked pops of one node. Each method returns the waiters that it has woken.
#[derive(Debug, Default)]
pub struct Waiters {
    last_id: WaiterId,
    by_id: BTreeMap<WaiterId, Waiter>,
    queues: BTreeMap<QueueId, Queue>,
}

impl Waiters {
    /// Returns the number of waiters, including those that are awake.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Adds a waiter behind all others. It is awake until [`Self::sleep`] is called.
    pub fn add(&mut self, demand: &Demand) -> WaiterId {
        let queue = |key: &Key| (hash_of(0, key.as_str()), Some((key.clone(), demand.kind)));
        let queues = demand.keys.iter().map(queue).collect();
        self.last_id += 1;
        let waiter = Waiter { queues, count: demand.count.min(CLAIM_MAX), claim: None };
        self.by_id.insert(self.last_id, waiter);
        self.last_id
    }

    /// Puts a waiter to sleep in its original place. It is woken at once if a key has elements.
    pub fn sleep(&mut self, id: WaiterId, lengths: &impl Lengths) -> Vec<WaiterId> {
        self.dequeue(id);
        let queues = self.by_id.get(&id).map_or_default(|waiter| waiter.queues.clone());
        for queue in &queues {
            self.queues.entry(queue.clone()).or_default().sleeping.insert(id);
        }
        self.serve(&queues, lengths)
    }

    /// Removes a waiter, and passes its claim on.
    pub fn remove(&mut self, id: WaiterId, lengths: &impl Lengths) -> Vec<WaiterId> {
        let claim = self.dequeue(id);
        self.by_id.remove(&id);
        self.serve(claim.as_slice(), lengths)
    }

    /// Looks at the keys that the last entry of `machine` has changed.
    pub fn wake_after_entry(&mut self, machine: &BackingMachine) -> Vec<WaiterId> {
        if self.queues.is_empty() {
            return Vec::new();
        }
        if machine.touched().is_all {
            return self.wake_for_all_keys(machine);
        }
        let with_hash = |&hash: &u64| {
            let queues = self.queues.range((hash, None)..).map(|(queue, _)| queue);
            queues.take_while(move |queue| queue.0 == hash).cloned()
        };
        let queues: Vec<_> = machine.touched().hashes().iter().flat_map(with_hash).collect();
        self.serve(&queues, machine)
    }

    /// Looks at all keys, as is necessary after a snapshot or a backup has replaced the state.
    pub fn wake_for_all_keys(&mut self, lengths: &impl Lengths) -> Vec<WaiterId> {
        let queues: Vec<_> = self.queues.keys().cloned().collect();
        self.serve(&queues, lengths)
    }

    /// Wakes waiters until all elements of these queues are claimed. Returns them oldest first.
    fn serve(&mut self, queues: &[QueueId], lengths: &impl Lengths) -> Vec<WaiterId> {
        let mut woken = Vec::new();
        for name in queues {
            let length = name.1.as_ref().map_or(0, |(key, kind)| lengths.length(key, *kind));
            while let Some(queue) = self.queues.get(name).filter(|queue| queue.claimed < length)
                && let Some(&id) = queue.sleeping.first()
            {
                self.dequeue(id);
                let Some(waiter) = self.by_id.get_mut(&id) else { break };
                waiter.claim = Some(name.clone());
                self.queues.entry(name.clone()).or_default().claimed += waiter.count;
                woken.push(id);
            }
        }
        woken.sort_unstable();
        woken
    }

    /// Takes a waiter out of its queues, and returns the claim that it has given up.
    fn dequeue(&mut self, id: WaiterId) -> Option<QueueId> {
        let waiter = self.by_id.get_mut(&id)?;
        let claim = waiter.claim.take();
        if let Some(queue) = claim.as_ref().and_then(|name| self.queues.get_mut(name)) {
            queue.claimed -= waiter.count;
        }
        for name in &waiter.queues {
            let Some(queue) = self.queues.get_mut(name) else { continue };
            queue.sleeping.remove(&id);
            if queue.sleeping.is_empty() && queue.claimed == 0 {
                self.queues.remove(name);
            }
        }
        claim
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names and lengths of lists.
    impl<const N: usize> Lengths for [(&str, usize); N] {
        fn length(&self, key: &Key, kind: Kind) -> usize {
            let found = self.iter().find(|(name, _)| *name == key.as_str() && kind == Kind::List);
            found.map_or(0, |(_, length)| *length)
        }
    }

    fn block(waiters: &mut Waiters, names: &[&str], kind: Kind, count: usize) -> WaiterId {
        let keys = names.iter().map(|name| Key::parse("key", name).unwrap()).collect();
        let id = waiters.add(&Demand { keys, kind, count });
        assert!(waiters.sleep(id, &[]).is_empty());
        id
    }

    #[test]
    fn the_oldest_waiters_are_woken_one_for_each_element() {
        let mut waiters = Waiters::default();
        block(&mut waiters, &["a"], Kind::SortedSet, 1);
        let ids = [1, 1, 3, 1].map(|count| block(&mut waiters, &["a"], Kind::List, count));
        assert_eq!(waiters.wake_for_all_keys(&[("a", 2)]), ids[..2]);
        assert!(waiters.wake_for_all_keys(&[("a", 2)]).is_empty());
        assert_eq!(waiters.wake_for_all_keys(&[("a", 5)]), [ids[2]]);
    }

    #[test]
    fn a_loser_keeps_its_place_and_a_waiter_that_leaves_passes_its_claim_on() {
        let mut waiters = Waiters::default();
        let [first, second] = [(); 2].map(|()| block(&mut waiters, &["a"], Kind::List, 1));
        assert_eq!(waiters.wake_for_all_keys(&[("a", 1)]), [first]);
        assert!(waiters.sleep(first, &[]).is_empty());
        assert_eq!(waiters.wake_for_all_keys(&[("a", 1)]), [first]);
        assert_eq!(waiters.remove(first, &[("a", 1)]), [second]);
        assert!(waiters.remove(second, &[]).is_empty());
        assert!(waiters.queues.is_empty() && waiters.count() == 0);
    }

    #[test]
    fn a_waiter_on_several_keys_claims_one_element() {
        let mut waiters = Waiters::default();
        let ids = [(); 3].map(|()| block(&mut waiters, &["a", "b", "a"], Kind::List, 1));
        assert_eq!(waiters.wake_for_all_keys(&[("a", 1), ("b", 1)]), ids[..2]);
        for id in ids {
            waiters.remove(id, &[]);
        }
        assert!(waiters.queues.is_empty());
    }
}
