//! Splits many jobs into commands that a node accepts, without doing any I/O.

use dsync_core::queue::{BATCH_BYTES_MAX, BATCH_MAX, NewJob};

use crate::codec::FRAME_MAX_CLIENT;

/// Maximum size of the jobs in one command; the frame also has a header.
const WIRE_MAX: usize = FRAME_MAX_CLIENT - 64 * 1024;

/// Collects jobs into batches that each fit into one push.
///
/// # Limits
/// 1 000 jobs, 768 KiB of payloads and headers, and one frame. A single job that is too large is
/// passed on alone, so that the node refuses it with its id.
#[derive(Debug, Default)]
pub(super) struct Batcher {
    jobs: Vec<NewJob>,
    /// The size of the payloads and headers.
    bytes: usize,
    /// The encoded size.
    wire: usize,
}

impl Batcher {
    /// Adds a job. If it does not fit, returns the collected jobs, which must be pushed first.
    #[must_use = "the returned jobs must be pushed"]
    pub(super) fn add(&mut self, job: NewJob) -> Option<Vec<NewJob>> {
        let headers: usize = job.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let (bytes, wire) = (job.payload.len() + headers, job.size());
        let fits = self.jobs.len() < BATCH_MAX
            && self.bytes + bytes <= BATCH_BYTES_MAX
            && self.wire + wire <= WIRE_MAX;
        let full = (!fits && !self.jobs.is_empty()).then(|| self.take());
        self.jobs.push(job);
        self.bytes += bytes;
        self.wire += wire;
        full
    }

    /// Returns and removes the collected jobs.
    pub(super) fn take(&mut self) -> Vec<NewJob> {
        std::mem::take(self).jobs
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::{Command, PAYLOAD_MAX, check};

    use super::*;
    use crate::queue::Job;

    /// Splits the jobs into the batches in which they would be pushed.
    fn batches(jobs: impl IntoIterator<Item = NewJob>) -> Vec<Vec<NewJob>> {
        let mut batcher = Batcher::default();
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
            let command = Command::push(batch);
            check(&command).unwrap();
            assert!(postcard::to_stdvec(&command).unwrap().len() < FRAME_MAX_CLIENT - 1_024);
        }
    }

    #[test]
    fn job_options_count_toward_the_frame_size_limit() {
        let name = "n".repeat(255);
        let job = Job::new(vec![7; 700]).group(&name).unwrap();
        let job = job.named_fence(&name, crate::lock::Token(1)).unwrap().into_new_job();
        let mut batcher = Batcher::default();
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
