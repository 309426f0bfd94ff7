//! Executes Redis transactions, also those that are refused or [late](crate::cache::stream::late).

use std::collections::BTreeMap;

use crate::cache::effect::{Cause, Content, Effect};
use crate::cache::eviction::Policy;
use crate::cache::keyspace::{Keyspace, Stop};
use crate::cache::op::Key;
use crate::cache::stream::late::{Age, Position};
use crate::cache::stream::{Refusal, Transaction, WriteResult};
use crate::resp::call::Call;
use crate::resp::table::Intent;

/// What the commands of a transaction mean to do to one key.
#[derive(Default)]
struct Intents<'a> {
    replaces: bool,
    removes: bool,
    /// Whether a command reads the key.
    reads: bool,
    /// The last command that sets a time to live.
    expire: Option<&'a Call>,
}

impl Intents<'_> {
    /// Returns whether the client expects the previous value to be gone.
    const fn outdates(&self) -> bool {
        self.replaces || self.removes
    }

    /// Returns whether the client reads the value in order to take it out, as from a buffer.
    const fn consumes(&self) -> bool {
        self.reads && self.removes && !self.replaces
    }
}

fn intents_by_key(transaction: &Transaction) -> BTreeMap<Key, Intents<'_>> {
    let mut all = BTreeMap::<Key, Intents<'_>>::new();
    for call in transaction.calls.iter().filter(|call| !call.is_read()) {
        let intent = call.intent();
        for key in call.keys() {
            let intents = all.entry(key).or_default();
            intents.replaces |= intent == Intent::Replace;
            intents.removes |= intent == Intent::Remove;
            intents.expire = (intent == Intent::Expire).then_some(call).or(intents.expire);
        }
    }
    for key in transaction.calls.iter().filter(|call| call.is_read()).flat_map(Call::keys) {
        all.entry(key).and_modify(|intents| intents.reads = true);
    }
    all
}

impl Keyspace<'_> {
    pub(super) fn execute_transaction(
        &mut self,
        transaction: &Transaction,
        late: Option<Position>,
    ) -> Result<WriteResult, Stop> {
        let done = self.atomically(|keyspace| match late {
            None => keyspace.run(transaction),
            Some(position) => keyspace.run_late(transaction, position),
        });
        if matches!(&done, Err(Stop::Refused(why)) if !matches!(why, Refusal::Denied(_) | Refusal::ScriptFlushes))
        {
            // Frameworks ignore the error, and would then read the old values. A value that the
            // client wanted to take out is not outdated, and evicting it would lose it unread.
            self.atomically(|keyspace| {
                let intents = intents_by_key(transaction);
                for (key, _) in intents.iter().filter(|(_, it)| it.outdates() && !it.consumes()) {
                    if keyspace.spend(1).is_ok() && keyspace.age(key, late) != Some(Age::Newer) {
                        keyspace.evict_outdated(key);
                    }
                }
            })?;
        }
        done
    }

    /// Returns the age of a key's value, or `None` if the key is missing or the request is not late.
    fn age(&mut self, key: &Key, late: Option<Position>) -> Option<Age> {
        Some(late?.age_of(self.record(key)?))
    }

    /// Returns whether a key holds a collection that a late command can neither delete nor evict,
    /// because it may have both older and newer elements.
    fn must_stay(&mut self, key: &Key, position: Position) -> bool {
        self.record(key).is_some_and(|it| it.collection.is_some())
            && self.age(key, Some(position)) == Some(Age::Unclear)
            && !self.may_evict_outdated(key)
    }

    /// Runs a late transaction to see what it does, undoes it, and repeats what is still safe.
    fn run_late(&mut self, transaction: &Transaction, position: Position) -> WriteResult {
        self.blind_writes = Some(Vec::new());
        let result = self.run(transaction);
        let blind_writes = self.blind_writes.take().unwrap_or_default();
        if result == WriteResult::WatchFailed {
            return WriteResult::Late;
        }
        let (changed, has_other_effects) = self.changed_keys();
        let after: Vec<_> = changed.iter().map(|key| self.entry(key).cloned()).collect();
        self.undo();
        let mut intents = intents_by_key(transaction);
        // A script's write of a key that it has read is conditional, and so outdates nothing.
        for (key, intent) in blind_writes {
            let intents = intents.entry(key).or_default();
            intents.replaces |= intent == Intent::Replace;
            intents.removes |= intent == Intent::Remove;
        }
        // Skipping a key looks like an eviction, which only an evicting cache may do. A transaction
        // that only deletes can be split, unless it would leave a collection behind.
        let evicts = self.policy == Policy::Evict && !intents.keys().any(|key| self.is_exempt(key));
        let may_skip = !has_other_effects
            && (evicts || !transaction.may_add_data())
            && !intents.iter().any(|(key, it)| it.outdates() && self.must_stay(key, position));
        let ages: Vec<_> = changed.iter().map(|key| self.age(key, Some(position))).collect();
        let is_safe = |((key, age), after): ((&Key, &Option<Age>), &Option<_>)| {
            *age == Some(Age::Older)
                || (may_skip && intents.get(key).is_some_and(Intents::outdates))
                || (age.is_none() && after.is_none())
        };
        let runs = !has_other_effects && changed.iter().zip(&ages).zip(&after).all(is_safe);
        for (key, intents) in &intents {
            let age = self.age(key, Some(position));
            if age != Some(Age::Newer) && !(runs && age == Some(Age::Older)) {
                self.skip_late_commands(key, intents, may_skip);
            }
        }
        for ((key, age), after) in changed.iter().zip(ages).zip(after) {
            match after {
                _ if !runs || age != Some(Age::Older) => {}
                Some(entry) => self.write_again(key, entry),
                None => drop(self.delete(key)),
            }
        }
        // A flush removes all values that exist when it runs, whatever else is skipped.
        for call in transaction.calls.iter().filter(|call| call.is_flush()) {
            self.run(&Transaction {
                rights: transaction.rights.clone(),
                ..Transaction::new([call.clone()])
            });
        }
        WriteResult::Late
    }

    /// Returns the keys that the current transaction has changed, and whether it has effects that
    /// cannot be repeated key by key.
    fn changed_keys(&self) -> (Vec<Key>, bool) {
        let mut keys = Vec::new();
        // Popping the last element is logged as a delete, but would lose that element for good.
        let mut has_other_effects = self.drains();
        for effect in self.pending_effects() {
            match effect {
                Effect::Write { content: Content::Edit(_) | Content::Copy(_), .. }
                | Effect::Hide { .. }
                | Effect::Remember { .. }
                | Effect::Results { .. }
                | Effect::Publish(_) => {
                    has_other_effects = true;
                }
                Effect::Write { key, .. } | Effect::Remove { key, cause: Cause::Deleted(_) } => {
                    keys.push(key.clone());
                }
                Effect::Remove { .. } | Effect::Mark { .. } | Effect::Script(_) => {}
            }
        }
        keys.sort();
        keys.dedup();
        (keys, has_other_effects)
    }

    /// Handles a key on which late commands do not run, and whose value is not newer. Without
    /// `may_delete`, the value stays unless it can be evicted.
    fn skip_late_commands(&mut self, key: &Key, intents: &Intents<'_>, may_delete: bool) {
        // A collection that is not older has elements that were added after the command was sent.
        if intents.removes && may_delete && self.held(key).kind.is_none() {
            self.delete(key);
        } else if intents.outdates() {
            self.evict_outdated(key);
        } else if let Some(expire) = intents.expire.filter(|_| self.held(key).ttl_ms.is_none()) {
            // The value may come from an earlier command of the same pipeline, and must not stay
            // without the time to live that was sent with it.
            self.run(&Transaction {
                rights: self.rights.clone(),
                ..Transaction::new([expire.clone()])
            });
        } else if !self.exists(key) {
            self.cancel_load(key);
        }
    }
}
