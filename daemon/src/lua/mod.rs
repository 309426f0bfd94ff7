//! The interpreter for Redis scripts: Lua 5.1, with limits on time and memory.
//!
//! Lua 5.1 is Redis' own dialect, and needs only a C compiler. It has no sandbox, so `sandbox.lua`
//! builds one. A hook checks the deadline between instructions, and every built-in function that
//! could run long between two hooks is replaced or split into short steps.

mod api;
mod bit;
mod convert;
#[cfg(test)]
mod executor_tests;
mod json;
mod limits;
mod msgpack;
mod native;
mod number;
mod pattern;
mod pool;
mod source;
mod state;
mod strings;
mod structs;
#[cfg(test)]
mod tests;

use std::time::Duration;

use dsync_core::cache::scripts::{Host, HostStop, Script, Stopped};
use dsync_core::resp::reply::Reply;

pub(crate) use self::pool::Pool;
use self::source::digest;
use self::state::State;

/// Runs scripts one at a time, and caches their compiled functions.
#[derive(Debug, Default)]
struct Interpreter {
    /// Created on first use, and again after a script left much garbage or panicked.
    state: Option<State>,
}

impl Interpreter {
    /// Compiles a script without running it. The worst sources take about 0.1 s.
    fn check(&mut self, source: &[u8]) -> Result<(), Reply> {
        self.with_state(|state| state.check(Script { digest: &digest(source), source }))
            .unwrap_or_else(|| Err(Reply::refusal("not enough memory to compile the script")))
    }

    /// Runs a script. A Lua error, including one from the compiler, is `Ok(Reply::Error)`.
    ///
    /// A single instruction cannot be interrupted, and its cost grows with the size of its
    /// operands. A short `time_limit` therefore also limits memory (to 512 KiB for 2 ms) and the
    /// size of a source that is not compiled yet. Exceeding either is [`Stopped::Time`].
    fn run(
        &mut self,
        script: Script<'_>,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        seed: u64,
        time_limit: Duration,
        host: &mut dyn Host,
    ) -> Result<Reply, Stopped> {
        self.with_state(|state| state.run(script, keys, arguments, seed, time_limit, host))
            .unwrap_or(Err(Stopped::Memory))
    }

    /// Returns `None` if no state could be created.
    fn with_state<T>(&mut self, work: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.state.take().or_else(|| {
            State::new().inspect_err(|error| tracing::error!(%error, "cannot start Lua")).ok()
        })?;
        let result = work(&mut state);
        self.state = state.recycle();
        Some(result)
    }
}
