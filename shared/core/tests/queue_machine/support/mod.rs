//! What the tests of the queue share.

pub(crate) mod bench;
pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod reference;
