//! Applies the steps of the [import from Redis](crate::cache::import).

use super::BackingMachine;
use crate::cache::command::CommandResult;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::import::{Change, Entry, Fence, Footprint, Phase, Progress, Status, Step};
use crate::cache::marks::{Mark, Marks};
use crate::cache::records::{Record, Records, Traits};

impl BackingMachine {
    /// Returns the state of the import from Redis.
    pub fn import(&self) -> &Progress {
        &self.import
    }

    /// Pins the keys outside the declared places, so that the import leaves out none of them.
    pub fn pin_data(&self, entries: &mut [Entry]) {
        for entry in entries {
            entry.is_pinned |= !self.records.evictable.declared.contains(&entry.key);
        }
    }

    /// Returns `Is(false)` if the step does not apply now, and `Full` if its page does not fit.
    /// Neither changes anything.
    pub(super) fn execute_import(&mut self, step: &Step) -> CommandResult {
        if !self.accepts_import_step(step) {
            return CommandResult::Is(false);
        }
        if !self.has_room_for_page(&step.change) {
            return CommandResult::Full { used: self.memory_bytes(), limit: self.limit };
        }
        self.import.position += 1;
        self.import.status.obstacle = None;
        match &step.change {
            Change::Begin => {
                self.import.attempt += 1;
                self.drop_imported_data(Phase::Checking);
            }
            Change::Block(obstacle) => self.import.status.obstacle = Some(obstacle.clone()),
            Change::State { policy, version, unstored_versions, keys } => {
                self.policy = policy.or(self.policy);
                self.record_version(version.saturating_add(*unstored_versions));
                self.import.claimed_version = self.import.claimed_version.max(*version);
                self.import.status.keys = *keys;
                self.import.status.phase = Phase::Keys;
            }
            Change::Keys { entries, cursor } => {
                for entry in entries {
                    self.import_key(entry);
                }
                self.evict_oldest_imported_keys();
                self.import.cursor.clone_from(cursor);
                if cursor.is_none() {
                    self.import.status.phase = Phase::Fences;
                }
            }
            Change::Fences(fences) => {
                for fence in fences {
                    self.import_fence(fence);
                }
                self.evict_oldest_imported_keys();
            }
            Change::Finish => {
                // Only a Redis without a cache ends the import this early, and it was not claimed.
                self.import.status.is_released = self.import.status.phase == Phase::Checking;
                self.import.status.phase = Phase::Imported;
                self.open();
            }
            Change::Skip => {
                self.drop_imported_data(Phase::Skipped);
                self.open();
            }
            Change::Release => self.import.status.is_released = true,
        }
        CommandResult::Is(true)
    }

    fn accepts_import_step(&self, step: &Step) -> bool {
        let phase = self.import.status.phase;
        let is_in_order = match step.change {
            Change::Begin | Change::Skip => self.is_new(),
            Change::Block(_) => self.import.is_running(),
            Change::State { .. } => phase == Phase::Checking,
            Change::Keys { .. } => phase == Phase::Keys,
            Change::Fences(_) => phase == Phase::Fences,
            Change::Finish => matches!(phase, Phase::Checking | Phase::Fences),
            Change::Release => matches!(phase, Phase::Imported | Phase::Skipped),
        };
        is_in_order && (step.position == self.import.position || step.change == Change::Skip)
    }

    fn has_room_for_page(&self, change: &Change) -> bool {
        let mut size =
            Footprint { keys: 0, bytes: self.memory_bytes(), pinned_bytes: self.pinned_bytes() };
        if let Change::Keys { entries, .. } = change {
            for entry in entries {
                size.add_key(entry);
            }
        } else if let Change::Fences(fences) = change {
            for (key, _) in fences.iter().filter(|(key, _)| !self.marks.by_key.contains_key(key)) {
                size.add_fence(key);
            }
        } else {
            return true;
        }
        size.needed_above(self.limit, self.policy.unwrap_or_default()).is_none()
    }

    fn drop_imported_data(&mut self, phase: Phase) {
        let clock = self.records.clock;
        self.records = Records::default();
        self.records.clock = clock;
        self.apply_declared_places();
        self.marks = Marks::default();
        self.import.cursor = None;
        self.import.status = Status { phase, ..Status::default() };
    }

    fn import_key(&mut self, entry: &Entry) {
        let removed_at =
            entry.kept_ms.map(|ms| (self.now_ms + self.records.skipped).saturating_add(ms.max(1)));
        // A stale value may have expired before the time of this cluster began.
        let until = removed_at.map(|at| at.saturating_sub(entry.stale_ms).max(1));
        let stale_ms = removed_at.zip(until).map_or(0, |(removed_at, until)| removed_at - until);
        let record = Record {
            value: entry.value.clone(),
            version: entry.version,
            until,
            last: entry.last,
            set_at: entry.set_at,
            value_at: entry.value_at,
            ..Record::default()
        };
        self.records.put(
            entry.key.clone(),
            &record,
            Traits { is_pinned: entry.is_pinned, stale_ms },
        );
        self.record_version(entry.version);
        self.import.status.copied += 1;
    }

    /// A key that is missing counts as deleted just now, which can only extend its fence.
    fn import_fence(&mut self, (key, token): &Fence) {
        let mut mark = Mark::default();
        let edit = Edit { fence: Some(*token), ..Edit::new(EditKind::Touch) };
        if mark.pass(&edit, |_, _| false).is_ok() {
            let record = self.records.get(self.now_ms, key);
            let end = record.map_or(Some(self.now_ms), |record| self.records.expiry_time(record));
            mark.set_fence_expiry_after_key(end);
            self.marks.put(key, mark);
        }
    }

    /// Redis has no use counts, so the keys that were changed last are the best ones to keep.
    fn evict_oldest_imported_keys(&mut self) {
        while self.limit > 0
            && self.memory_bytes() > self.limit
            && let Some((_, oldest)) = { self.records.unpinned().starting_at(0).next().cloned() }
        {
            self.remove_key(&oldest);
            self.import.status.left_out += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::command::Command;
    use crate::cache::eviction::Policy;
    use crate::cache::machine::Batch;
    use crate::cache::op::{Key, Value};
    use crate::raft::LogPosition;

    const DONE: CommandResult = CommandResult::Is(true);
    const IGNORED: CommandResult = CommandResult::Is(false);
    const NOW_MS: u64 = 100;

    fn key(name: &str) -> Key {
        Key::parse("key", name).unwrap()
    }

    fn entry(name: &str, version: u64, is_pinned: bool) -> Entry {
        Entry {
            key: key(name),
            value: Value::default(),
            version,
            set_at: 0,
            value_at: 0,
            last: (0, None),
            kept_ms: Some(60_000),
            stale_ms: 0,
            is_pinned,
        }
    }

    fn last_page(entries: &[Entry]) -> Change {
        Change::Keys { entries: entries.to_vec(), cursor: None }
    }

    fn execute(machine: &mut BackingMachine, command: Command) -> CommandResult {
        let at = LogPosition { term: 1, index: machine.index() + 1, t_ms: NOW_MS };
        machine.apply(at, &Batch { commands: vec![command], limit: machine.limit }).remove(0)
    }

    fn step(machine: &mut BackingMachine, change: Change) -> CommandResult {
        let position = machine.import().position;
        execute(machine, Command::Import(Step { position, change }))
    }

    /// Returns a machine that is ready for the first page, and has room for `keys` short keys.
    fn copying(policy: Policy, keys: u64) -> BackingMachine {
        let mut one = Footprint::default();
        one.add_key(&entry("a", 1, false));
        let mut machine = BackingMachine { limit: keys * one.bytes, ..BackingMachine::new() };
        assert_eq!(step(&mut machine, Change::Begin), DONE);
        let state = Change::State { policy: Some(policy), version: 50, unstored_versions: 5, keys };
        assert_eq!(step(&mut machine, state), DONE);
        machine
    }

    fn names(machine: &BackingMachine) -> Vec<&str> {
        machine.records.by_key.iter().map(|(key, _)| key.as_str()).collect()
    }

    #[test]
    fn store_opens_only_after_the_last_page() {
        let mut machine = copying(Policy::Evict, 9);
        assert_eq!(execute(&mut machine, Command::Open), IGNORED);
        assert_eq!(step(&mut machine, Change::Finish), IGNORED);
        assert_eq!(step(&mut machine, last_page(&[entry("a", 1, false)])), DONE);
        assert!(!machine.is_open());
        assert_eq!(step(&mut machine, Change::Finish), DONE);
        assert!(machine.is_open());
        assert_eq!(machine.latest_version(), 55);
        for change in [Change::Begin, Change::Skip] {
            assert_eq!(step(&mut machine, change), IGNORED);
        }
        assert_eq!(names(&machine), ["a"]);
    }

    #[test]
    fn repeated_page_has_no_effect() {
        let mut machine = copying(Policy::Evict, 9);
        let change = Change::Keys { entries: vec![entry("a", 1, false)], cursor: Some(key("a")) };
        let page = Command::Import(Step { position: machine.import().position, change });
        assert_eq!(execute(&mut machine, page.clone()), DONE);
        assert_eq!(execute(&mut machine, page), IGNORED);
        assert_eq!(machine.import().status.copied, 1);
    }

    #[test]
    fn new_attempt_and_skip_drop_what_was_copied() {
        for (change, is_open) in [(Change::Begin, false), (Change::Skip, true)] {
            let mut machine = copying(Policy::Evict, 9);
            step(&mut machine, last_page(&[entry("a", 1, false)]));
            step(&mut machine, Change::Fences(vec![(key("a"), 8)]));
            assert_eq!(step(&mut machine, change), DONE);
            assert_eq!((machine.memory_bytes(), machine.is_open()), (0, is_open));
            assert_eq!(machine.import().claimed_version, 50);
        }
    }

    #[test]
    fn full_store_keeps_pins_fences_and_the_newest_values() {
        let mut machine = copying(Policy::Evict, 3);
        let values = [("a", 4), ("b", 2), ("c", 3)].map(|(name, at)| entry(name, at, false));
        step(&mut machine, last_page(&[&values[..], &[entry("d", 1, true)]].concat()));
        assert_eq!(names(&machine), ["a", "c", "d"]);
        step(&mut machine, Change::Fences(vec![(key("b"), 8)]));
        assert_eq!(names(&machine), ["a", "d"]);
        assert!(machine.marks.get(NOW_MS, &key("b")).fence.is_some());
        assert_eq!(machine.import().status.left_out, 2);
    }

    #[test]
    fn page_is_refused_if_the_policy_cannot_make_room() {
        for (policy, is_pinned) in
            [(Policy::Evict, true), (Policy::Refuse, false), (Policy::Legacy, false)]
        {
            let mut machine = copying(policy, 1);
            let page = last_page(&[entry("a", 1, is_pinned), entry("b", 2, is_pinned)]);
            assert!(matches!(step(&mut machine, page), CommandResult::Full { .. }), "{policy:?}");
            assert_eq!((machine.memory_bytes(), machine.import().status.phase), (0, Phase::Keys));
        }
    }

    #[test]
    fn stale_value_stays_expired_for_the_rest_of_its_window() {
        let mut machine = copying(Policy::Evict, 9);
        let stale = Entry { kept_ms: Some(1_000), stale_ms: 9_000, ..entry("a", 1, false) };
        step(&mut machine, last_page(&[stale]));
        assert!(machine.records.get(NOW_MS, &key("a")).is_none());
        assert!(machine.records.get_stale(NOW_MS + 999, &key("a")).is_some());
        assert!(machine.records.get_stale(NOW_MS + 1_000, &key("a")).is_none());
    }
}
