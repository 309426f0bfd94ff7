//! Recorded encodings and logs, which must not change.

mod golden;
mod golden_cache;
mod golden_logs;
mod golden_peer;
mod golden_queue;
mod golden_schedules;
mod old_jobs;
mod queue_samples;
mod recorder;
mod records;
mod released;
mod rights;
