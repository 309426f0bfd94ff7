//! Lock clients that record what they observe, on a real or a simulated network.

mod clients;
pub mod holdings;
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
