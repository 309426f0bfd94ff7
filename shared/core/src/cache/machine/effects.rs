//! Applies the [effects](crate::cache::effect) of writes. The machine refuses none of them, because
//! the executor has decided for exactly this state.

use super::{BackingMachine, LastBatch};
use crate::cache::effect::{Cause, Content, Effect, Effects, Guard, Piece, Stamp};
use crate::cache::largest::LargeKeys;
use crate::cache::op::{Bytes, Key};
use crate::cache::records::{Record, Trace};
use crate::cache::removal::Removal;
use crate::collections::vec_map::VecMap;

impl BackingMachine {
    /// Returns the guard for effects that the leader of `term` computes now. It identifies this
    /// state, so that the effects are never applied to another.
    pub(in crate::cache) const fn guard(&self, term: u64) -> Guard {
        Guard { term, index: self.index, version: self.version }
    }

    /// Buffers one piece of a proposal's effects, which may span several log entries, and applies
    /// them all after the last piece. `guard` describes the state before the piece's entry. Returns
    /// false if the piece is discarded, as when it was computed for another state.
    pub(super) fn apply_piece(&mut self, guard: Guard, piece: &Piece) -> bool {
        let buffered = self.writes.pieces.take().filter(|_| piece.number > 0);
        let (first, mut pieces) = buffered.unwrap_or((guard, Vec::new()));
        let expected = Guard { index: first.index, ..guard };
        if piece.guard != expected || piece.guard != first || piece.number != pieces.len() {
            return false;
        }
        pieces.push(piece.bytes.clone());
        if !piece.is_last {
            self.writes.pieces = Some((first, pieces));
            return true;
        }
        let effects = match pieces.as_slice() {
            [only] => postcard::from_bytes(only.as_slice()),
            all => {
                postcard::from_bytes(&all.iter().map(Bytes::as_slice).collect::<Vec<_>>().concat())
            }
        };
        effects.map(|effects| self.apply_effects(guard.term, effects)).is_ok()
    }

    fn apply_effects(&mut self, term: u64, Effects { version, clock, list }: Effects) {
        (self.streams.term_start, self.streams.term) = (self.term_start(term), term);
        self.streams.old_senders = VecMap::default();
        self.records.clock = clock;
        self.early_evictions.0.mark(self.now_ms, self.version);
        let before = self.version;
        self.record_version(version);
        let (mut begun, mut deleted) = (Vec::new(), Vec::new());
        for effect in list {
            match effect {
                Effect::Write { key, content, stamp } => self.apply_write(key, &content, &stamp),
                Effect::Remove { key, cause } => {
                    self.apply_removal(&key, cause);
                    deleted.extend(matches!(cause, Cause::Deleted(_)).then_some(key));
                }
                Effect::Name { key, name } => {
                    let (traits, name) = (self.records.traits(&key), Some(name));
                    self.records.update(key, traits, |record| Some(Record { name, ..record? }));
                }
                Effect::Pop { id, pop: Some(pop) } => drop(self.pops.insert(id, pop)),
                Effect::Pop { id, pop: None } => drop(self.pops.remove(&id)),
                Effect::Script(change) => self.scripts.apply(&change),
                Effect::Mark { key, mark } => self.marks.put(&key, mark),
                Effect::Hide { removal, is_counted, replaces } => {
                    if let Some(earlier) = replaces {
                        self.end_removal(earlier);
                    }
                    begun.push(removal.id);
                    self.begin_sweep(removal.id, is_counted);
                    self.drop_pops(&removal);
                    self.begin_removal(removal, before);
                }
                Effect::Remember { id, outcome, version } => {
                    self.writes.remembered.insert(self.now_ms, self.index, id, (outcome, version));
                }
                Effect::Publish(message) => self.messages.0.push(message),
                Effect::Results { sender, number, accepted_ms, results } => {
                    // The results of a batch follow its effects, and name their sender.
                    for key in std::mem::take(&mut deleted) {
                        self.records.removed.add(&key, Trace::of_delete(version, sender.node));
                    }
                    let id = (sender.incarnation, number);
                    let executed = (term, self.now_ms);
                    let last = LastBatch { id, results: Some(results), executed, accepted_ms };
                    self.writes.senders.insert(sender.node, last);
                }
            }
        }
        for id in begun {
            self.sweep_some(id, &mut 0);
        }
    }

    fn drop_pops(&mut self, removal: &Removal) {
        for (id, pop) in self.pops.clone() {
            if id <= removal.up_to && removal.scope.contains(pop.key.as_str(), &[]) {
                self.pops.remove(&id);
            }
        }
    }

    fn apply_write(&mut self, key: Key, content: &Content, stamp: &Stamp) {
        let (mut large, mut list) = (None, None);
        let name = key.clone();
        let mut after = |before| {
            let mut record: Record = content.apply(before)?;
            stamp.apply(&mut record);
            large = Some(record.cost(&name)).filter(|bytes| LargeKeys::is_large(*bytes));
            list = record.lasting_list_length();
            Some(record)
        };
        match content {
            Content::Patch(..) | Content::Same | Content::Edit(_) => {
                self.records.update(key, stamp.traits, after);
            }
            Content::Value(_) | Content::Copy(_) => {
                let source = if let Content::Copy(from) = content { Some(from) } else { None };
                let source = source.and_then(|from| self.records.by_key.get(from).cloned());
                if let Some(record) = after(source) {
                    self.records.put(key, &record, stamp.traits);
                }
            }
        }
        match list {
            Some(length) => self.backlogs.0.record(self.now_ms, &name, length),
            None => self.backlogs.0.forget(&name),
        }
        if let Some(bytes) = large {
            self.large_keys.0.record(name, bytes);
        }
    }

    fn apply_removal(&mut self, key: &Key, cause: Cause) {
        match cause {
            Cause::Deleted(None) => {}
            Cause::Deleted(Some(last)) => self.records.add_tombstone(self.now_ms, key, last),
            Cause::Expired => self.records.expired = self.records.expired.saturating_add(1),
            Cause::Evicted => {
                self.evicted = self.evicted.saturating_add(1);
                if let Some(record) = self.records.by_key.get(key)
                    && let Some(until) = self.records.clocks().expiry_time(record)
                {
                    self.early_evictions.0.record(self.now_ms, key, record.version, until);
                }
            }
            Cause::Hidden => drop(self.count_hidden(key)),
        }
        self.large_keys.0.forget(key);
        self.backlogs.0.forget(key);
        self.records.remove(key);
    }
}
