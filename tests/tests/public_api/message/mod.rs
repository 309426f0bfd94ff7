//! What the calls of a `Client` send and get, value by value.

mod admin;
mod cache;
mod lock;
mod queue;
mod queue_options;
