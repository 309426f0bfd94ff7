//! Passes messages from the state machine to the task that delivers them.

use std::collections::VecDeque;

use dsync_core::resp::pubsub::Message;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum memory of the messages that wait for their entries to become stable.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// Approximate memory of a message besides its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 96;

/// The messages that the node has applied, but not delivered. Its lock is only held briefly, so the
/// state machine never waits for a subscriber.
#[derive(Debug, Default)]
pub(super) struct Feed {
    state: Mutex<State>,
    /// Wakes the delivery task.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the node has subscribers. Otherwise messages are dropped.
    is_wanted: bool,
    /// The messages with their log indexes, oldest first.
    pending: VecDeque<(u64, Message)>,
    bytes: usize,
    /// No applied entry after this index has messages.
    last_index: u64,
    /// Why messages were lost, until the subscribers are closed for it.
    gap: Option<&'static str>,
}

/// What the delivery task must do next.
pub(super) enum Next {
    /// Deliver this message of the entry with this index.
    Deliver(u64, Message),
    /// Close all subscribers for this reason.
    Gap(&'static str),
    /// Wait until this index is stable.
    Unstable(u64),
    Empty,
}

impl State {
    fn clear(&mut self) {
        (self.pending, self.bytes) = Default::default();
    }

    fn record_gap(&mut self, why: &'static str) {
        self.clear();
        self.gap = self.is_wanted.then_some(why);
    }
}

fn memory_of(message: &Message) -> usize {
    MESSAGE_OVERHEAD_BYTES + message.size()
}

impl Feed {
    /// Adds the messages of the entry that was just applied.
    pub(super) fn record_entry(&self, index: u64, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        state.last_index = index;
        if !state.is_wanted {
            return;
        }
        state.bytes += messages.iter().map(memory_of).sum::<usize>();
        state.pending.extend(messages.into_iter().map(|message| (index, message)));
        if state.bytes > PENDING_BYTES_MAX {
            state.record_gap("messages arrive faster than the node can deliver them");
        }
        self.changed.notify_one();
    }

    /// Records that the state as of `index` has replaced the previous one.
    pub(super) fn record_replacement(&self, index: u64) {
        let mut state = self.state.lock();
        state.last_index = index;
        state.record_gap("the node has loaded a snapshot or a backup");
        self.changed.notify_one();
    }

    /// Returns an applied index after which no applied entry has messages.
    pub(super) fn last_index(&self) -> u64 {
        self.state.lock().last_index
    }

    /// Records whether the node has subscribers.
    pub(super) fn set_wanted(&self, is_wanted: bool) {
        let mut state = self.state.lock();
        state.is_wanted = is_wanted;
        if !is_wanted {
            state.clear();
            state.gap = None;
        }
    }

    /// Takes the next message if its index is at most `stable`.
    pub(super) fn next(&self, stable: u64) -> Next {
        let mut state = self.state.lock();
        if let Some(why) = state.gap.take() {
            return Next::Gap(why);
        }
        match state.pending.pop_front() {
            Some((index, message)) if index <= stable => {
                state.bytes -= memory_of(&message);
                Next::Deliver(index, message)
            }
            Some((index, message)) => {
                state.pending.push_front((index, message));
                Next::Unstable(index)
            }
            None => {
                state.clear();
                Next::Empty
            }
        }
    }
}
