//! HTTP and JSON at the port that all nodes have.

mod cache;
mod closed;
mod generated;
mod input;
mod lock_waits;
mod locks;
mod nodes;
mod python;
mod queues;
mod quick;
mod stops;
mod verbs;
