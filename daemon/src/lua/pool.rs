//! Lends interpreters to the cache's executor, on the event loop and on other threads.
#![expect(clippy::disallowed_types, reason = "a script must also be stopped while time is paused")]

use std::time::{Duration, Instant};

use dsync_core::cache::scripts::{self, Flags, Host, Invocation, Overruns, Stopped};
use dsync_core::resp::reply::Reply;
use dsync_core::work::usage::{Amount, Largest, ScriptUsage};
use dsync_ops::human::{micros, millis};
use parking_lot::Mutex;

use super::{Interpreter, source};

/// How far the time of scripts may be ahead of the wall clock, which can be set back.
const AHEAD_MICROSECONDS_MAX: u64 = 1_000_000;

/// A run of this length is slow. It is above the time limit of a first attempt, which is repeated.
const SLOW_RUN: Duration = Duration::from_millis(5);

/// Interpreters that are created on demand. No lock is held while a script runs, so a slow script
/// does not delay a quick one.
#[derive(Debug)]
pub(crate) struct Pool {
    idle: Mutex<Vec<Interpreter>>,
    overruns: Mutex<Overruns>,
    slow: Mutex<Largest<String>>,
    started: Instant,
    last_microseconds: Mutex<u64>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            overruns: Mutex::default(),
            slow: Mutex::default(),
            started: Instant::now(),
            last_microseconds: Mutex::default(),
        }
    }
}

impl Pool {
    /// Returns the scripts that have run slowly in the last minute.
    pub(crate) fn slow_scripts(&self) -> Vec<ScriptUsage> {
        let all = self.slow.lock().list(millis(self.started.elapsed()));
        all.into_iter().map(|(digest, runs)| ScriptUsage { digest, runs }).collect()
    }

    fn lend<T>(&self, work: impl FnOnce(&mut Interpreter) -> T) -> T {
        let mut interpreter = self.idle.lock().pop().unwrap_or_default();
        let result = work(&mut interpreter);
        self.idle.lock().push(interpreter);
        result
    }
}

impl scripts::Interpreter for Pool {
    fn digest(&self, source: &[u8]) -> String {
        source::digest(source)
    }

    fn flags(&self, source: &[u8]) -> Option<Flags> {
        source::parse_flags(source).ok()?
    }

    fn check(&self, source: &[u8], time_limit: Duration) -> Result<Option<Reply>, Stopped> {
        match source::validate(source) {
            Ok(estimate) if estimate > time_limit => Err(Stopped::Time),
            Ok(_) => Ok(self.lend(|interpreter| interpreter.check(source)).err()),
            Err(refusal) => Ok(Some(refusal)),
        }
    }

    fn run(&self, invocation: Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Stopped> {
        let Invocation { script, keys, arguments, seed, time_limit } = invocation;
        let begun = Instant::now();
        let result = self.lend(|it| it.run(script, keys, arguments, seed, time_limit, host));
        let took = begun.elapsed();
        if took >= SLOW_RUN {
            let run = Amount { count: 1, total: micros(took) };
            self.slow.lock().add(millis(self.started.elapsed()), &script.digest.to_owned(), run);
        }
        result
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn unique_microseconds(&self, wall_ms: u64) -> u64 {
        let (now, mut last) = (wall_ms.saturating_mul(1_000), self.last_microseconds.lock());
        let is_ahead = last.checked_sub(now).is_some_and(|ahead| ahead < AHEAD_MICROSECONDS_MAX);
        *last = if is_ahead { last.saturating_add(1) } else { now };
        *last
    }

    fn with_overruns(&self, work: &mut dyn FnMut(&mut Overruns)) {
        work(&mut self.overruns.lock());
    }
}
