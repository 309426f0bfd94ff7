//! Deletes many keys at once, by prefix or by tag.

pub(crate) mod removals;
pub(crate) mod requests;
