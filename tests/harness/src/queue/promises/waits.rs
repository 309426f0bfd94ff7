//! Callers that wait for the end of a job.

use dsync_core::queue::{DEFAULT_RETENTION_MS, JobId, JobLookup, Query, QueryResult, State};

use super::ledger::{Ledger, Serial, Stage, serial_of};
use super::store::Site;
use super::{Promise, Verdict, check_promise};

#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) id: JobId,
    /// The generation from the answer to the waiter's push, or 0 if there was none.
    pub(super) generation: u64,
    /// The lineage of the waiter's own push, or `None` if it waits for whichever job has the id.
    pub(super) lineage: Option<Serial>,
}

impl Ledger {
    /// Returns the lineage of the last push of an id.
    pub(super) fn lineage_of(&self, id: &JobId) -> Option<Serial> {
        Some(self.pushes.get(self.last.get(id)?)?.lineage)
    }
}

impl Waiter {
    /// Polls the job once and checks the result. Returns whether the waiter keeps waiting.
    pub(super) fn poll_and_check(&self, site: &mut Site<'_>, ledger: &Ledger) -> Verdict<bool> {
        let query = Query::lookup_awaited_job(site.queue.clone(), self.id.clone(), self.generation);
        let QueryResult::Lookup(found) = site.ask(query) else { panic!("no lookup") };
        let lineage = self.lineage.or_else(|| ledger.lineage_of(&self.id));
        let own = || ledger.pushes.iter().filter(|(_, entry)| Some(entry.lineage) == lineage);
        let is_there = own().any(|(_, entry)| entry.stage != Stage::Gone);
        let end = lineage.and_then(|lineage| ledger.ends.get(&lineage)).filter(|_| !is_there);
        let how = || format!("{self:?} finds {found:?}; its end is {end:?}");
        match &found {
            JobLookup::Present(job) => {
                let is_own = own().any(|(serial, _)| *serial == serial_of(&job.view.payload));
                check_promise(Promise::OwnEnd, is_own, how)?;
                return Ok(job.view.state != State::Dead);
            }
            JobLookup::Ended(told) => {
                let result = told.result.as_ref().map(|result| &result.0);
                let is_lost = result.is_none()
                    && !told.is_cancelled
                    && end.is_some_and(|end| end.result.is_some());
                check_promise(Promise::ResultOrError, !is_lost, how)?;
                let is_same = |end: &super::ledger::End| {
                    (end.is_cancelled, end.result.as_ref()) == (told.is_cancelled, result)
                };
                check_promise(Promise::OwnEnd, end.is_some_and(is_same), how)?;
            }
            JobLookup::Unknown => {
                let kept =
                    own().map(|(_, entry)| entry.sent.retention_ms.unwrap_or(DEFAULT_RETENTION_MS));
                let is_kept =
                    end.zip(kept.min()).is_some_and(|(end, kept)| ledger.now < end.at + kept);
                check_promise(
                    Promise::OwnEnd,
                    !(is_there || is_kept && self.lineage.is_some()),
                    how,
                )?;
                let has_result = end.is_some_and(|end| end.result.is_some());
                check_promise(Promise::ResultStays, !(is_kept && has_result), how)?;
            }
        }
        Ok(false)
    }
}
