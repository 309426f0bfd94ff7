//! Process supervision with Linux-specific system calls.

mod guardian;
mod launch;
mod relay;
mod setsid;

use std::io;
use std::mem::MaybeUninit;

use rustix::fs::{CWD, Mode, OFlags, RawDir, open, readlinkat_raw};
use rustix::process::{
    Pid, Signal, getpid, getppid, set_child_subreaper, set_parent_process_death_signal,
};
use rustix::time::ClockId;

use crate::child::process_tree::parse_number;

pub(in crate::child) use self::guardian::{LeaseTimer, fork_guardian};
pub(in crate::child) use self::launch::Launcher;
pub(in crate::child) use self::relay::Relay;

pub(in crate::child) const HAS_GUARDIAN: bool = true;
/// The clock that continues while the machine is suspended.
pub(in crate::child) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Makes this process inherit its orphaned descendants. Returns whether that has worked.
pub(in crate::child) fn become_subreaper() -> bool {
    set_child_subreaper(Some(getpid())).is_ok()
}

/// Asks the kernel to kill this process when `parent` dies, because nothing would enforce the lease
/// deadline after that.
pub(in crate::child) fn die_with_parent(parent: Pid) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the signal was set.
    if getppid() == Some(parent) { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ESRCH)) }
}

/// Calls `visit` for every process, without allocating memory. Does nothing if `/proc` belongs to
/// another PID namespace, because its ids would refer to different processes here.
pub(in crate::child) fn for_each_process_id(mut visit: impl FnMut(i32)) {
    let mut link = [0; 16];
    let length = readlinkat_raw(CWD, c"/proc/self", &mut link).unwrap_or(0);
    if link.get(..length).and_then(parse_number) != Some(getpid().as_raw_pid()) {
        return;
    }
    let Ok(folder) = open(c"/proc", OFlags::CLOEXEC, Mode::empty()) else { return };
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut entries = RawDir::new(folder, &mut buffer);
    while let Some(Ok(entry)) = entries.next() {
        if let Some(id) = parse_number(entry.file_name().to_bytes()) {
            visit(id);
        }
    }
}
