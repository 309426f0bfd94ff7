//! Tests the client-side state machine that waits for a lock.

mod client;
mod network;
mod rules;

use std::time::Duration;

use dsync_core::lock::{LockSpec, Mode};
use dsync_core::protocol::name::Name;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn lock_specs(locks: &[&str]) -> Vec<LockSpec> {
    locks.iter().map(|lock| LockSpec { lock: name(lock), mode: Mode::Exclusive }).collect()
}
