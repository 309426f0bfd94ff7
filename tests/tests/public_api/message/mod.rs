//! Constructs the request and reply types of a `Client`, field by field.

mod admin;
mod cache;
mod lock;
mod queue;
mod queue_options;
