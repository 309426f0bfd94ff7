//! Lua scripts: the interface to their interpreter, their sources, and the time that they get.
//!
//! A script runs within a transaction of the [executor](super::executor), so the log holds only its
//! effects. A script that exceeds a limit has none. As in Redis, a Lua error undoes nothing.

mod overruns;
mod sources;

use std::fmt;
use std::time::Duration;

pub use self::overruns::Overruns;
pub(super) use self::sources::{SourceChange, Sources};
use crate::resp::reply::Reply;

/// A script to run.
#[derive(Debug, Clone, Copy)]
pub struct Script<'a> {
    /// The [digest](Interpreter::digest) of the source, which identifies the compiled function.
    pub digest: &'a str,
    /// The source, including its `#!lua` line if it has one.
    pub source: &'a [u8],
}

/// One run of a script.
#[derive(Debug, Clone, Copy)]
pub struct Invocation<'a> {
    /// The script.
    pub script: Script<'a>,
    /// The contents of `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// The contents of `ARGV`.
    pub arguments: &'a [&'a [u8]],
    /// The seed for `math.random`.
    pub seed: u64,
    /// The time after which the script is stopped.
    pub time_limit: Duration,
}

/// The flags in a script's `#!lua` line that make a difference here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags {
    /// The script may not write.
    pub no_writes: bool,
}

/// Executes the commands of a script.
pub trait Host {
    /// Executes one command. The command's own failure is `Ok(Reply::Error)`.
    ///
    /// # Errors
    /// The script must end.
    fn call(&mut self, words: &[&[u8]]) -> Result<Reply, HostStop>;

    /// Returns whether the caller may execute a command, or `None` if the command is unknown.
    fn permits(&mut self, words: &[&[u8]]) -> Option<bool>;
}

/// The host's request to end a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostStop;

/// Why a script was ended. The script cannot catch this, and the caller must discard its effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopped {
    /// The host returned [`HostStop`].
    Host,
    /// The script needs more time than it was given.
    Time,
    /// The script needs more than 64 MiB.
    Memory,
    /// The script's calls are nested too deeply.
    Stack,
    /// The script returned more than 8 MiB.
    ReplySize,
}

/// Compiles and runs scripts. It is outside the core, because it needs a clock.
pub trait Interpreter: fmt::Debug {
    /// Returns the SHA-1 of a source in lowercase hexadecimal, which is how Redis names a script.
    fn digest(&self, source: &[u8]) -> String;

    /// Returns the flags of a script, or `None` if it has no valid `#!` line.
    fn flags(&self, source: &[u8]) -> Option<Flags>;

    /// Compiles a script without running it, and returns the error reply if it is invalid.
    ///
    /// # Errors
    /// Compiling would take longer than `time_limit`.
    fn check(&self, source: &[u8], time_limit: Duration) -> Result<Option<Reply>, Stopped>;

    /// Runs a script. A Lua error is `Ok(Reply::Error)`.
    ///
    /// # Errors
    /// The script has exceeded a limit, or the host has ended it.
    fn run(&self, invocation: Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Stopped>;

    /// Reads a monotonic clock.
    fn now(&self) -> Duration;

    /// Returns a Unix time in microseconds that is close to `wall_ms`, and later than the last one.
    fn unique_microseconds(&self, wall_ms: u64) -> u64;

    /// Calls a function with the recent overruns of this interpreter's scripts.
    fn with_overruns(&self, work: &mut dyn FnMut(&mut Overruns));
}
