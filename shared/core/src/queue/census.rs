//! Implements the `Census` and `Fetch` queries, which list and read jobs for an export.

use std::ops::Bound;

use super::due::Clock;
use super::export::{CensusPage, Counted, Exported, Fetched, JobKey};
use super::extra::Place;
use super::lookup::{SCAN_BYTES, SCAN_PAGE};
use super::query::count_as_u64;
use super::state::{JobNo, JobState, Queue};
use super::{JobId, PRIORITY_MAX, Standing};
use crate::limits::tunable_limit::TunableLimit;

/// Maximum number of jobs on one page of a census.
pub static CENSUS_PAGE: TunableLimit = TunableLimit::new("queue: page of a census", 1, 1_000);

/// Tags for the first byte of a cursor. `BY_ID` is followed by the last id listed, and `READY` by
/// the number of ready jobs listed so far.
const BY_ID: u8 = b'i';
const READY: u8 = b'r';

fn key_from_id(id: &JobId) -> JobKey {
    JobKey(id.as_str().into())
}

fn id_from_key(key: &[u8]) -> Option<JobId> {
    JobId::parse(std::str::from_utf8(key).ok()?).ok()
}

impl Queue {
    /// Returns one page of a census. The first pages list all jobs by id, which is a stable order.
    /// The remaining pages list the ready jobs in delivery order.
    pub(super) fn census(&self, clock: Clock, cursor: &[u8], with_dead: bool) -> CensusPage {
        let most = CENSUS_PAGE.get();
        let (part, at) = cursor.split_first().unwrap_or((&BY_ID, &[]));
        if *part == READY {
            let skip = at.try_into().map_or(0, u64::from_be_bytes);
            let page = self.order.ready.iter_from_rank(usize::try_from(skip).unwrap_or(usize::MAX));
            let ready: Vec<_> = page
                .take(most)
                .filter_map(|((rank, _), no)| {
                    Some((PRIORITY_MAX - rank, key_from_id(&self.jobs.get(*no)?.id)))
                })
                .collect();
            let seen = skip.saturating_add(count_as_u64(most)).to_be_bytes();
            let next = (ready.len() == most).then(|| [&[READY][..], &seen].concat());
            return CensusPage { ready, next, ..CensusPage::default() };
        }
        let after = (id_from_key(at).map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let letters =
            self.order.letters.ids.range(after.clone()).take(if with_dead { most } else { 0 });
        let mut page: Vec<_> = self.order.live.ids.range(after).take(most).chain(letters).collect();
        page.sort_unstable();
        page.truncate(most);
        let last = page.last().filter(|_| page.len() == most);
        let next = last.map_or(vec![READY], |(id, _)| [&[BY_ID], id.as_str().as_bytes()].concat());
        let jobs = page.into_iter().filter_map(|(_, no)| self.census_entry(*no, clock)).collect();
        CensusPage { jobs, next: Some(next), ..CensusPage::default() }
    }

    fn census_entry(&self, number: JobNo, clock: Clock) -> Option<Counted> {
        let job = self.jobs.get(number)?;
        let time_ms = match job.state {
            JobState::Ready { .. } | JobState::Leased { .. } => 0,
            JobState::Delayed { due_ms, .. } => clock.due_ms(due_ms),
            JobState::Waiting => u64::MAX,
            JobState::Dead { since_ms, .. } => since_ms,
        };
        let state = job.state.state();
        let group = job.group().map(|(group, _)| group.clone());
        Some(Counted {
            key: key_from_id(&job.id),
            number,
            state,
            priority: job.priority,
            time_ms,
            group,
        })
    }

    pub(super) fn fetch(&self, time: (u64, Clock), keys: &[JobKey]) -> Fetched {
        let mut jobs = Vec::new();
        let mut bytes = 0;
        for JobKey(key) in keys.iter().take(SCAN_PAGE) {
            let number = id_from_key(key).and_then(|id| self.order.find(&id));
            let job = number.and_then(|no| Some((no, self.jobs.get(no)?))).map(|(number, job)| {
                let standing = match job.extra.as_deref() {
                    Some(extra) if extra.has_begun => Standing::Begun,
                    Some(extra) if extra.place != Place::Outside => Standing::Joined,
                    Some(_) | None => Standing::Outside,
                };
                let details = job.details(time, true);
                let is_superseded = job.is_superseded();
                let has_default_attempts = job.max_attempts.is_default();
                let retry_for_ms = job
                    .retry_until_ms()
                    .map_or(0, |at| time.1.cluster_ms(at).saturating_sub(time.0).max(1));
                Exported {
                    details,
                    standing,
                    is_superseded,
                    has_default_attempts,
                    retry_for_ms,
                    number,
                }
            });
            bytes += job.as_ref().map_or(0, |job| job.details.size());
            jobs.push(job);
            if bytes >= SCAN_BYTES {
                break;
            }
        }
        Fetched { now_ms: time.0, jobs }
    }
}
