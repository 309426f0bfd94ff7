//! Groups adjacent commands that the script can execute together.

use super::encode::operation;
use crate::queue::{BATCH_BYTES_MAX, BATCH_MAX, Command, check};

/// Kinds of commands that are executed together, in the best order for the commands of one call:
/// pushes before pops, and all commands of a kind together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A push.
    Push,
    /// An ack that has no result and is not late.
    Ack,
    /// A nack, reject, release, postponement or lease extension.
    Settle,
    /// Any other command, executed alone.
    Single,
    /// A pop.
    Pop,
}

/// A group of adjacent commands that the script executes together, identified by their positions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) kind: Kind,
    /// Whether the commands have keys under which their replies are cached.
    pub(super) once: bool,
    /// How much longer than usual those replies are cached.
    pub(super) extension_ms: u64,
    is_follow_up: bool,
    pub(super) places: Vec<usize>,
}

/// Groups the valid commands into runs, preserving their order.
pub(super) fn group_into_runs(commands: &[Command]) -> Vec<Run> {
    let mut all: Vec<Run> = Vec::new();
    let (mut size, mut bytes) = (0, 0);
    for (place, command) in commands.iter().enumerate() {
        if check(command).is_err() {
            continue;
        }
        let kind = Kind::of(command);
        let items = command.items().max(1);
        let once = matches!(command, Command::Once { .. });
        let extension_ms = if once { command.reply_extension_ms() } else { 0 };
        let is_follow_up = command.is_push_from_running_job();
        let joins = |run: &Run| {
            (run.kind, run.once, run.is_follow_up) == (kind, once, is_follow_up)
                && run.extension_ms == extension_ms
                && kind != Kind::Single
        };
        let more = command.size();
        let fits = size + items <= BATCH_MAX && bytes + more <= BATCH_BYTES_MAX;
        // Only the jobs of a restore may ignore the memory limit.
        let previous = all.last().and_then(|run| commands.get(*run.places.last()?));
        let is_alike =
            previous.map(Command::is_restoring_push) == Some(command.is_restoring_push());
        match all.last_mut() {
            Some(run) if joins(run) && fits && is_alike => {
                (size, bytes) = (size + items, bytes + more);
                run.places.push(place);
            }
            _ => {
                (size, bytes) = (items, more);
                all.push(Run { kind, once, extension_ms, is_follow_up, places: vec![place] });
            }
        }
    }
    all
}

impl Kind {
    /// Returns the kind of `command`.
    pub fn of(command: &Command) -> Self {
        operation(command).kind
    }
}
