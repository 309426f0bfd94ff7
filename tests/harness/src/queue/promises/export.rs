//! Exports a queue page by page, as `dsctl` does, and checks that the export is complete.

use std::collections::{BTreeSet, VecDeque};

use dsync_core::migrate::Replay;
use dsync_core::queue::export::{Census, JobKey, job_from_details};
use dsync_core::queue::{IfExists, JobDetails, JobView, NewJob, Query, QueryResult, State};

use super::ledger::{Fate, Ledger, Serial, Stage, serial_of};
use super::store::{Site, VisibleState};
use super::{Promise, Verdict, check_promise};

#[derive(Debug)]
enum Part {
    Census(Census),
    Fetch(VecDeque<JobKey>),
    /// The export method before format 4. Holds the job states that remain to be scanned, and the
    /// cursor in the first of them.
    Scan(VecDeque<State>, Vec<u8>),
    Over,
}

#[derive(Debug)]
pub(super) struct Export {
    part: Part,
    pub(super) items: Vec<NewJob>,
    /// The successors of jobs that are omitted from the export. They are written last.
    last: Vec<NewJob>,
    /// The pushes that have been in the queue throughout the export.
    steady: BTreeSet<Serial>,
}

impl Export {
    pub(super) fn new(site: &Site<'_>, ledger: &Ledger) -> Self {
        let part = if site.format().has(Replay::CompleteExports) {
            Part::Census(Census::new(site.queue.clone(), true))
        } else {
            Part::Scan(
                [State::Leased, State::Ready, State::Delayed, State::Dead].into(),
                Vec::new(),
            )
        };
        Self {
            part,
            items: Vec::new(),
            last: Vec::new(),
            steady: ledger.pushes.keys().copied().collect(),
        }
    }

    /// Reads one page. Returns false once the export has ended.
    pub(super) fn step(&mut self, site: &mut Site<'_>, ledger: &Ledger) -> Verdict<bool> {
        let stays = |serial: &Serial| {
            ledger.pushes.get(serial).is_some_and(|entry| {
                let is_leaving = entry.fate >= Fate::Leaving
                    || entry.sent.id.as_str().contains('~')
                    || ledger.may_vanish_when_dead(*serial, entry) && entry.expires <= ledger.now;
                entry.stage != Stage::Gone && !is_leaving
            })
        };
        self.steady.retain(stays);
        self.part = match std::mem::replace(&mut self.part, Part::Over) {
            Part::Census(mut census) => match census.query().map(|query| site.ask(query)) {
                Some(QueryResult::Census(page)) => {
                    census.add_page(page);
                    Part::Census(census)
                }
                Some(other) => panic!("{other:?} is no page"),
                None => Part::Fetch(census.into_order().keys.into()),
            },
            Part::Fetch(keys) => self.fetch(site, keys, ledger.settings.max_per_group > 0),
            Part::Scan(states, cursor) => self.scan(site, states, cursor),
            Part::Over => return self.check_complete().map(|()| false),
        };
        Ok(true)
    }

    fn fetch(&mut self, site: &mut Site<'_>, mut keys: VecDeque<JobKey>, is_limited: bool) -> Part {
        let some = keys.iter().take(2).cloned().collect();
        let query = Query::Fetch { queue: site.queue.clone(), keys: some, backup: None };
        let QueryResult::Fetched(page) = site.ask(query) else { panic!("no jobs") };
        keys.drain(..page.jobs.len());
        for job in page.jobs.into_iter().flatten() {
            let next = successor_item(site, &job.details, job.is_leaving());
            let is_next_last = job.yields_to_successor();
            if !job.is_leaving() {
                self.items.push(job.into_item(0, is_limited));
            }
            if is_next_last { &mut self.last } else { &mut self.items }.extend(next);
        }
        if !keys.is_empty() {
            return Part::Fetch(keys);
        }
        self.items.append(&mut self.last);
        Part::Over
    }

    fn scan(&mut self, site: &mut Site<'_>, mut states: VecDeque<State>, cursor: Vec<u8>) -> Part {
        let Some(state) = states.front().copied() else { return Part::Over };
        let query = Query::Scan { queue: site.queue.clone(), state, cursor, whole: true };
        let QueryResult::Scan { items, next } = site.ask(query) else { panic!("no jobs") };
        for job in items {
            let next = successor_item(site, &job, job.is_cancelled);
            self.items.extend((!job.is_cancelled).then(|| job_from_details(job)));
            self.items.extend(next);
        }
        states.drain(..usize::from(next.is_none()));
        Part::Scan(states, next.unwrap_or_default())
    }

    fn check_complete(&self) -> Verdict {
        let written: Vec<_> = self.items.iter().map(|item| serial_of(&item.payload)).collect();
        let once = |serial: &Serial| written.iter().filter(|one| *one == serial).count() == 1;
        let is_whole = self.steady.iter().chain(&written).all(once);
        check_promise(Promise::WholeExport, is_whole, || {
            format!("{written:?} of {:?}", self.steady)
        })
    }
}

fn successor_item(site: &mut Site<'_>, job: &JobDetails, is_leaving: bool) -> Option<NewJob> {
    let query =
        Query::Successor { queue: site.queue.clone(), id: job.view.id.clone(), backup: None };
    let QueryResult::Successor(Some(mut next)) = site.ask(query) else { return None };
    next.if_exists = if is_leaving { IfExists::Keep } else { IfExists::Again };
    Some(*next)
}

/// Compares an imported queue with the original. The rest of the history checks the state that a
/// peek does not show.
pub(super) fn check_same_queue(old: &VisibleState, new: &VisibleState) -> Verdict {
    let back = |job: &JobView| new.jobs.iter().find(|again| again.payload == job.payload);
    for (job, again) in old.jobs.iter().filter_map(|job| Some((job, back(job)?))) {
        let delay = |job: &JobView| if job.state == State::Delayed { job.time_ms } else { 0 };
        let kept = |job: &JobView| {
            let past = (job.consumer.clone(), job.errors.clone());
            (job.priority, job.max_attempts, job.headers.clone(), past, delay(job))
        };
        // A lease may have outlasted the time to live.
        let has_its_cause = job.cause == again.cause || job.state == State::Leased;
        check_promise(Promise::SameQueue, kept(job) == kept(again) && has_its_cause, || {
            format!("{job:?} became {again:?}")
        })?;
    }
    // Jobs in a group may be imported in push order instead, so only the order of other jobs is
    // compared.
    let is_plain = |job: &&JobView| job.headers.is_empty() && job.state != State::Leased;
    let before: Vec<_> = old.jobs.iter().filter(is_plain).map(|job| &job.payload).collect();
    let after: Vec<_> =
        new.jobs.iter().map(|job| &job.payload).filter(|one| before.contains(one)).collect();
    check_promise(Promise::SameQueue, before == after, || {
        format!("the order {before:?} became {after:?}")
    })
}
