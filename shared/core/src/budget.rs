//! Memory that the connections of a node share: who may take how much.
//!
//! - **B1** All together take at most [`Sizes::shared`].
//! - **B2** Beyond that, one connection at a time may go on, up to [`Sizes::largest`], and then has nothing of the
//!   shared part. Otherwise several that have a part of what they need would wait for each other for ever.
//! - **B3** A connection that holds next to nothing always gets one ordinary message. So clients that do not read
//!   slow others down, but do not stop them.

/// A connection that holds less holds next to nothing.
const LITTLE: usize = 64 * 1024;
/// The most that an ordinary message takes.
pub const MESSAGE: usize = 1024 * 1024;

/// The limits of a budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// What all connections share.
    pub shared: usize,
    /// The most that one connection can get.
    pub largest: usize,
}

/// A connection, and the bytes that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// Its number.
    pub id: u64,
    /// Its bytes.
    pub holds: usize,
}

/// What is taken of a budget.
#[derive(Debug)]
pub struct Ledger {
    sizes: Sizes,
    taken: usize,
    /// The connection of B2.
    overdrawn_by: Option<Holder>,
}

impl Ledger {
    /// Nothing is taken.
    pub const fn new(sizes: Sizes) -> Self {
        Self { sizes, taken: 0, overdrawn_by: None }
    }

    /// Takes more for a connection; false if there is no room.
    pub fn take(&mut self, by: Holder, more: usize) -> bool {
        let is_first = by.holds < LITTLE && more <= MESSAGE;
        let grown = Holder { holds: by.holds + more, ..by };
        let other = self.overdrawn_by.filter(|other| other.id != by.id);
        let is_shared =
            self.taken - other.map_or(0, |other| other.holds) + more <= self.sizes.shared;
        if other.is_none() && (self.overdrawn_by.is_some() || !(is_shared || is_first)) {
            if grown.holds > self.sizes.largest {
                return false;
            }
            self.overdrawn_by = Some(grown);
        } else if !is_shared && !is_first {
            return false;
        }
        self.taken += more;
        true
    }

    /// Frees a part of what a connection holds.
    pub fn give_back(&mut self, by: Holder, less: usize) {
        self.taken -= less;
        if let Some(overdrawn) = self.overdrawn_by.as_mut().filter(|other| other.id == by.id) {
            overdrawn.holds -= less;
        }
        self.overdrawn_by.take_if(|other| other.holds == 0 || self.taken <= self.sizes.shared);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZES: Sizes = Sizes { shared: 8 * MESSAGE, largest: 12 * MESSAGE };

    proptest! {
        /// Each connection takes its parts one by one, and gives all back when it has the last.
        #[test]
        fn all_finish_within_the_limits(
            mut wants in prop::collection::vec(prop::collection::vec(1..=2 * MESSAGE, 1..=6), 1..12),
        ) {
            let (mut ledger, mut holds) = (Ledger::new(SIZES), vec![0; wants.len()]);
            let most = SIZES.shared + SIZES.largest + wants.len() * (LITTLE + MESSAGE);
            while wants.iter().any(|parts| !parts.is_empty()) {
                let mut has_moved = false;
                for ((parts, holds), id) in wants.iter_mut().zip(&mut holds).zip(0..) {
                    let by = Holder { id, holds: *holds };
                    let Some(part) = parts.pop_if(|part| ledger.take(by, *part)) else { continue };
                    (has_moved, *holds) = (true, *holds + part);
                    prop_assert!(ledger.taken <= most);
                    if parts.is_empty() {
                        ledger.give_back(Holder { id, holds: *holds }, *holds);
                    }
                }
                prop_assert!(has_moved, "they wait for each other: {ledger:?}");
            }
            prop_assert_eq!((ledger.taken, ledger.overdrawn_by), (0, None));
        }
    }

    #[test]
    fn one_large_reply_leaves_the_shared_part_to_the_others() {
        let (mut ledger, by) = (Ledger::new(SIZES), |id, holds| Holder { id, holds });
        assert!(ledger.take(by(1, 0), SIZES.shared) && ledger.take(by(1, SIZES.shared), 1));
        assert!(ledger.take(by(2, 0), SIZES.shared) && !ledger.take(by(2, SIZES.shared), 1));
    }

    #[test]
    fn those_who_hold_everything_leave_others_one_message() {
        let (mut ledger, by) = (Ledger::new(SIZES), |id, holds| Holder { id, holds });
        assert!(ledger.take(by(1, 0), SIZES.shared) && ledger.take(by(2, 0), SIZES.largest));
        assert!(!ledger.take(by(2, SIZES.largest), 1) && !ledger.take(by(3, 0), MESSAGE + 1));
        assert!(ledger.take(by(3, 0), MESSAGE) && !ledger.take(by(3, MESSAGE), 1));
    }
}
