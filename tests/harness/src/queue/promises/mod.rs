//! Random histories of one queue, checked against the guarantees in the manual.
//!
//! The checker sees only what a caller sees: commands, their outcomes, and a peek after each. It
//! keeps a ledger of the pushes, each of which has its number as its payload, and knows nothing
//! about how a store works.

mod callers;
mod export;
mod judge;
mod ledger;
pub mod memory;
pub mod neighbours;
mod store;
mod waits;

pub use store::{InMachine, InRedis, Store};

/// A guarantee that the manual gives for queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// An accepted job runs, or stays as a dead letter. It leaves only if a command or the answer to
    /// a push says so, and never comes back.
    NeverLost,
    /// A dead letter holds its id for the dedup window, and no longer.
    IdIsFreed,
    /// A job becomes a dead letter only for one of the named causes.
    DiesForACause,
    /// A job is delivered neither before its time nor after its time to live.
    InTime,
    /// A job has one lease at a time, and its receipt works as long as that lasts.
    OneLease,
    /// Only deliveries that failed or run count as attempts.
    Attempts,
    /// Of the jobs that are suspected of killing their workers, at most one is leased.
    OneSuspect,
    /// The jobs of an abandoned pop return to the queue.
    GivenBack,
    /// A job that was replaced or cancelled is not delivered again.
    Replaced,
    /// At most K jobs of a group run or wait for a retry.
    GroupLimit,
    /// With a group limit of one, jobs run in the order of their pushes.
    GroupOrder,
    /// A due job is delivered unless a limit or a pause holds it back.
    NotStuck,
    /// A job that returns after a delay, or after a repeated failure, does not overtake the jobs of
    /// its priority that were ready before it. So a ready job is delivered after a bounded number
    /// of others.
    NotStarved,
    /// A full queue that may drop jobs drops old ones, and refuses none.
    DropsOldest,
    /// A setting that was confirmed stays until it is changed.
    SettingStays,
    /// A wait for a job ends when its own push ends, or a later push that replaced it.
    OwnEnd,
    /// A result stays for its retention, as long as no later job has its id.
    ResultStays,
    /// A job whose result was discarded is not reported as a success.
    ResultOrError,
    /// An export contains exactly once each job that was in the queue throughout.
    WholeExport,
    /// Importing an export reproduces the queue.
    SameQueue,
}

/// A promise that a store has broken.
#[derive(Debug)]
pub struct Broken {
    /// The promise that was broken.
    pub promise: Promise,
    /// A description of the violation. [`history`] prepends the commands that led to it.
    pub text: String,
}

type Verdict<T = ()> = Result<T, Broken>;

fn check_promise(promise: Promise, holds: bool, how: impl FnOnce() -> String) -> Verdict {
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
