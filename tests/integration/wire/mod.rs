//! Tests of the wire protocol: framing, handshakes, limits, and encodings that must not change.

mod abuse;
mod basic;
mod client;
mod descriptors;
mod expiry;
mod frames;
mod http;
mod lock;
mod old_jobs;
mod once;
