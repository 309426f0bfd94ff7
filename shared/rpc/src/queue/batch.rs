//! Splits many jobs into commands that a node accepts, without doing any I/O.

use dsync_core::queue::{BATCH_BYTES_MAX, BATCH_MAX, NewJob, Submission};

use crate::codec::FRAME_MAX_CLIENT;

/// Maximum size of the jobs in one command; the frame also has a header.
const WIRE_MAX: usize = FRAME_MAX_CLIENT - 64 * 1024;

/// The size of a batch or job. `bytes` counts its payloads and headers, and `wire` is its encoded
/// size.
#[derive(Debug, Default)]
struct Fill {
    bytes: usize,
    wire: usize,
}

impl Fill {
    fn of(job: &NewJob, wire: usize) -> Self {
        let headers: usize = job.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        Self { bytes: job.payload.len() + headers, wire }
    }

    /// Adds a job of the given size. If it does not fit, starts a new batch and returns the full
    /// one.
    fn add<T>(&mut self, jobs: &mut Vec<T>, size: &Self, job: T) -> Option<Vec<T>> {
        let fits = jobs.len() < BATCH_MAX
            && self.bytes + size.bytes <= BATCH_BYTES_MAX
            && self.wire + size.wire <= WIRE_MAX;
        let full = (!fits && !jobs.is_empty()).then(|| self.take(jobs));
        jobs.push(job);
        self.bytes += size.bytes;
        self.wire += size.wire;
        full
    }

    fn take<T>(&mut self, jobs: &mut Vec<T>) -> Vec<T> {
        *self = Self::default();
        std::mem::take(jobs)
    }
}

/// Use [`Producer::push_many`](super::Producer::push_many) instead, which batches automatically.
///
/// Collects [`NewJob`]s into batches that each fit into one push.
///
/// # Limits
/// 1 000 jobs, 768 KiB of payloads and headers, and one frame. A single job that is too large is
/// passed on alone, so that the node refuses it with its id.
#[derive(Debug, Default)]
pub struct Batcher {
    jobs: Vec<NewJob>,
    fill: Fill,
}

/// Use [`Producer::push_many`](super::Producer::push_many) instead, which batches automatically.
///
/// Like [`Batcher`], but collects [`Submission`]s, which include all job options.
#[derive(Debug, Default)]
pub struct SubmissionBatcher {
    jobs: Vec<Submission>,
    fill: Fill,
}

impl Batcher {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a job. If it does not fit, returns the collected jobs, which must be pushed first.
    #[must_use = "the returned jobs must be pushed"]
    pub fn add(&mut self, job: NewJob) -> Option<Vec<NewJob>> {
        self.fill.add(&mut self.jobs, &Fill::of(&job, job.size()), job)
    }

    /// Returns and removes the collected jobs.
    pub fn take(&mut self) -> Vec<NewJob> {
        self.fill.take(&mut self.jobs)
    }

    /// Returns the number of collected jobs.
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns true if there are no collected jobs.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

impl SubmissionBatcher {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a job. If it does not fit, returns the collected jobs, which must be pushed first.
    #[must_use = "the returned jobs must be pushed"]
    pub fn add(&mut self, job: Submission) -> Option<Vec<Submission>> {
        self.fill.add(&mut self.jobs, &Fill::of(&job.job, job.size()), job)
    }

    /// Returns and removes the collected jobs.
    pub fn take(&mut self) -> Vec<Submission> {
        self.fill.take(&mut self.jobs)
    }

    /// Returns the number of collected jobs.
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns true if there are no collected jobs.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::{Command, PAYLOAD_MAX, check};

    use super::*;
    use crate::queue::Job;

    /// Splits the jobs into the batches in which they would be pushed.
    fn batches(jobs: impl IntoIterator<Item = NewJob>) -> Vec<Vec<NewJob>> {
        let mut batcher = Batcher::new();
        let mut all: Vec<_> = jobs.into_iter().filter_map(|job| batcher.add(job)).collect();
        all.push(batcher.take());
        all
    }

    fn lengths(all: &[Vec<NewJob>]) -> Vec<usize> {
        all.iter().map(Vec::len).collect()
    }

    fn job(bytes: usize) -> NewJob {
        Job::new(vec![7; bytes]).into_new_job()
    }

    #[test]
    fn batches_are_split_at_the_job_and_byte_limits() {
        assert_eq!(lengths(&batches((0..2_500).map(|_| job(1)))), [1_000, 1_000, 500]);
        assert_eq!(lengths(&batches((0..7).map(|_| job(256 * 1024)))), [3, 3, 1]);
        assert_eq!(lengths(&batches((0..3).map(|_| job(PAYLOAD_MAX)))), [1, 1, 1]);
        assert_eq!(lengths(&batches([job(1), job(2 * PAYLOAD_MAX), job(1)])), [1, 1, 1]);
        assert_eq!(lengths(&batches([])), [0]);
    }

    #[test]
    fn a_batch_passes_the_nodes_check_and_fits_in_a_frame() {
        let headers = |n: usize| (0..n).map(|at| (format!("{at:x}"), String::new()));
        let many = (0..400).map(|_| NewJob { headers: headers(2_000).collect(), ..job(100) });
        let mixed = (0..400).map(|at| job(at * 37 % 9_000));
        for batch in batches(many.chain(mixed)) {
            let texts: usize = batch.iter().map(|job| 2 + 2 * job.headers.len()).sum();
            assert!(texts < crate::codec::TEXTS_MAX, "{texts}");
            let command = Command::basic_push(batch);
            check(&command).unwrap();
            assert!(postcard::to_stdvec(&command).unwrap().len() < FRAME_MAX_CLIENT - 1_024);
        }
    }

    #[test]
    fn job_options_count_toward_the_frame_size_limit() {
        let name = "n".repeat(255);
        let job = Job::new(vec![7; 700]).group(&name).unwrap();
        let job = job.named_fence(&name, crate::lock::Token(1)).unwrap().into_submission();
        let mut batcher = SubmissionBatcher::new();
        let jobs = (0..=BATCH_MAX).find_map(|_| batcher.add(job.clone())).unwrap();
        let frame = postcard::to_stdvec(&Command::push(jobs)).unwrap();
        assert!(frame.len() < FRAME_MAX_CLIENT - 1_024);
    }

    #[test]
    fn batching_preserves_all_jobs_in_order() {
        let jobs: Vec<_> = (0..3_000).map(|at| job(at % 700)).collect();
        assert_eq!(batches(jobs.clone()).concat(), jobs);
    }
}
