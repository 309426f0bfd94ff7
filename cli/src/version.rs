//! The version of this program.

/// The version, with the commit if that is known.
pub(crate) const VERSION: &str = dsync_commit::version!();
