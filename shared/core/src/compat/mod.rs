//! Compatibility with released versions: format levels and extensible records.

pub mod format;
pub mod record;
