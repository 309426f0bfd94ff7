//! This node's cache lines, and the record of write-back changes that may be lost.

pub(crate) mod journal;
pub(crate) mod lines;
pub(crate) mod lost_writes;
pub(crate) mod table;
