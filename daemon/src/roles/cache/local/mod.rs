//! This node's cache lines, and the record of write-back changes that may be lost.

pub(super) mod journal;
pub(super) mod lines;
pub(super) mod lost_writes;
pub(super) mod table;
