//! Shared helpers for the tests of the lock machine.

pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod reference;
pub(crate) mod suite;
