//! Accounting for the memory that the connections of a node share.
//!
//! - **B1** All connections together reserve at most [`Sizes::shared`], except as B2 and B3 allow.
//! - **B2** One connection at a time may overdraw the budget, up to [`Sizes::largest`]. Its memory
//!   then no longer counts toward the shared limit. Otherwise several connections that each hold
//!   part of what they need would deadlock.
//! - **B3** A connection that holds almost no memory can always reserve one ordinary message. So
//!   clients that do not read their replies can slow other clients down, but cannot block them.

/// A connection that holds fewer bytes than this can always reserve one ordinary message.
const SMALL_RESERVATION: usize = 64 * 1024;
/// Maximum size of an ordinary message, in bytes.
pub const MESSAGE: usize = 1024 * 1024;

/// The limits of a budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The memory that all connections share.
    pub shared: usize,
    /// The maximum that a single connection can reserve while it exceeds the shared limit.
    pub largest: usize,
}

/// A connection, and the bytes that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// The id of the connection.
    pub id: u64,
    /// The number of bytes that the connection has reserved.
    pub holds: usize,
}

/// Tracks how much of a memory budget is reserved.
#[derive(Debug)]
pub struct Ledger {
    sizes: Sizes,
    reserved: usize,
    /// The one connection that is currently allowed to exceed the shared limit (rule B2).
    overdrawn_by: Option<Holder>,
}

impl Ledger {
    /// Creates a ledger with no memory reserved.
    pub const fn new(sizes: Sizes) -> Self {
        Self { sizes, reserved: 0, overdrawn_by: None }
    }

    /// Reserves `more` bytes for a connection. Returns false if the budget does not allow it.
    pub fn try_reserve(&mut self, by: Holder, more: usize) -> bool {
        let is_first = by.holds < SMALL_RESERVATION && more <= MESSAGE;
        let grown = Holder { holds: by.holds + more, ..by };
        let other = self.overdrawn_by.filter(|other| other.id != by.id);
        let is_shared =
            self.reserved - other.map_or(0, |other| other.holds) + more <= self.sizes.shared;
        if other.is_none() && (self.overdrawn_by.is_some() || !(is_shared || is_first)) {
            if grown.holds > self.sizes.largest {
                return false;
            }
            self.overdrawn_by = Some(grown);
        } else if !is_shared && !is_first {
            return false;
        }
        self.reserved += more;
        true
    }

    /// Releases `less` bytes of a connection's reservation.
    pub fn release(&mut self, by: Holder, less: usize) {
        self.reserved -= less;
        if let Some(overdrawn) = self.overdrawn_by.as_mut().filter(|other| other.id == by.id) {
            overdrawn.holds -= less;
        }
        self.overdrawn_by.take_if(|other| other.holds == 0 || self.reserved <= self.sizes.shared);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZES: Sizes = Sizes { shared: 8 * MESSAGE, largest: 12 * MESSAGE };

    proptest! {
        /// Each connection reserves its parts one by one, and releases them all after the last one.
        #[test]
        fn all_connections_finish_without_deadlock_within_the_limits(
            mut wants in prop::collection::vec(prop::collection::vec(1..=2 * MESSAGE, 1..=6), 1..12),
        ) {
            let mut ledger = Ledger::new(SIZES);
            let mut holds = vec![0; wants.len()];
            let most = SIZES.shared + SIZES.largest + wants.len() * (SMALL_RESERVATION + MESSAGE);
            while wants.iter().any(|parts| !parts.is_empty()) {
                let mut has_moved = false;
                for ((parts, holds), id) in wants.iter_mut().zip(&mut holds).zip(0..) {
                    let by = Holder { id, holds: *holds };
                    let Some(part) = parts.pop_if(|part| ledger.try_reserve(by, *part)) else { continue };
                    (has_moved, *holds) = (true, *holds + part);
                    prop_assert!(ledger.reserved <= most);
                    if parts.is_empty() {
                        ledger.release(Holder { id, holds: *holds }, *holds);
                    }
                }
                prop_assert!(has_moved, "they wait for each other: {ledger:?}");
            }
            prop_assert_eq!((ledger.reserved, ledger.overdrawn_by), (0, None));
        }
    }

    #[test]
    fn overdrawing_connection_leaves_the_shared_budget_to_others() {
        let (mut ledger, by) = (Ledger::new(SIZES), |id, holds| Holder { id, holds });
        assert!(
            ledger.try_reserve(by(1, 0), SIZES.shared)
                && ledger.try_reserve(by(1, SIZES.shared), 1)
        );
        assert!(
            ledger.try_reserve(by(2, 0), SIZES.shared)
                && !ledger.try_reserve(by(2, SIZES.shared), 1)
        );
    }

    #[test]
    fn exhausted_budget_still_admits_one_ordinary_message() {
        let (mut ledger, by) = (Ledger::new(SIZES), |id, holds| Holder { id, holds });
        assert!(
            ledger.try_reserve(by(1, 0), SIZES.shared)
                && ledger.try_reserve(by(2, 0), SIZES.largest)
        );
        assert!(
            !ledger.try_reserve(by(2, SIZES.largest), 1)
                && !ledger.try_reserve(by(3, 0), MESSAGE + 1)
        );
        assert!(ledger.try_reserve(by(3, 0), MESSAGE) && !ledger.try_reserve(by(3, MESSAGE), 1));
    }
}
