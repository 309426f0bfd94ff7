//! Lets the times to live of keys run during an [outage](crate::raft::downtime).

use super::BackingMachine;
use crate::raft::LogPosition;
use crate::raft::downtime::{ClockRecord, WallOffset};

impl BackingMachine {
    /// Returns the offset from the last [`ClockRecord`].
    pub fn wall_offset(&self) -> Option<WallOffset> {
        self.wall_offset
    }

    /// Stores the offset of the wall clocks, and subtracts the time of an outage from all relative
    /// times to live. Returns whether any time was subtracted, which may have expired any key.
    pub fn record_clocks(&mut self, at: LogPosition, record: ClockRecord) -> bool {
        let missed_ms = record.apply(&mut self.wall_offset);
        if missed_ms == 0 {
            return false;
        }
        self.records.skipped = self.records.skipped.saturating_add(missed_ms);
        self.records.touched.is_all = true;
        // Effects that were computed before this entry may rely on keys that have expired now. The
        // new index makes their guard fail.
        self.index = at.index;
        self.writes.pieces = None;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::op::Key;
    use crate::cache::records::{Record, Traits};

    const NOW: u64 = 1_800_000_000_000;

    fn resume_at(machine: &mut BackingMachine, wall_ms: u64) {
        let offset = Some(WallOffset::of_reading(wall_ms, 0, 0));
        let at = LogPosition { index: machine.index() + 1, term: 1, t_ms: 0 };
        machine.record_clocks(at, ClockRecord { offset, follows_outage: true });
    }

    #[test]
    fn outages_and_restores_shorten_times_to_live() {
        let key = Key::parse("key", "k").unwrap();
        let record = Record { version: 1, until: Some(8_000), ..Record::default() };
        let left = |it: &BackingMachine| it.records.ttl_ms(0, it.records.get(0, &key)?);
        let mut lost = BackingMachine::new();
        resume_at(&mut lost, NOW);
        lost.records.put(key.clone(), &record, Traits::default());
        let guard = lost.guard(1);
        resume_at(&mut lost, NOW + 3_050);
        assert_eq!(left(&lost), Some(5_000));
        assert_ne!(lost.guard(1), guard, "effects from before the outage are discarded");

        for (wall_ms, left_ms) in [(NOW + 5_100, Some(3_000)), (NOW + 9_000, None)] {
            let mut new = BackingMachine::new();
            resume_at(&mut new, wall_ms);
            let restored = new.restore_backup(lost.backup(0), 0).unwrap();
            assert_eq!((left(&restored), restored.wall_offset()), (left_ms, new.wall_offset()));
        }
    }
}
