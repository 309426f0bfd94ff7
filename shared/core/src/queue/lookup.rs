//! The queries that return the full details of jobs and queues.

use super::due::{Clock, decode_wall_clock_due_time};
use super::ends::generation_key;
use super::extra::{Extra, StoredEnd};
use super::query::count_as_u64;
use super::state::{Job, JobState, Queue};
use super::{
    BATCH_BYTES_MAX, Fence, JobDetails, JobEnd, JobId, JobLookup, NewJob, QueryResult,
    QueueDetails, State,
};

/// Maximum number of jobs on one page of a scan.
pub(super) const SCAN_PAGE: usize = 250;
/// Soft size limit of a scan page, chosen so that the page fits into a frame. The job that reaches
/// it is the last on the page.
pub(super) const SCAN_BYTES: usize = BATCH_BYTES_MAX / 3;

impl Queue {
    pub(super) fn lookup(&self, time: (u64, Clock), id: &JobId, whole: bool) -> JobLookup {
        let (now, _) = time;
        if let Some(job) = self.job(id) {
            return JobLookup::Present(Box::new(job.details(time, whole)));
        }
        if let Some(end) = self.extra.ends.get(&id.bits()).filter(|end| end.until_ms > now) {
            return end.to_lookup(now);
        }
        // Report a job whose result is gone as unknown, because "done" would look like an empty
        // result.
        if self
            .acked_id(now, id)
            .is_some_and(|done| done.until_ms > now && done.is_acked_without_result())
        {
            return JobLookup::Ended(JobEnd::REMEMBERED);
        }
        JobLookup::Unknown
    }

    /// Looks up a specific generation of a job, or its final state if it has ended.
    pub(super) fn lookup_generation(
        &self,
        time: (u64, Clock),
        id: &JobId,
        generation: u64,
    ) -> JobLookup {
        self.find_generation(time, id, generation)
            .or_else(|| {
                self.find_generation(time, &id.renamed_for_generation(generation), generation)
            })
            .unwrap_or(JobLookup::Unknown)
    }

    fn find_generation(
        &self,
        time: (u64, Clock),
        id: &JobId,
        generation: u64,
    ) -> Option<JobLookup> {
        if let Some(job) = self.job(id).filter(|job| job.generation() == generation) {
            return Some(JobLookup::Present(Box::new(job.details(time, false))));
        }
        let keys = [id.bits(), generation_key(id.bits(), generation)];
        let mut ends = keys.iter().filter_map(|key| self.extra.ends.get(key));
        let end = ends.find(|end| end.generation == generation && end.until_ms > time.0);
        end.map(|end| end.to_lookup(time.0))
    }

    /// Returns one page of the jobs in `state`. The cursor is the number of jobs before the page.
    pub(super) fn scan(
        &self,
        time: (u64, Clock),
        state: State,
        cursor: &[u8],
        whole: bool,
    ) -> QueryResult {
        let skip = cursor.try_into().map_or(0, u64::from_be_bytes);
        let skipped = usize::try_from(skip).unwrap_or(usize::MAX);
        let (numbers, all) = self.job_numbers_in_state(state, skipped, SCAN_PAGE, time.1);
        let mut items = Vec::new();
        let mut bytes = 0;
        for job in numbers.iter().filter_map(|no| self.jobs.get(*no)) {
            let details = job.details(time, whole);
            bytes += details.size();
            items.push(details);
            if bytes >= SCAN_BYTES {
                break;
            }
        }
        let seen = skip.saturating_add(count_as_u64(items.len()));
        QueryResult::Scan {
            items,
            next: (seen < count_as_u64(all)).then(|| seen.to_be_bytes().to_vec()),
        }
    }

    pub(super) fn successor(&self, id: &JobId) -> Option<Box<NewJob>> {
        self.job(id)?.extra.as_ref()?.successor.as_deref().cloned().map(Box::new)
    }

    pub(super) fn details(&self) -> QueueDetails {
        let fence = |(name, token): (&Option<_>, &u64)| Fence { name: name.clone(), token: *token };
        QueueDetails {
            settings: self.extra.settings,
            waiting_for_group: count_as_u64(self.order.waiting.len()),
            schedules: count_as_u64(self.extra.schedules.len()),
            fences: self.extra.fences.iter().map(fence).collect(),
        }
    }
}

impl JobDetails {
    /// Returns the approximate size of these details in a reply.
    pub(super) fn size(&self) -> usize {
        self.view.size() + self.progress.as_ref().map_or(0, String::len)
    }
}

impl StoredEnd {
    fn to_lookup(&self, now: u64) -> JobLookup {
        JobLookup::Ended(JobEnd {
            is_cancelled: self.is_cancelled,
            result: self.result.as_deref().cloned(),
            ago_ms: Some(now.saturating_sub(self.at_ms)),
            kept_ms: Some(self.until_ms - now),
        })
    }
}

impl JobEnd {
    /// The final state of a job whose id is all that the queue remembers.
    pub(super) const REMEMBERED: Self =
        Self { is_cancelled: false, result: None, ago_ms: None, kept_ms: None };
}

impl Job {
    pub(super) fn details(&self, time: (u64, Clock), whole: bool) -> JobDetails {
        let (now, clock) = time;
        let mut view = self.view(time);
        if whole {
            view.payload = self.payload.to_vec();
        }
        let (token, at_ms) = match self.state {
            JobState::Leased { token, .. } => (Some(token), None),
            JobState::Delayed { due_ms, .. } => (None, decode_wall_clock_due_time(due_ms)),
            JobState::Ready { .. } | JobState::Waiting | JobState::Dead { .. } => (None, None),
        };
        let Extra { group, timeout_ms, retention_ms, progress, is_cancelled, successor, .. } =
            self.extra.as_deref().cloned().unwrap_or_default();
        JobDetails {
            view,
            token,
            leased_for_ms: token.and(self.rare.leased_ms).map(|since| now.saturating_sub(since)),
            backoff: self.rare.backoff,
            ttl_ms: self.rare.ttl_ms,
            ttl_left_ms: (self.rare.ttl_ms > 0)
                .then(|| self.rare.expires_ms.saturating_sub(clock.elapsed_ms(now))),
            at_ms,
            group,
            waits_for_group: self.state == JobState::Waiting,
            timeout_ms,
            retention_ms,
            progress,
            is_cancelled,
            has_successor: successor.is_some(),
        }
    }
}
