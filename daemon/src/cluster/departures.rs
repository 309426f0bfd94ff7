//! The last words of other nodes, until they are back.

use dsync_core::compat::released_texts::doctor::format_exit_notice;
use dsync_core::doctor::ExitReport;
use dsync_core::node::Hello;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum length of a reason, in characters.
const WORDS_MAX: usize = 1_000;
/// Maximum number of reasons.
const KEPT: usize = 32;

/// What a process that has ended had in common with a node that runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shared {
    Nothing,
    /// Its NODE_ID: the greetings under that name are not its own.
    Name,
    /// Its address: the greetings from there are not its own.
    Address,
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    exit: ExitReport,
    shared: Shared,
}

impl Entry {
    fn is_of(&self, node: &str, address: &str) -> bool {
        self.shared != Shared::Name && self.exit.node == node
            || self.shared != Shared::Address && self.exit.address == address
    }
}

#[derive(Debug, Default)]
pub(super) struct Departures(Mutex<Vec<Entry>>);

impl Departures {
    pub(super) fn add(&self, exit: ExitReport, shared: Shared) {
        let short = |text: &str| text.chars().take(WORDS_MAX).collect();
        let address = short(&exit.address);
        let reason = exit.reason.map_texts(short);
        let exit = ExitReport { address, reason, ..exit };
        let new = Entry { at: Instant::now(), exit, shared };
        let mut all = self.0.lock();
        all.retain(|old| !new.is_of(&old.exit.node, &old.exit.address));
        all.insert(0, new);
        all.truncate(KEPT);
    }

    /// Forgets the words of a node that greets again.
    pub(super) fn heard(&self, hello: &Hello) {
        self.0.lock().retain(|old| !old.is_of(hello.node.as_str(), &hello.address));
    }

    /// Why the node with that name or address has ended, for a message.
    pub(super) fn reason(&self, node: &str, address: &str) -> Option<String> {
        let all = self.0.lock();
        let Entry { at, exit, .. } = all.iter().find(|entry| entry.is_of(node, address))?;
        Some(format_exit_notice(at.elapsed().as_secs(), &exit.reason.message))
    }

    pub(super) fn list(&self) -> Vec<ExitReport> {
        let aged = |Entry { at, exit, .. }: &Entry| ExitReport {
            ms_ago: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
            ..exit.clone()
        };
        self.0.lock().iter().map(aged).collect()
    }
}
