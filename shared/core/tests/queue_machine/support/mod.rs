//! Helpers shared by the queue tests.

pub(crate) mod bench;
pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod reference;
