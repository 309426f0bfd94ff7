//! Limits that tests can change.
//!
//! Bugs often hide behind limits that a test run never reaches: 1 024 remembered answers, a second
//! page, a sweep in several steps. So simulations and model tests derive each limit from their
//! seed, often a tiny one, and reach it within a few hundred steps. That needs the feature
//! `testing`: without it, a limit is a constant.

#[cfg(feature = "testing")]
mod drawn;

#[cfg(feature = "testing")]
pub use drawn::{LimitOverride, override_limits_from_seed};

/// A limit that is constant in production, and that tests can lower.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "testing"),
    expect(dead_code, reason = "only tests need the name and the minimum")
)]
pub struct TunableLimit {
    name: &'static str,
    least: usize,
    usual: usize,
}

impl TunableLimit {
    /// Creates a limit whose normal value is `usual`, and that tests can lower to `least`.
    pub const fn new(name: &'static str, least: usize, usual: usize) -> Self {
        Self { name, least, usual }
    }

    /// Returns the value of the limit.
    #[cfg(not(feature = "testing"))]
    #[inline]
    pub const fn get(&self) -> usize {
        self.usual
    }
}
