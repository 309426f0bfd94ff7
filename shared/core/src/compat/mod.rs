//! Compatibility with released versions: format levels, extensible records and frozen texts.

#[cfg_attr(promised, doc(hidden))]
pub mod format;
#[cfg_attr(promised, doc(hidden))]
pub mod record;
#[cfg_attr(promised, doc(hidden))]
pub mod released_texts;
