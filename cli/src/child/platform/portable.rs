//! Fallbacks for the Linux-specific system calls, on macOS and other systems.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::{Pid, Signal, getppid};
use rustix::time::ClockId;

use crate::child::Launch;

pub(in crate::child) const HAS_GUARDIAN: bool = false;
/// On macOS, this clock continues while the machine is suspended.
pub(in crate::child) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// An uninhabited stand-in for the lease timer, because this platform has no guardian.
#[derive(Debug)]
pub(in crate::child) enum LeaseTimer {}

impl LeaseTimer {
    pub(in crate::child) const fn set(&self, _deadline: Duration) {
        match *self {}
    }
}

/// An uninhabited stand-in for the relay, which needs a guardian to report to.
#[derive(Debug)]
pub(in crate::child) enum Relay {}

impl Relay {
    pub(in crate::child) fn start(_command: Pid, _guardian: Pid) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(in crate::child) const fn finish(&mut self) -> Option<Signal> {
        match *self {}
    }
}

/// An uninhabited stand-in for the channel that makes a guardian start commands.
#[derive(Debug)]
pub(in crate::child) enum Launcher {}

impl Launcher {
    pub(in crate::child) fn start(&self, _guardian: Pid, _launch: &Launch<'_>) -> io::Result<()> {
        match *self {}
    }
}

pub(in crate::child) fn fork_guardian(
    _reports: UnixStream,
    _first: &Launch<'_>,
) -> io::Result<(Pid, Launcher, LeaseTimer)> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(in crate::child) const fn become_subreaper() -> bool {
    false
}

/// Only checks that `parent` is still alive. The kernel cannot be asked to act on its death.
pub(in crate::child) fn die_with_parent(parent: Pid) -> io::Result<()> {
    if getppid() == Some(parent) { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ESRCH)) }
}

pub(in crate::child) fn for_each_process_id(_visit: impl FnMut(i32)) {}
