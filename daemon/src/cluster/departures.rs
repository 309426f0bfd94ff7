//! The exit reports of other nodes, kept until those nodes come back.

use dsync_core::node::Hello;
use dsync_core::problem::ExitReport;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum length of a reason, in characters.
const REASON_CHARS_MAX: usize = 1_000;
/// Maximum number of exit reports that are kept.
const REPORTS_MAX: usize = 32;

/// What an exited process had in common with a node that is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shared {
    Nothing,
    /// The NODE_ID. A hello with that name comes from the running node, not the exited one.
    Name,
    /// The address. A hello from that address comes from the running node, not the exited one.
    Address,
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    exit: ExitReport,
    shared: Shared,
}

impl Entry {
    /// Returns whether this report is about the node with this name or address.
    fn is_about(&self, node: &str, address: &str) -> bool {
        self.shared != Shared::Name && self.exit.node == node
            || self.shared != Shared::Address && self.exit.address == address
    }
}

#[derive(Debug, Default)]
pub(super) struct Departures(Mutex<Vec<Entry>>);

impl Departures {
    pub(super) fn add(&self, exit: ExitReport, shared: Shared) {
        let short = |text: &str| text.chars().take(REASON_CHARS_MAX).collect();
        let address = short(&exit.address);
        let reason = exit.reason.map_texts(short);
        let exit = ExitReport { address, reason, ..exit };
        let new = Entry { at: Instant::now(), exit, shared };
        let mut all = self.0.lock();
        all.retain(|old| !new.is_about(&old.exit.node, &old.exit.address));
        all.insert(0, new);
        all.truncate(REPORTS_MAX);
    }

    /// Discards the exit report of a node that has sent a hello again.
    pub(super) fn discard_report_on_hello(&self, hello: &Hello) {
        self.0.lock().retain(|old| !old.is_about(hello.node.as_str(), &hello.address));
    }

    /// Returns a message that says why the node with this name or address exited.
    pub(super) fn exit_reason_message(&self, node: &str, address: &str) -> Option<String> {
        let all = self.0.lock();
        let Entry { at, exit, .. } = all.iter().find(|entry| entry.is_about(node, address))?;
        Some(format!("it ended {} s ago: {}", at.elapsed().as_secs(), exit.reason.message))
    }

    pub(super) fn list(&self) -> Vec<ExitReport> {
        let aged = |Entry { at, exit, .. }: &Entry| ExitReport {
            ms_ago: millis(at.elapsed()),
            ..exit.clone()
        };
        self.0.lock().iter().map(aged).collect()
    }
}
