//! Reads all jobs of a queue page by page while the queue is in use. Pure.
//!
//! A request for a page says how many jobs to skip. If consumers take jobs from the front between
//! two requests, the later jobs move forward, and some of them would be skipped. So each page must
//! overlap with the jobs read before. If it does not, an earlier page is requested.

use std::collections::BTreeSet;

use dsync_core::queue::{JobId, JobView};

/// Tracks the progress of paging through a queue, so that each job that stays in its state is read
/// exactly once.
#[derive(Debug, Default)]
pub(super) struct Pages {
    seen: BTreeSet<JobId>,
    /// The jobs that were read in the current job state.
    here: BTreeSet<JobId>,
    /// Number of jobs to skip before the next page.
    pub(super) skip: u32,
    /// How many already-read jobs the next page starts with, if none were consumed in the meantime.
    overlap: u32,
    /// Whether the last page has been read.
    pub(super) over: bool,
}

impl Pages {
    /// Resets the position to the first page of the next job state. A job that was already read and
    /// has since moved to that state is not read again.
    pub(super) fn begin_next_state(&mut self) {
        (self.skip, self.overlap, self.over) = (0, 1, false);
        self.here.clear();
    }

    /// Returns the jobs of a page that were not read before, or `None` if jobs before this page may
    /// have been missed and an earlier page must be requested.
    pub(super) fn take_unseen_jobs(
        &mut self,
        items: Vec<JobView>,
        more: bool,
    ) -> Option<Vec<JobView>> {
        let known = items.iter().take_while(|job| self.here.contains(&job.id)).count();
        if self.skip > 0 && known == 0 {
            self.overlap = self.overlap.saturating_mul(2);
            self.skip = self.skip.saturating_sub(self.overlap);
            return None;
        }
        self.over = !more || items.is_empty();
        let length = u32::try_from(items.len()).unwrap_or(u32::MAX);
        // Limit the overlap to half a page, so that every request makes progress.
        self.overlap = self.overlap.clamp(1, (length / 2).max(1));
        self.skip = self.skip.saturating_add(length).saturating_sub(self.overlap);
        self.here.extend(items.iter().map(|job| job.id.clone()));
        Some(items.into_iter().filter(|job| self.seen.insert(job.id.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::State;

    use super::*;

    fn job(number: u32) -> JobView {
        JobView {
            id: JobId::parse(&format!("job-{number:06}")).unwrap(),
            state: State::Ready,
            priority: 0,
            attempts: 0,
            max_attempts: 1,
            age_ms: 0,
            time_ms: 0,
            consumer: None,
            errors: Vec::new(),
            cause: None,
            headers: Vec::new(),
            payload: Vec::new(),
            payload_bytes: 0,
        }
    }

    /// Pages through a queue while `taken` jobs are removed from its front after each page. Returns
    /// the ids read, the remaining jobs and the number of requests.
    fn read_all(taken: usize) -> (BTreeSet<JobId>, Vec<JobView>, usize) {
        let mut queue: Vec<JobView> = (0..5_000).map(job).collect();
        let mut pages = Pages::default();
        let mut read = BTreeSet::new();
        let mut asked = 0;
        pages.begin_next_state();
        while !pages.over {
            asked += 1;
            let skip = usize::try_from(pages.skip).unwrap().min(queue.len());
            let page: Vec<JobView> = queue[skip..].iter().take(100).cloned().collect();
            let more = queue.len() > skip + page.len();
            for job in pages.take_unseen_jobs(page, more).unwrap_or_default() {
                assert!(read.insert(job.id), "each once");
            }
            queue.drain(..taken.min(queue.len()));
        }
        (read, queue, asked)
    }

    #[test]
    fn paging_reads_every_remaining_job_while_others_are_consumed() {
        for taken in [0, 1, 3, 20, 49] {
            let (read, left, asked) = read_all(taken);
            assert!(left.iter().all(|job| read.contains(&job.id)), "{taken} taken for each page");
            assert!(asked < 400, "{asked} pages with {taken} taken for each");
        }
        let (read, ..) = read_all(0);
        assert_eq!(read.len(), 5_000);
    }
}
