//! Records a log of random commands at random times, mixed with elections, restarts and restored
//! backups.

use dsync_core::compat::format::Format;
use dsync_core::node::ClusterId;
use dsync_core::protocol::unique_numbers::{CountFrom, Origin};
use dsync_core::raft::LogPosition;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::covered::{FIFTH, SEVENTH, SIXTH};
use super::machine::Machine;
use super::recording::{Entry, Input, PART, Part, Recording};
use super::replay::{Outcome, with_format};
use super::script::Script;

/// The number of log entries between two backups.
const BACKUP_EVERY: usize = 900;
/// Number of entries between taking a backup and restoring it, so that much has changed in between.
const BACKUP_AGE: usize = 150;
/// Number of entries after which the backups of yet another cluster are restored.
const OTHER_EVERY: usize = 300;
/// The offsets at which another cluster's first backup, a later backup, and the first backup again
/// are restored.
const OTHER_FIRST: usize = 60;
const OTHER_LATER: usize = 63;
const OTHER_AGAIN: usize = 110;
/// The wall-clock times of two leaders. They are far in the future, because the random clients
/// raise the counters well above the present time.
const LEADER_CLOCKS_MS: [u64; 2] = [4_000_000_000_000, 4_100_000_000_000];

/// A generator of commands for a state machine, which simulates clients that react to their
/// answers.
pub trait Source {
    /// The state machine that receives the commands.
    type Machine: Machine;

    /// Creates the clients from a seed, for a cluster with the given format.
    fn new(seed: u64, format: Format) -> Self;
    /// Tells the clients the position that the next batch will have.
    fn set_position(&mut self, _at: LogPosition) {}
    /// Returns the next batch of commands.
    fn batch(&mut self, machine: &Self::Machine) -> <Self::Machine as Machine>::Batch;
    /// Passes the results of a batch to the clients.
    fn hear(
        &mut self,
        batch: &<Self::Machine as Machine>::Batch,
        applied: &<Self::Machine as Machine>::Applied,
    );
    /// Adopts the clients of another cluster, whose backup has been restored.
    fn join(&mut self, _others: &Self) {}
    /// Exercises the rules of format 5 that random commands do not reliably reach.
    fn exercise_format_5(_: &mut Script<'_, Self::Machine>) {}
    /// Exercises the rules of format 6 that random commands do not reliably reach.
    fn exercise_format_6(_script: &mut Script<'_, Self::Machine>) {}
    /// Exercises the rules of format 7 that random commands do not reliably reach.
    fn exercise_format_7(_script: &mut Script<'_, Self::Machine>) {}
    /// Returns the commands and outcomes that have not occurred yet.
    fn missing(&self) -> Vec<&'static str>;
}

/// Records a log of random parts in the given format. Since format 5, a scripted part and one more
/// random part follow them.
///
/// # Errors
/// Returns the commands and outcomes that the log does not cover.
pub fn record<S: Source>(
    seed: u64,
    format: Format,
    parts: usize,
) -> Result<Recording, Vec<&'static str>> {
    let mut cluster = Cluster::<S>::new(seed, format);
    let mut parts: Vec<Part> = (0..parts).map(|_| cluster.record_random_part()).collect();
    if format >= FIFTH {
        parts.push(cluster.scripted_part()?);
        // This lets a replay continue from a snapshot of the scripted state.
        parts.push(cluster.record_random_part());
    }
    let missing = cluster.source.missing();
    if missing.is_empty() { Ok(Recording { format: format.0, parts }) } else { Err(missing) }
}

struct Cluster<S: Source> {
    rng: StdRng,
    format: Format,
    source: S,
    machine: S::Machine,
    at: LogPosition,
    entries: usize,
    backup: Vec<u8>,
    /// Another cluster, whose backups are restored into this one.
    other: Option<Box<Self>>,
    outcome: Outcome,
}

impl<S: Source> Cluster<S> {
    fn new(seed: u64, format: Format) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            format,
            source: S::new(seed, format),
            machine: with_format(S::Machine::default(), format.0),
            at: LogPosition { index: 1, term: 1, t_ms: 10_000 },
            entries: 0,
            backup: Vec::new(),
            other: None,
            outcome: Outcome::default(),
        }
    }

    fn record_random_part(&mut self) -> Part {
        let entries = (0..PART).map(|_| self.record_random_entry()).collect();
        let (state, answers) = self.outcome.take_hashes(&self.machine);
        Part { entries, state, answers }
    }

    fn scripted_part(&mut self) -> Result<Part, Vec<&'static str>> {
        let [first_ms, second_ms] = LEADER_CLOCKS_MS;
        let cluster = ClusterId::formed_at(self.format, self.rng.random());
        let origin = Origin::new(cluster, CountFrom::Clock, first_ms);
        // The last leader's clock may be behind the machine's, which would shorten scripted delays.
        self.at.t_ms += 60_000;
        let mut script = Script::new(&mut self.machine, &mut self.at);
        script.start_term(origin);
        if self.format >= SIXTH {
            S::exercise_format_6(&mut script);
        }
        if self.format >= SEVENTH {
            S::exercise_format_7(&mut script);
        }
        S::exercise_format_5(&mut script);
        script.start_term(origin.advanced_to(second_ms));
        script.finish()
    }

    fn record_random_entry(&mut self) -> Entry {
        self.advance_position();
        self.entries += 1;
        if self.chance(1) {
            self.restart_from_snapshot();
        }
        let asked = match (self.entries % BACKUP_EVERY, self.entries % OTHER_EVERY) {
            (0, _) => {
                self.backup = self.machine.snapshot();
                self.apply_next_batch()
            }
            (BACKUP_AGE, _) if !self.backup.is_empty() => {
                let state = std::mem::take(&mut self.backup);
                self.restore_backup(state)
            }
            (_, step @ (OTHER_FIRST | OTHER_LATER | OTHER_AGAIN)) => {
                self.restore_foreign_backup(step)
            }
            _ => self.apply_next_batch(),
        };
        let LogPosition { index, term, t_ms } = self.at;
        Entry { index, term, t_ms, asked }
    }

    /// Returns true with a probability of `percent` percent.
    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Advances to the next log index. The time often stays the same, and often jumps to the next
    /// deadline.
    fn advance_position(&mut self) {
        self.at.index += 1;
        let now = self.at.t_ms;
        let due = self.machine.next_deadline().unwrap_or(now).max(now);
        self.at.t_ms = match self.rng.random_range(0..100) {
            0..=34 => now,
            35..=64 => now + self.rng.random_range(0..60),
            65..=84 => now + self.rng.random_range(0..900),
            85..=87 => now + self.rng.random_range(0..5_000),
            88..=91 => due.saturating_sub(1).max(now),
            _ => due,
        };
        if self.chance(1) {
            // Elect a new leader, whose clock may be behind. Its first entry is empty, and does not
            // reach the state machine.
            self.at.term += 1;
            self.at.index += 1;
            self.at.t_ms = self.at.t_ms.saturating_sub(self.rng.random_range(0..2_000));
        }
    }

    fn apply_next_batch(&mut self) -> Input {
        self.source.set_position(self.at);
        let batch = self.source.batch(&self.machine);
        let applied = self.machine.apply(self.at, &batch);
        self.outcome.hash_answers(&S::Machine::answers(&applied));
        self.source.hear(&batch, &applied);
        Input::Batch(postcard::to_stdvec(&batch).expect("a batch can be encoded"))
    }

    /// Restores the machine from its own snapshot, as a restart does, and asserts that nothing was
    /// lost.
    fn restart_from_snapshot(&mut self) {
        let restored = S::Machine::restore(&self.machine.snapshot());
        let restored =
            with_format(restored.expect("a machine takes its own snapshot"), self.format.0);
        assert_eq!(restored, self.machine, "a snapshot does not have all of the state");
        self.machine = restored;
    }

    /// Creates an unrelated cluster, which has this or an earlier format and a shorter or longer
    /// log.
    fn unrelated_cluster(&mut self) -> Self {
        let format = Format(self.rng.random_range(1..=self.format.0 + 1)).min(self.format);
        let mut other = Self::new(self.rng.random_range(1_000..1_000_000), format);
        if self.entries > OTHER_EVERY && self.chance(50) {
            other.at.index += 2 * self.at.index;
        }
        other.backup = other.state_after(OTHER_FIRST);
        other
    }

    fn state_after(&mut self, entries: usize) -> Vec<u8> {
        for _ in 0..entries {
            self.advance_position();
            self.apply_next_batch();
        }
        self.machine.snapshot()
    }

    fn restore_foreign_backup(&mut self, step: usize) -> Input {
        let known = self.other.take().filter(|_| step != OTHER_FIRST);
        let mut other = known.unwrap_or_else(|| Box::new(self.unrelated_cluster()));
        let state = if step == OTHER_LATER { other.state_after(4) } else { other.backup.clone() };
        self.source.join(&other.source);
        self.other = Some(other);
        self.restore_backup(state)
    }

    fn restore_backup(&mut self, state: Vec<u8>) -> Input {
        // The real floor is similar: the Unix time in seconds, times about a million.
        let floor = (1_700_000_000 + self.at.index) << 20;
        let restored = self.machine.restore_backup(floor, &state);
        self.machine = with_format(restored.expect("a machine takes a backup"), self.format.0);
        Input::Backup { floor, state }
    }
}
