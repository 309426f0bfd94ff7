//! Clients that record what they observe for the checkers, on a real or a simulated network.
//!
//! The items of this module work on locks. [`jobs`] and [`cache`] have those of the other roles.

pub mod admin_latency;
pub mod cache;
mod clients;
pub mod holdings;
pub mod jobs;
mod leftovers;
pub mod library;
mod locks;
mod mix;
mod session;
mod watch;
mod worker;

pub use clients::Load;
pub use leftovers::wait_for_no_leftovers;
pub use locks::{SessionEnded, WaitMode};
pub use mix::Mix;
pub use session::Session;
pub use watch::watch;
pub use worker::work;
