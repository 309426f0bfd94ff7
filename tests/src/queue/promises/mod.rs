//! Random histories of one queue, judged by what the manual promises.
//!
//! The judge sees what a caller sees: commands, their outcomes, and a peek after each. It keeps a ledger of
//! the pushes, each of which has its number as its payload, and knows nothing of how a store works.

mod callers;
mod export;
mod judge;
mod ledger;
pub mod memory;
mod store;
mod waits;

pub use store::{InMachine, InRedis, Store};

/// What the manual promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// A job leaves only if a command says so, and never comes back.
    NeverLost,
    /// A job becomes a dead letter only for one of the named causes.
    DiesForACause,
    /// A job is delivered neither before its time nor after its time to live.
    InTime,
    /// A job has one lease at a time, and its receipt works as long as that lasts.
    OneLease,
    /// Only deliveries that failed or run count as attempts.
    Attempts,
    /// The jobs of a pop that nobody has received come back.
    GivenBack,
    /// A job that was replaced or cancelled is not delivered again.
    Replaced,
    /// At most K jobs of a group run or wait for a retry.
    GroupLimit,
    /// One at a time, they run in the order of their pushes.
    GroupOrder,
    /// A job that is due and has a place is delivered.
    NotStuck,
    /// A job that returns after a delay does not overtake the jobs of its priority that were ready
    /// before it. So a ready job is delivered after a bounded number of others.
    NotStarved,
    /// A full queue that may drop jobs drops old ones, and refuses none.
    DropsOldest,
    /// A setting that was confirmed stays until it is changed.
    SettingStays,
    /// A wait ends with the end of its own push, or of a later one that replaced it.
    OwnEnd,
    /// A result that is gone is no success.
    ResultOrError,
    /// An export has each job once that was there all the time.
    WholeExport,
    /// The import of an export is the same queue.
    SameQueue,
}

/// A promise that a store has broken.
#[derive(Debug)]
pub struct Broken {
    /// Which one.
    pub promise: Promise,
    /// How; from [`history`], with the commands before.
    pub text: String,
}

type Verdict<T = ()> = Result<T, Broken>;

fn keeps(promise: Promise, holds: bool, how: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(Broken { promise, text: how() }) }
}

/// Steps of one history.
const STEPS: usize = 250;

/// Runs the history of a seed, and returns the number of its deliveries.
///
/// # Errors
/// The first promise that was broken.
pub fn history(seed: u64, store: &mut dyn Store) -> Result<u64, Broken> {
    let mut callers = callers::Callers::new(seed, store);
    let verdict = (0..STEPS).try_for_each(|_| callers.step()).and_then(|()| callers.drain());
    verdict.map(|()| callers.ledger.deliveries).map_err(|Broken { promise, text }| {
        let told = callers.site.told.join("\n");
        Broken { promise, text: format!("{told}\nseed {seed} breaks {promise:?}: {text}") }
    })
}
