//! Results that could not be stored.
//!
//! The job is acknowledged all the same, because a retry would repeat its work. Its result is then
//! a marker followed by the reason, so that readers report an error. To the stores, this is a
//! result like any other, with the same retention.

use super::{ERROR_MAX, JobResult, RESULT_MAX};
use crate::text::abridged;

/// The prefix of a result that stands in for one that was not stored. It is not valid UTF-8, so no
/// text begins with it. It is part of the stored data, and must not change.
const NOT_KEPT: &[u8] = b"\xff\0dsync:result-not-kept\0";

impl JobResult {
    /// Returns the result to store for `bytes`, which is an [error](Self::error) if they exceed the
    /// size limit.
    #[doc(hidden)]
    pub fn within_limit(bytes: Vec<u8>) -> Self {
        if bytes.len() > RESULT_MAX {
            return Self::not_kept(&format!("the result has more than {RESULT_MAX} bytes"));
        }
        Self(bytes)
    }

    /// Returns a result that tells its readers why the real one was not stored.
    #[doc(hidden)]
    pub fn not_kept(reason: &str) -> Self {
        Self([NOT_KEPT, abridged(reason, ERROR_MAX).as_bytes()].concat())
    }

    /// Returns the reason why the consumer's result was not stored, if it was not. The bytes of
    /// this value are then not the consumer's.
    pub fn error(&self) -> Option<&str> {
        std::str::from_utf8(self.0.strip_prefix(NOT_KEPT)?).ok()
    }
}
