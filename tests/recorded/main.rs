//! Recorded encodings and logs, which must not change.

pub(crate) mod golden;
pub(crate) mod golden_cache;
mod golden_logs;
mod golden_peer;
pub(crate) mod golden_queue;
mod golden_schedules;
mod queue_samples;
mod records;
mod released;
mod rights;
