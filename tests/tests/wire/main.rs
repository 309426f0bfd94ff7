//! Tests of the wire protocol: framing, handshakes, limits, and encodings that must not change.

mod abuse;
mod client;
mod descriptors;
mod expiry;
mod frames;
mod golden;
mod golden_cache;
mod golden_logs;
mod golden_peer;
mod golden_queue;
mod golden_schedules;
mod http;
mod lock;
mod old_jobs;
mod once;
mod queue_samples;
mod records;
mod released;
mod rights;
