//! The trace of events in a simulation. Two runs with the same seed must produce the same trace.

use std::sync::Arc;

use parking_lot::Mutex;

/// The events of a simulation run, one line each. Clones share the same lines.
#[derive(Debug, Clone, Default)]
pub struct Trace(Arc<Mutex<Vec<String>>>);

impl Trace {
    /// Adds a line at the simulated time of the caller's host.
    pub fn add(&self, line: &str) {
        let at = turmoil::sim_elapsed().unwrap_or_default().as_micros();
        self.0.lock().push(format!("{at} {line}"));
    }

    /// Returns all lines so far.
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}
