//! `dsd`: runs a dsync node, or a whole cluster for development.

use std::process::ExitCode;

use dsd::app::args::Args;

/// Requests and log entries cause many small allocations, for which this allocator is measurably
/// faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dsd::version::set(dsync_commit::version!());
    match Args::read() {
        Ok(args) => dsd::app::start::start(args),
        Err(exit) => exit,
    }
}
