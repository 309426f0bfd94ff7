//! Replays the steps of Redis commands on several keys as one atomic change.

use std::collections::BTreeMap;

use super::batches::{Context, Interrupted, KeyEdit, lacks_room};
use super::late::Age;
use super::message::{Transaction, WriteResult};
use super::plan::{self, Evaluation};
use super::step::Step;
use super::step_result::StepResult;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::Policy;
use crate::cache::machine::BackingMachine;
use crate::cache::marks::Mark;
use crate::cache::op::{Key, Outcome};
use crate::cache::records::{Record, Traits};

/// The steps of a transaction on one key.
struct KeySteps<'a> {
    key: &'a Key,
    steps: Vec<Step>,
    /// The position of each step in the transaction.
    positions: Vec<usize>,
}

/// The state of a key before a transaction changed it.
struct Saved<'a> {
    key: &'a Key,
    record: Option<(Record, Traits)>,
    mark: Mark,
}

/// The steps of a transaction, grouped by key in the order in which the keys first appear.
struct Keys<'a> {
    groups: Vec<KeySteps<'a>>,
    index: BTreeMap<&'a Key, usize>,
}

impl<'a> Keys<'a> {
    fn from_transaction(transaction: &'a Transaction) -> Self {
        let mut groups = Vec::new();
        let mut index = BTreeMap::new();
        for (position, (key, step)) in transaction.steps.iter().enumerate() {
            let at = *index.entry(key).or_insert(groups.len());
            if let Some(KeySteps { steps, positions, .. }) = groups.get_mut(at) {
                steps.push(step.clone());
                positions.push(position);
            } else {
                groups.push(KeySteps { key, steps: vec![step.clone()], positions: vec![position] });
            }
        }
        Self { groups, index }
    }
}

impl BackingMachine {
    pub(super) fn execute_transaction(
        &mut self,
        transaction: &Transaction,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, Interrupted> {
        transaction.keys().for_each(|key| self.drop_if_hidden(key));
        if let Some((key, unchanged)) = &transaction.watched
            && self.held(self.now_ms, key).unchanged_condition() != *unchanged
        {
            return Ok(WriteResult::WatchFailed);
        }
        let keys = Keys::from_transaction(transaction);
        let evaluations = self.evaluate(&keys, context);
        if context.late.is_some() {
            self.execute_late_transaction(&keys, evaluations, context)?;
            return Ok(WriteResult::Late);
        }
        let Some(mut evaluations) = evaluations else { return Ok(WriteResult::TooLarge) };
        let Some(results) = take_results(&keys, &mut evaluations, context) else {
            return Ok(WriteResult::TooLarge);
        };
        Ok(match self.apply_edits_atomically(&keys, &evaluations, context)? {
            Some(refusal) => WriteResult::Changed(refusal, 0),
            None => WriteResult::Steps(results),
        })
    }

    fn wall_ms(&self) -> i64 {
        self.now_ms.saturating_add(self.records.clock).try_into().unwrap_or(i64::MAX)
    }

    /// Evaluates the steps without changing a key. Returns `None` if that is too much work.
    fn evaluate(&self, keys: &Keys<'_>, context: &mut Context<'_>) -> Option<Vec<Evaluation>> {
        let mut all = Vec::with_capacity(keys.groups.len());
        let mut computed = 0;
        for KeySteps { key, steps, .. } in &keys.groups {
            let evaluation = plan::in_store(steps, self.held(self.now_ms, key), self.wall_ms());
            let bytes = evaluation.as_ref().map_or(usize::MAX, |it| it.computed);
            context.budget.value_bytes = context.budget.value_bytes.saturating_sub(bytes);
            computed = bytes.saturating_add(computed);
            all.push(evaluation.filter(|_| computed <= plan::COMPUTED_MAX)?);
        }
        Some(all)
    }

    /// Applies the [rule for late writes](crate::cache::stream::late).
    fn execute_late_transaction(
        &mut self,
        keys: &Keys<'_>,
        evaluations: Option<Vec<Evaluation>>,
        context: &mut Context<'_>,
    ) -> Result<(), Interrupted> {
        let ages: Vec<_> =
            keys.groups.iter().map(|it| self.value_age_for_late_request(it.key, context)).collect();
        // Skipping a key looks like an eviction, which only an evicting cache may do. A transaction
        // that only deletes can always be split.
        let may_skip = self.policy == Some(Policy::Evict)
            || !keys.groups.iter().flat_map(|it| &it.steps).any(Step::may_store_value);
        let is_harmless_to_skip = |steps: &[Step], is_missing: bool, evaluation: &Evaluation| {
            steps.iter().all(Step::is_read)
                || (may_skip && steps.iter().any(Step::replaces_or_removes_value))
                || (is_missing && evaluation.edit.as_ref().is_none_or(Edit::deletes))
        };
        let mut evaluations = evaluations.filter(|all| {
            keys.groups.iter().zip(&ages).zip(all).all(|((group, age), evaluation)| {
                *age == Some(Age::Older)
                    || is_harmless_to_skip(&group.steps, age.is_none(), evaluation)
            })
        });
        // Handle the skipped keys first, because this step can be repeated if the batch is
        // interrupted.
        for (at, (group, age)) in keys.groups.iter().zip(ages).enumerate() {
            match evaluations.as_mut().and_then(|all| all.get_mut(at)) {
                Some(_) if age == Some(Age::Older) => continue,
                Some(evaluation) => evaluation.edit = None,
                None => {}
            }
            self.skip_late_steps(group, may_skip, context)?;
        }
        evaluations.map_or(Ok(()), |all| self.apply_edits_atomically(keys, &all, context).map(drop))
    }

    /// Handles a key on which late steps do not run. Without `may_delete`, its value stays unless
    /// it can be evicted.
    fn skip_late_steps(
        &mut self,
        KeySteps { key, steps, .. }: &KeySteps<'_>,
        may_delete: bool,
        context: &mut Context<'_>,
    ) -> Result<(), Interrupted> {
        if steps.iter().any(Step::replaces_or_removes_value) {
            let deletes = |step: &Step| step.is_removal() && !matches!(step, Step::TooLong(_));
            return self.remove_outdated(key, !(may_delete && steps.iter().any(deletes)), context);
        }
        // The value may come from an earlier command of the same pipeline, and must not stay
        // without the time to live that was sent with it.
        let held = self.held(self.now_ms, key);
        let expire = steps.iter().rfind(|step| matches!(step, Step::Expire(..)));
        if let Some(expire) = expire.filter(|_| held.ttl_ms.is_none())
            && self.value_age_for_late_request(key, context) != Some(Age::Newer)
            && let Some(Evaluation { edit: Some(edit), .. }) =
                plan::in_store(std::slice::from_ref(expire), held, self.wall_ms())
        {
            let change = KeyEdit { key, edit: &edit, id: 0, overwrites: false };
            self.apply_edit(&change, &|_| false, context)?;
        }
        Ok(())
    }

    /// Changes all keys, or none of them. Returns the refusal if one of them does not fit.
    fn apply_edits_atomically(
        &mut self,
        keys: &Keys<'_>,
        evaluations: &[Evaluation],
        context: &mut Context<'_>,
    ) -> Result<Option<Outcome>, Interrupted> {
        let mut saved = Vec::new();
        let applied = self.apply_edits_saving_undo_state(keys, evaluations, context, &mut saved);
        if !matches!(applied, Ok(None)) {
            saved.into_iter().rev().for_each(|saved| self.restore_saved_key(saved));
        }
        let refusal = applied?;
        // A value that was refused has still made the old value outdated.
        for KeySteps { key, steps, .. } in &keys.groups {
            let last = steps.iter().rfind(|step| step.replaces_or_removes_value());
            if last.is_some_and(|last| refusal.is_some() || matches!(last, Step::TooLong(_))) {
                self.remove_outdated(key, true, context)?;
            }
        }
        Ok(refusal)
    }

    fn apply_edits_saving_undo_state<'a>(
        &mut self,
        keys: &Keys<'a>,
        evaluations: &[Evaluation],
        context: &mut Context<'_>,
        saved: &mut Vec<Saved<'a>>,
    ) -> Result<Option<Outcome>, Interrupted> {
        let mut edits: Vec<_> = (keys.groups.iter().zip(evaluations))
            .filter_map(|(group, it)| Some((group.key, it.edit.as_ref()?, it.overwrites)))
            .collect();
        // Deletes go first, so that the other writes can use the room that they free.
        edits.sort_by_key(|(_, edit, _)| edit.kind != EditKind::Delete);
        let is_single = edits.len() == 1;
        for (key, edit, overwrites) in edits {
            if !is_single {
                let record = self.records.by_key.get(key).cloned();
                let record = record.map(|record| (record, self.records.traits(key)));
                saved.push(Saved { key, record, mark: self.marks.get(self.now_ms, key) });
            }
            let change = KeyEdit { key, edit, id: 0, overwrites };
            let outcome = self.apply_edit(&change, &|key| keys.index.contains_key(key), context)?;
            if lacks_room(outcome) {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    fn restore_saved_key(&mut self, Saved { key, record, mark }: Saved<'_>) {
        match record {
            Some((record, traits)) => self.records.put(key.clone(), &record, traits),
            None => self.records.remove(key),
        }
        self.marks.put(key, mark);
    }
}

/// Returns the results in the order of the steps, or `None` if they are too long for the request.
fn take_results(
    keys: &Keys<'_>,
    evaluations: &mut [Evaluation],
    context: &mut Context<'_>,
) -> Option<Vec<StepResult>> {
    let count = keys.groups.iter().map(|group| group.steps.len()).sum();
    let mut results = vec![StepResult::Ok; count];
    let mut left = context.reply_bytes;
    for (group, evaluation) in keys.groups.iter().zip(evaluations) {
        for (position, reply) in group.positions.iter().zip(evaluation.replies.drain(..)) {
            let result = StepResult::from(reply);
            context.budget.value_bytes = context.budget.value_bytes.saturating_sub(result.size());
            left = left.checked_sub(result.size())?;
            *results.get_mut(*position)? = result;
        }
    }
    context.reply_bytes = left;
    Some(results)
}
