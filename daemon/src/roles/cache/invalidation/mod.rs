//! Deletes many keys at once, by prefix or by tag.

pub(super) mod removals;
pub(super) mod requests;
