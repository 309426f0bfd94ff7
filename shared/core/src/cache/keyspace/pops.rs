//! Records and ends [provisional pops](crate::cache::pops).

use super::{Keyspace, Stop};
use crate::cache::effect::Effect;
use crate::cache::op::Key;
use crate::cache::pops::{Pop, RETURN_AFTER_MS};
use crate::cache::removal::covers;
use crate::resp::call::Call;

/// Maximum number of overdue pops that one log entry returns.
const RETURNS_MAX: usize = 256;

impl Keyspace<'_> {
    /// Records the pop that has just changed `key`, and returns its id.
    pub(crate) fn record_pop(&mut self, key: Key, undo: Vec<Call>) -> u64 {
        let (id, bytes) = (self.totals.version, undo.iter().map(Call::size).sum());
        let until = self.setup.now.saturating_add(RETURN_AFTER_MS);
        self.log(Effect::Pop { id, pop: Some(Pop { key, until, undo }) }, bytes);
        id
    }

    /// Ends a provisional pop, and puts its elements back unless they were delivered.
    pub(crate) fn end_pop(&mut self, id: u64, is_delivered: bool) {
        let pop = self.source.read(|machine| machine.pops.get(&id).cloned());
        let Some(pop) = pop.filter(|pop| self.may_use(&pop.key)) else { return };
        let ends_it = |it: &Effect| matches!(it, Effect::Pop { id: ended, .. } if *ended == id);
        if !is_delivered
            && !covers(&self.removals, pop.key.as_str(), &[], id)
            && !self.effects.iter().any(ends_it)
        {
            self.totals.returns += 1;
            // A key that exists has kept its time to live, or is a new one.
            let exists = self.entry(&pop.key).is_some();
            for call in pop.undo.iter().filter(|it| !(exists && it.command().name == "pexpire")) {
                self.execute(call);
            }
        }
        self.log(Effect::Pop { id, pop: None }, 0);
    }

    /// Returns the elements of the pops that no node has confirmed in time, or of all pops if
    /// a worker has been refused.
    pub(in crate::cache) fn return_overdue_pops(&mut self) -> Result<(), Stop> {
        // The worker whose record of its job was refused drops the job, and may hold any pop.
        let now =
            if std::mem::take(&mut self.has_refused_worker) { u64::MAX } else { self.setup.now };
        let overdue: Vec<u64> = self.source.read(|machine| {
            let overdue = machine.pops.iter().take_while(|(_, pop)| pop.until <= now);
            overdue.map(|(id, _)| *id).take(RETURNS_MAX).collect()
        });
        (self.acceptance, self.rights) = Default::default();
        // The last pop is undone first, which restores the order of a list.
        overdue.into_iter().rev().try_for_each(|id| self.atomically(|it| it.end_pop(id, false)))
    }
}
