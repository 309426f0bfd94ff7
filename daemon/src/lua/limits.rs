//! The limits of a running script, and the state that lasts for one run.
#![expect(clippy::disallowed_types, reason = "a script must also be stopped while time is paused")]

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mlua::{Error, Lua, Result};
use parking_lot::{Mutex, MutexGuard};

use super::number::Random;
use super::{Stopped, json};

/// The memory that a script may allocate in Lua, and the size of any one buffer in Rust.
const MEMORY_MAX: usize = 64 << 20;
/// The memory that a script gets for each millisecond of its time limit.
const MEMORY_PER_MILLISECOND: usize = 256 << 10;
/// The depth to which replies, patterns and encoded values may nest. Rust recurses on them.
pub(super) const DEPTH_MAX: usize = 200;
/// The work between two readings of the clock. Examining one byte is one unit.
const WORK_PER_CHECK: usize = 4_096;
/// The work of reading or creating one Lua value.
const WORK_PER_VALUE: usize = 256;

/// Everything outside Lua that a script can change. Each run starts with a new one.
#[derive(Debug)]
pub(super) struct Run {
    started: Instant,
    time_limit: Duration,
    memory: usize,
    /// The size of the heap at which allocations fail.
    heap_limit: usize,
    /// The size of the heap at which the hook collects garbage.
    collect_at: usize,
    /// Once set, every check fails, so a script that catches one failure gains nothing.
    stopped: Option<Stopped>,
    /// The line of the script that raised the last uncaught error.
    pub(super) error_line: Option<usize>,
    pub(super) resp3: bool,
    pub(super) random: Random,
    pub(super) json: json::Settings,
}

impl Run {
    fn new(time_limit: Duration, heap: usize, seed: u64) -> Self {
        let milliseconds = usize::try_from(time_limit.as_millis()).unwrap_or(usize::MAX);
        let memory = milliseconds.max(1).saturating_mul(MEMORY_PER_MILLISECOND).min(MEMORY_MAX);
        Self {
            started: Instant::now(),
            time_limit,
            memory,
            heap_limit: heap + memory,
            collect_at: heap + MEMORY_MAX / 2,
            stopped: None,
            error_line: None,
            resp3: false,
            random: Random::new(seed),
            json: json::Settings::default(),
        }
    }

    fn check(&mut self) -> Result<()> {
        if self.stopped.is_none() && self.started.elapsed() < self.time_limit {
            return Ok(());
        }
        Err(self.stop(Stopped::Time))
    }

    fn stop(&mut self, why: Stopped) -> Error {
        // With a longer time limit the script would get more memory, so another try may succeed.
        let is_rationed = why == Stopped::Memory && self.memory < MEMORY_MAX;
        self.stopped.get_or_insert(if is_rationed { Stopped::Time } else { why });
        Error::runtime("the script was stopped")
    }
}

/// A handle to the current [`Run`], which the hook and all built-in functions share.
#[derive(Debug, Clone)]
pub(super) struct Context(Arc<Mutex<Run>>);

impl Context {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Run::new(Duration::MAX, 0, 0))))
    }

    /// Starts the clock, and limits the growth of the heap.
    pub(super) fn begin(&self, lua: &Lua, time_limit: Duration, seed: u64) -> Result<()> {
        let run = Run::new(time_limit, lua.used_memory(), seed);
        lua.set_memory_limit(run.heap_limit)?;
        *self.run() = run;
        Ok(())
    }

    /// Locks the run. The caller must not call Lua meanwhile, because the hook takes this lock.
    pub(super) fn run(&self) -> MutexGuard<'_, Run> {
        self.0.lock()
    }

    /// Fails if the script was stopped or has no time left.
    pub(super) fn check(&self) -> Result<()> {
        self.run().check()
    }

    /// Stops the script, and returns the error that unwinds it.
    pub(super) fn stop(&self, why: Stopped) -> Error {
        self.run().stop(why)
    }

    pub(super) fn stopped(&self) -> Option<Stopped> {
        self.run().stopped
    }

    /// Checks the deadline, and collects garbage near the memory limit. Lua 5.1 does not collect
    /// when an allocation fails, and its incremental collector falls behind with large strings.
    pub(super) fn on_hook(&self, lua: &Lua) -> Result<()> {
        let mut run = self.run();
        run.check()?;
        if lua.used_memory() > run.collect_at {
            drop(run);
            lua.gc_collect()?;
            let (heap, mut run) = (lua.used_memory(), self.run());
            run.collect_at = heap + (run.heap_limit.saturating_sub(heap) / 2).max(MEMORY_MAX / 16);
        }
        Ok(())
    }

    /// Returns a meter for one call into Rust, unless the script has no time left.
    pub(super) fn meter(&self) -> Result<Meter<'_>> {
        let mut run = self.run();
        run.check()?;
        Ok(Meter { context: self, memory: run.memory, work: Cell::new(0) })
    }
}

/// Applies the limits to Rust code, which neither the hook nor Lua's allocator sees.
#[derive(Debug)]
pub(super) struct Meter<'a> {
    pub(super) context: &'a Context,
    memory: usize,
    work: Cell<usize>,
}

impl Meter<'_> {
    /// Accounts for examining `bytes` bytes.
    pub(super) fn work(&self, bytes: usize) -> Result<()> {
        let work = self.work.get() + bytes;
        let is_due = work >= WORK_PER_CHECK;
        self.work.set(if is_due { 0 } else { work });
        if is_due { self.context.check() } else { Ok(()) }
    }

    /// Accounts for reading or creating one Lua value.
    pub(super) fn value(&self) -> Result<()> {
        self.work(WORK_PER_VALUE)
    }

    /// Stops the script if it may not have a buffer of this size.
    pub(super) fn admit(&self, bytes: usize) -> Result<()> {
        if bytes > self.memory { Err(self.context.stop(Stopped::Memory)) } else { Ok(()) }
    }

    /// Appends to a buffer, within both limits.
    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.admit(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.work(bytes.len() + 1)
    }
}
