//! The replicated state: applies log entries to the machine of a role, and encodes, decodes and
//! hashes it.

pub(super) mod chunks;
pub(super) mod decode;
pub(super) mod encode;
pub(super) mod hashes;
pub(super) mod machine;
pub(crate) mod migration;
pub(super) mod replica;
