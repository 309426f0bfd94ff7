//! Checks fencing tokens at the resource.

use std::sync::atomic::{AtomicU64, Ordering};

use dsync_core::lock::Token;

/// Remembers the largest fencing token that it has seen, and rejects smaller ones.
///
/// Call it before every write to the resource that a lock protects. It works for the writes of one
/// process; if several processes write, the resource itself must check the token (see the module's
/// documentation).
///
/// ```
/// use dsync::lock::{FencingGuard, Token};
///
/// let guard = FencingGuard::new();
/// assert!(guard.check(Token(7)).is_ok());
/// assert!(guard.check(Token(7)).is_ok(), "the same holder writes again");
/// assert!(guard.check(Token(9)).is_ok());
/// assert_eq!(guard.check(Token(8)).unwrap_err().largest, Token(9));
/// ```
#[derive(Debug, Default)]
pub struct FencingGuard {
    largest: AtomicU64,
}

/// The error for a fencing token that is smaller than one seen earlier, which means that its holder
/// has lost the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("token {} is stale: the resource has already seen {}", .token.0, .largest.0)]
pub struct StaleToken {
    /// The rejected token.
    pub token: Token,
    /// The largest token seen.
    pub largest: Token,
}

impl FencingGuard {
    /// Creates a guard that has not seen any token.
    pub const fn new() -> Self {
        Self::starting_at(Token(0))
    }

    /// Creates a guard that starts with this token, for a resource that stores the largest one.
    pub const fn starting_at(largest: Token) -> Self {
        Self { largest: AtomicU64::new(largest.0) }
    }

    /// Accepts the token, or rejects it if a larger one was seen.
    ///
    /// # Errors
    /// [`StaleToken`]: the caller does not hold the lock any more, and must not write.
    pub fn check(&self, token: Token) -> Result<(), StaleToken> {
        let before = self.largest.fetch_max(token.0, Ordering::AcqRel);
        if token.0 < before {
            return Err(StaleToken { token, largest: Token(before) });
        }
        Ok(())
    }

    /// Returns the largest token seen.
    pub fn largest(&self) -> Token {
        Token(self.largest.load(Ordering::Acquire))
    }
}
