//! The last words of other nodes, until they are back.

use dsync::peer::ShutdownReason;
use dsync_core::doctor::Departure;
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
    words: ShutdownReason,
    shared: Shared,
}

impl Entry {
    fn is_of(&self, node: &str, address: &str) -> bool {
        self.shared != Shared::Name && self.words.node.as_str() == node
            || self.shared != Shared::Address && self.words.address == address
    }
}

#[derive(Debug, Default)]
pub(super) struct Departures(Mutex<Vec<Entry>>);

impl Departures {
    pub(super) fn add(&self, words: &ShutdownReason, shared: Shared) {
        let short = |text: &str| text.chars().take(WORDS_MAX).collect();
        let (address, why) = (short(&words.address), short(&words.why));
        let words = ShutdownReason { address, why, ..words.clone() };
        let (new, mut all) = (Entry { at: Instant::now(), words, shared }, self.0.lock());
        all.retain(|old| !new.is_of(old.words.node.as_str(), &old.words.address));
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
        let Entry { at, words, .. } = all.iter().find(|entry| entry.is_of(node, address))?;
        Some(format!("{} {} s ago: {}", Departure::ENDED, at.elapsed().as_secs(), words.why))
    }

    pub(super) fn list(&self) -> Vec<Departure> {
        let departure = |Entry { at, words, .. }: &Entry| Departure {
            node: words.node.to_string(),
            role: words.role,
            address: words.address.clone(),
            why: words.why.clone(),
            ms_ago: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
        };
        self.0.lock().iter().map(departure).collect()
    }
}
