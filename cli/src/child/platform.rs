//! Linux-only system calls, and their fallbacks on other systems.
//!
//! Elsewhere, a command has no guardian and no relay. It runs in a plain process group, which
//! `dsctl` itself stops and kills.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;

#[cfg(target_os = "linux")]
use self::linux as current;
#[cfg(not(target_os = "linux"))]
use self::portable as current;

pub(super) use self::current::{
    BOOT_CLOCK, HAS_GUARDIAN, Launcher, LeaseTimer, Relay, become_subreaper, die_with_parent,
    for_each_process_id, fork_guardian,
};
