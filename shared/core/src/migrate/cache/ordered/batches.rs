//! Replays numbered batches of writes.

use serde::{Deserialize, Serialize};

use super::late::{self, Age, Position};
use super::message::{BatchResult, Late, REPLY_BYTES, Request, Write, WriteBatch, WriteResult};
use crate::cache::command::{CommandResult, WriteId};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::{Policy, old_key_count};
use crate::cache::item::Expiry;
use crate::cache::machine::BackingMachine;
use crate::cache::op::{Key, Op, Outcome};
use crate::cache::removal::Scope;
use crate::limits::tunable_limit::TunableLimit;
use crate::migrate::cache::merged_write_ends_with;
use crate::migrate::cache::write::Acceptance;
use crate::node::RaftId;
use crate::protocol::name::Name;

/// How long the result of a node's last batch is kept. It is longer than a node resends a batch.
const RESULT_KEPT_MS: u64 = 6 * late::AGE_MAX_MS;
/// A batch ends once its writes have computed or returned values of this total size.
static BATCH_VALUE_BYTES: TunableLimit = TunableLimit::new("cache: values of a batch", 1, 1 << 20);
/// A batch ends once it has evicted or swept this many keys.
static BATCH_REMOVALS: TunableLimit = TunableLimit::new("cache: removals of a batch", 1, 4_096);

/// The last batch of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBatch {
    /// The incarnation of the node, and the number of the batch.
    id: (u64, u64),
    result: BatchResult,
    /// The cluster time of its execution.
    executed_ms: u64,
    /// The latest acceptance time of any of the node's requests in this term.
    accepted_ms: u64,
}

/// The remaining work budget of a batch.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) value_bytes: usize,
    pub(super) removals: usize,
}

/// The budget of the batch is used up, and the write has changed none of its keys.
#[derive(Debug)]
pub(super) struct Interrupted;

/// The state shared by the writes of one request.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub(super) budget: &'a mut Budget,
    /// Set if the request is late, which means that its caller is no longer waiting for it.
    pub(super) late: Option<Position>,
    sender: RaftId,
    /// The acceptance time to store with new values. It is 0 for a late request, so that its values
    /// never count as newer than those of another late request.
    pub(super) accepted_ms: u64,
    /// The number of bytes that are still available in the reply for the remaining results.
    pub(super) reply_bytes: usize,
}

/// An edit to apply, with what is stored beside its value.
pub(super) struct KeyEdit<'a> {
    pub(super) key: &'a Key,
    pub(super) edit: &'a Edit,
    /// The request id, or 0 for a Redis command.
    pub(super) id: WriteId,
    /// Whether the new value does not depend on the old one.
    pub(super) overwrites: bool,
}

impl BackingMachine {
    pub(crate) fn replay_batch(&mut self, term: u64, batch: &WriteBatch) -> BatchResult {
        let node = batch.sender.node;
        let id = (batch.sender.incarnation, batch.number);
        match self.streams.old_senders.get(&node) {
            Some(last) if last.id == id => return last.result.clone(),
            Some(last) if last.id > id => return BatchResult::Outdated,
            Some(_) | None => {}
        }
        let now = self.now_ms;
        let streams = &mut self.streams;
        let is_new_term = std::mem::replace(&mut streams.term, term) != term;
        if is_new_term {
            streams.term_start = self.version;
        }
        for last in streams.old_senders.values_mut() {
            if is_new_term {
                last.accepted_ms = 0;
            }
            if now.saturating_sub(last.executed_ms) > RESULT_KEPT_MS {
                last.result = BatchResult::Outdated;
            }
        }
        let mut accepted_ms = streams.old_senders.get(&node).map_or(0, |last| last.accepted_ms);
        let result = if streams.is_open {
            self.execute_requests(batch, &mut accepted_ms)
        } else {
            BatchResult::Closed
        };
        let kept = result.without_messages();
        self.streams
            .old_senders
            .insert(node, LastBatch { id, result: kept, executed_ms: now, accepted_ms });
        result
    }

    fn execute_requests(&mut self, batch: &WriteBatch, accepted_ms: &mut u64) -> BatchResult {
        let mut budget =
            Budget { value_bytes: BATCH_VALUE_BYTES.get(), removals: BATCH_REMOVALS.get() };
        // The offset keeps the times positive at a leader that has only just started.
        let received_ms = batch.received_ms.saturating_add(2 * late::AGE_MAX_MS);
        let mut results = Vec::with_capacity(batch.requests.len());
        for request in &batch.requests {
            // A delay in the network makes a request look younger. It must still not look newer
            // than the node's later requests.
            *accepted_ms = received_ms.saturating_sub(request.age_ms).max(*accepted_ms);
            let mut of_request = Vec::with_capacity(request.writes.len());
            let done = self.execute_request(
                request,
                (batch.sender.node, *accepted_ms),
                &mut budget,
                &mut of_request,
            );
            results.push(of_request);
            if done.is_err() {
                break;
            }
        }
        let evicts = self.policy == Some(Policy::Evict) && self.limit > 0;
        let room = evicts.then(|| self.limit.saturating_sub(self.used_bytes()));
        let versions = self.version;
        let index = self.index;
        BatchResult::Done { results: results.into(), versions, room, index }
    }

    fn execute_request(
        &mut self,
        request: &Request,
        (sender, accepted_ms): (RaftId, u64),
        budget: &mut Budget,
        results: &mut Vec<WriteResult>,
    ) -> Result<(), Interrupted> {
        let term_start = self.streams.term_start;
        let request_start = self.version;
        let late = request.late.map(|Late { known, is_in_order }| {
            let in_order_at = is_in_order.then_some(sender);
            Position { known, in_order_at, accepted_ms, term_start, request_start }
        });
        let mut context = Context {
            budget,
            late,
            sender,
            accepted_ms: if late.is_some() { 0 } else { accepted_ms },
            reply_bytes: REPLY_BYTES.saturating_sub(request.reply_bytes),
        };
        for write in &request.writes {
            if context.budget.value_bytes == 0 {
                return Err(Interrupted);
            }
            let result = self.execute_write(write, &mut context)?;
            if result == WriteResult::TooLarge {
                results.push(result);
                break;
            }
            results.push(if late.is_some() { WriteResult::Late } else { result });
        }
        Ok(())
    }

    fn execute_write(
        &mut self,
        write: &Write,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, Interrupted> {
        match write {
            Write::Change(key, op) => {
                let outcome = self.execute_change(key, op, context)?;
                Ok(WriteResult::Changed(outcome, self.item_with_ttl(self.now_ms, key).0.version))
            }
            Write::Transaction(transaction) => self.execute_transaction(transaction, context),
            Write::Remove { id, by, scope, is_counted } => self
                .hide_keys(*id, by, scope, *is_counted, context.budget)
                .map(WriteResult::Removed),
            Write::Refused(keys) => {
                keys.iter().try_for_each(|key| self.remove_outdated(key, true, context))?;
                // Reporting `used` as the limit signals that the disk or the memory is full, rather
                // than the cache's own limit.
                let used = self.used_bytes();
                Ok(WriteResult::Changed(Outcome::Full { used, limit: used }, 0))
            }
        }
    }

    fn execute_change(
        &mut self,
        key: &Key,
        op: &Op,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Interrupted> {
        self.drop_if_hidden(key);
        let last = self.records.last_write(self.now_ms, key);
        if let Some((id, Some(outcome))) = last
            && (id == op.request || merged_write_ends_with(id, op.request))
        {
            return Ok(outcome);
        }
        let edit = op.action.edit();
        let overwrites = !edit.deletes() && late::outdates_value(&edit);
        let as_sent = KeyEdit { key, edit: &edit, id: op.request, overwrites };
        let Some(position) = context.late.filter(|_| !late::is_guarded(&edit)) else {
            return self.apply_edit(&as_sent, &|_| false, context);
        };
        let record = self.records.get(self.now_ms, key);
        let age = record.map(|record| position.age_of(record));
        let adds_ttl = edit.kind == EditKind::Touch
            && edit.expiry != Expiry::Never
            && record.is_some_and(|record| record.until.is_none());
        if age == Some(Age::Older) || (age == Some(Age::Unclear) && adds_ttl) {
            let outcome = self.apply_edit(&as_sent, &|_| false, context)?;
            if !lacks_room(outcome) {
                return Ok(outcome);
            }
        }
        if age == Some(Age::Newer) || !late::outdates_value(&edit) {
            return Ok(Outcome::Unmet(None));
        }
        let Op { request: id, action } = late::outdated_value_removal(op, u64::MAX);
        let removal = KeyEdit { key, edit: &action.edit(), id, overwrites: false };
        self.apply_edit(&removal, &|_| false, context)
    }

    /// Removes a value that a write has made outdated, unless the write is late and the value is
    /// newer. With `if_evictable`, the value stays if the cache may not evict it.
    pub(super) fn remove_outdated(
        &mut self,
        key: &Key,
        if_evictable: bool,
        context: &mut Context<'_>,
    ) -> Result<(), Interrupted> {
        self.drop_if_hidden(key);
        if self.value_age_for_late_request(key, context) != Some(Age::Newer) {
            let edit = Edit::new(EditKind::Remove { up_to: u64::MAX, if_evictable });
            let removal = KeyEdit { key, edit: &edit, id: 0, overwrites: false };
            self.apply_edit(&removal, &|_| false, context)?;
        }
        Ok(())
    }

    /// Returns the age of a key's value, or `None` if the key is missing or the request is not
    /// late.
    pub(super) fn value_age_for_late_request(
        &self,
        key: &Key,
        context: &Context<'_>,
    ) -> Option<Age> {
        Some(context.late?.age_of(self.records.get(self.now_ms, key)?))
    }

    /// Applies an edit, and makes room for it if necessary. Keys for which `is_spared` returns true
    /// are not evicted.
    pub(super) fn apply_edit(
        &mut self,
        change: &KeyEdit<'_>,
        is_spared: &dyn Fn(&Key) -> bool,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Interrupted> {
        let KeyEdit { key, edit, id, overwrites } = *change;
        self.remove_key_if_expired(key);
        let (item, _) = self.item_with_ttl(self.now_ms, key);
        if self.is_remove_of_protected_value(key, edit) {
            return Ok(Outcome::Unmet(Some(item.version)));
        }
        let (changed, outcome) = edit.apply(&item);
        let acceptance =
            Acceptance { sender: context.sender, at_ms: context.accepted_ms, overwrites };
        loop {
            let changed = changed.clone().resulting_item(self.version.saturating_add(1));
            let refusal =
                match self.store_edit_result(key, edit, changed, (id, Some(outcome)), acceptance) {
                    Ok(taken) => return Ok(taken.unwrap_or(outcome)),
                    Err(CommandResult::NoRoom(bytes)) => Outcome::NoRoom(bytes),
                    Err(_) => Outcome::Full { used: self.used_bytes(), limit: self.limit },
                };
            if context.budget.removals == 0 {
                return Err(Interrupted);
            }
            // The write cannot wait for the nodes to evict, because later writes would overtake it.
            let is_freed = self.sweep_hidden_keys(&mut context.budget.removals)
                || self.evict_one_for_refused_write(refusal, &|other| {
                    other == key || is_spared(other)
                });
            if !is_freed {
                return Ok(refusal);
            }
            context.budget.removals = context.budget.removals.saturating_sub(1);
        }
    }

    /// Starts a removal, unless it is known. Returns the number of its keys if it is finished.
    fn hide_keys(
        &mut self,
        id: u64,
        by: &Name,
        scope: &Scope,
        is_counted: bool,
        budget: &mut Budget,
    ) -> Result<Option<u64>, Interrupted> {
        if !self.knows_removal(id) {
            if budget.removals == 0 {
                return Err(Interrupted);
            }
            if let Some(earlier) = self.replaceable_removal(scope).filter(|_| !is_counted) {
                self.end_removal(earlier);
            }
            if self.replay_removal(id, by, scope) == CommandResult::Is(false) {
                return Err(Interrupted);
            }
            self.begin_sweep(id, is_counted);
            self.sweep_some(id, &mut budget.removals);
        }
        let (deleted, is_finished) = self.removal_progress(id);
        Ok(is_finished.then_some(deleted))
    }

    /// Deletes some hidden values for a write that needs room. Returns false if there are none.
    fn sweep_hidden_keys(&mut self, budget: &mut usize) -> bool {
        let first = self.hiding_removals().first().map(|removal| removal.id);
        first.inspect(|id| self.sweep_some(*id, budget)).is_some()
    }

    /// Evicts one key if that helps a write that was refused. Returns whether it did.
    fn evict_one_for_refused_write(
        &mut self,
        refusal: Outcome,
        is_spared: &dyn Fn(&Key) -> bool,
    ) -> bool {
        let Outcome::NoRoom(bytes) = refusal else { return false };
        let can_fit = self.pinned_bytes().saturating_add(bytes) <= self.limit;
        let evictable = self.records.unpinned();
        let first = old_key_count(evictable.count()).saturating_sub(1);
        let mut keys =
            [first, 0].into_iter().flat_map(|rank| evictable.starting_at(rank)).map(|(_, key)| key);
        let victim = can_fit.then(|| keys.find(|key| !is_spared(key)).cloned()).flatten();
        drop(keys);
        victim.inspect(|key| self.evict_key(key)).is_some()
    }
}

/// Returns whether a write was refused because the cache is full.
pub(super) const fn lacks_room(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Full { .. } | Outcome::NoRoom(_) | Outcome::PinsFull)
}
