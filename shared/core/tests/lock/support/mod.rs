//! What the tests of the lock machine share.

pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod reference;
pub(crate) mod suite;
