//! Compatibility with released versions: format levels, extensible records and frozen texts.

pub mod format;
pub mod record;
pub mod released_texts;
