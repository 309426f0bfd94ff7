//! `dsd`: runs a dsync node, or a whole cluster for development.

use std::ffi::c_long;
use std::process::ExitCode;

use dsd::app::args::Args;

/// Requests and log entries cause many small allocations, for which this allocator is measurably
/// faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How soon the allocator returns freed pages to the system. With its default, which amounts to four
/// seconds, a restore that frees a backup while it decodes it would have the state in memory twice.
const PURGE_DELAY_MS: c_long = 10;

fn main() -> ExitCode {
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MS);
    dsd::version::set(dsync_commit::version!());
    match Args::read() {
        Ok(args) => dsd::app::start::start(args),
        Err(exit) => exit,
    }
}
