//! A limited number of slots for connections that may stay silent. If all are taken, the oldest
//! connection is closed.
//!
//! The server uses them for pending handshakes, and the metrics endpoint for its HTTP connections.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long a connection cannot be evicted by others from the same address. Many clients may share
/// an address, so this is long enough for all their handshakes.
const OWN_GRACE: Duration = Duration::from_secs(1);

/// A set of slots.
#[derive(Debug)]
pub(crate) struct HandshakeSlots {
    limit: usize,
    per_address: usize,
    grace: Duration,
    inside: Mutex<SlotsState>,
    freed: tokio::sync::Notify,
}

#[derive(Debug, Default)]
struct SlotsState {
    next: u64,
    /// The occupied slots, oldest first.
    slots: VecDeque<PendingHandshake>,
    by_address: HashMap<IpAddr, usize>,
}

/// A connection that occupies a slot.
#[derive(Debug)]
struct PendingHandshake {
    number: u64,
    since: Instant,
    address: IpAddr,
    leave: CancellationToken,
}

impl SlotsState {
    /// Closes the connection at this index, if its grace period is over.
    fn evict(&mut self, at: usize, grace: Duration) -> bool {
        let over = self.slots.get(at).is_some_and(|one| one.since.elapsed() >= grace);
        let Some(one) = over.then(|| self.slots.remove(at)).flatten() else { return false };
        self.release_address(one.address);
        one.leave.cancel();
        true
    }

    /// Returns the index of the connection to evict: the oldest one from an address that holds more
    /// than half of the slots, or else the oldest of all. So one address cannot displace the
    /// others.
    fn eviction_candidate(&self) -> usize {
        let most = self.by_address.iter().find(|(_, count)| **count > self.slots.len() / 2);
        let oldest = |(address, _)| self.slots.iter().position(|one| &one.address == address);
        most.and_then(oldest).unwrap_or(0)
    }

    fn release_address(&mut self, address: IpAddr) {
        if let Some(from_there) = self.by_address.get_mut(&address) {
            *from_there -= 1;
            if *from_there == 0 {
                self.by_address.remove(&address);
            }
        }
    }
}

/// A slot, which is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    handshake_slots: Arc<HandshakeSlots>,
    number: u64,
    leave: CancellationToken,
}

/// The address has too many silent connections.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooMany;

impl HandshakeSlots {
    pub(crate) fn new(limit: usize, per_address: usize, grace: Duration) -> Arc<Self> {
        let inside = Mutex::default();
        let freed = tokio::sync::Notify::new();
        Arc::new(Self { limit, per_address, grace, inside, freed })
    }

    /// Waits for a free slot. If a connection has been silent for longer than its grace period,
    /// closes it to free one.
    ///
    /// Returns whether a connection was closed.
    pub(crate) async fn wait_for_free_slot(&self) -> bool {
        self.wait_for_free_slot_with_extra(|| 0).await
    }

    /// Like `wait_for_free_slot`, but raises the limit by the current result of `borrowed`.
    pub(crate) async fn wait_for_free_slot_with_extra(&self, borrowed: impl Fn() -> usize) -> bool {
        loop {
            let freed = self.freed.notified();
            let wait = {
                let mut inside = self.inside.lock();
                if inside.slots.len() < self.limit + borrowed() {
                    return false;
                }
                let at = inside.eviction_candidate();
                if inside.evict(at, self.grace) {
                    return true;
                }
                let Some(first) = inside.slots.get(at) else { return false };
                self.grace.saturating_sub(first.since.elapsed())
            };
            tokio::select! {
                () = freed => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Returns whether `address` may open another connection.
    ///
    /// If the address has its maximum number of slots, its oldest connection is closed once its
    /// grace period is over, because many clients may share the address while only one of them is
    /// silent.
    pub(crate) fn admit_or_evict_for_address(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let mut inside = self.inside.lock();
        let from_there = inside.by_address.get(&address).copied().unwrap_or(0);
        if from_there < self.per_address {
            return true;
        }
        let oldest = inside.slots.iter().position(|one| one.address == address);
        oldest.is_some_and(|at| inside.evict(at, self.grace.max(OWN_GRACE)))
    }

    pub(crate) fn acquire_slot(self: &Arc<Self>, address: IpAddr) -> Result<Slot, TooMany> {
        // A listener on `::` sees IPv4 clients as ::ffff:127.0.0.1.
        let address = address.to_canonical();
        let mut inside = self.inside.lock();
        if !address.is_loopback() {
            let from_there = inside.by_address.entry(address).or_default();
            if *from_there >= self.per_address {
                return Err(TooMany);
            }
            *from_there += 1;
        }
        let number = inside.next;
        let leave = CancellationToken::new();
        inside.next += 1;
        let since = Instant::now();
        inside.slots.push_back(PendingHandshake { number, since, address, leave: leave.clone() });
        drop(inside);
        Ok(Slot { handshake_slots: Arc::clone(self), number, leave })
    }
}

impl Slot {
    /// Waits until this connection is evicted.
    pub(crate) async fn wait_for_eviction(&self) {
        self.leave.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut inside = self.handshake_slots.inside.lock();
        // The slots are sorted by number, because they are added in that order.
        if let Ok(at) = inside.slots.binary_search_by_key(&self.number, |one| one.number)
            && let Some(one) = inside.slots.remove(at)
        {
            inside.release_address(one.address);
        }
        drop(inside);
        self.handshake_slots.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    #[tokio::test]
    async fn oldest_connection_is_evicted_after_its_grace_period() {
        let handshake_slots = HandshakeSlots::new(2, 1, Duration::from_millis(50));
        let first = handshake_slots.acquire_slot(HERE).unwrap();
        let second = handshake_slots.acquire_slot(HERE).unwrap();
        let began = Instant::now();
        assert!(handshake_slots.wait_for_free_slot().await, "someone had to leave");
        assert!(began.elapsed() >= Duration::from_millis(50), "not before its grace was over");
        first.wait_for_eviction().await;
        assert!(!second.leave.is_cancelled());
        drop(first);
        assert!(!handshake_slots.wait_for_free_slot().await, "there is place now");
    }

    #[tokio::test]
    async fn released_slot_is_reused_without_eviction() {
        let handshake_slots = HandshakeSlots::new(1, 1, Duration::from_secs(3_600));
        let only = handshake_slots.acquire_slot(HERE).unwrap();
        let (evicted, ()) = tokio::join!(handshake_slots.wait_for_free_slot(), async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(only);
        });
        assert!(!evicted);
    }

    #[tokio::test(start_paused = true)]
    async fn address_at_its_limit_evicts_its_own_oldest_connection() {
        let handshake_slots = HandshakeSlots::new(10, 2, Duration::ZERO);
        let [first, second] = [THERE; 2].map(|from| handshake_slots.acquire_slot(from).unwrap());
        assert!(!handshake_slots.admit_or_evict_for_address(THERE), "both have just come");
        tokio::time::advance(OWN_GRACE).await;
        assert!(handshake_slots.admit_or_evict_for_address(THERE));
        first.wait_for_eviction().await;
        assert!(!second.leave.is_cancelled());
        let third = handshake_slots.acquire_slot(THERE).unwrap();
        drop((first, second, third));
        let inside = handshake_slots.inside.lock();
        assert!(inside.slots.is_empty() && inside.by_address.is_empty());
    }

    #[tokio::test]
    async fn eviction_prefers_the_address_that_holds_most_slots() {
        let handshake_slots = HandshakeSlots::new(3, 3, Duration::ZERO);
        let [oldest, second, third] =
            [HERE, THERE, THERE].map(|from| handshake_slots.acquire_slot(from).unwrap());
        assert!(handshake_slots.wait_for_free_slot().await);
        let gone = [oldest, second, third].map(|slot| slot.leave.is_cancelled());
        assert_eq!(gone, [false, true, false]);
    }

    #[test]
    fn per_address_limit_applies_except_to_loopback() {
        let handshake_slots = HandshakeSlots::new(10, 1, Duration::from_secs(60));
        let there = handshake_slots.acquire_slot(THERE).unwrap();
        assert!(
            !handshake_slots.admit_or_evict_for_address(THERE)
                && handshake_slots.admit_or_evict_for_address(HERE)
        );
        assert_eq!(handshake_slots.acquire_slot(THERE).unwrap_err(), TooMany);
        drop(there);
        assert!(handshake_slots.admit_or_evict_for_address(THERE));
        assert!(handshake_slots.acquire_slot(THERE).is_ok());
        let here_too = IpAddr::V6(std::net::Ipv4Addr::LOCALHOST.to_ipv6_mapped());
        let many: Vec<_> = [HERE, HERE, here_too, here_too]
            .map(|from| handshake_slots.acquire_slot(from).unwrap())
            .into();
        drop(many);
        let inside = handshake_slots.inside.lock();
        assert!(inside.slots.is_empty() && inside.by_address.is_empty());
    }
}
