//! Locks: a [`Session`] that renews its lease, and guards that release their locks when they are
//! dropped.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use dsync::Client;
//! use dsync::lock::{Acquire, Session, SessionOptions};
//!
//! let client = Client::connect("127.0.0.1:8001,127.0.0.1:8002")?;
//! let session = Session::open(&client, SessionOptions::new("billing@host7")).await?;
//! let guard = session.acquire("invoices/2026", &Acquire::exclusive()).await?;
//! tokio::select! {
//!     () = work(guard.token().0) => guard.release().await?,
//!     loss = guard.lost() => eprintln!("stop at once: {loss:?}"),
//! }
//! session.close().await?;
//! # Ok(()) }
//! # async fn work(_: u64) {}
//! ```
//!
//! # Guarantees
//! While [`Session::is_valid`] is true, nobody else is granted a conflicting lock, unless this one
//! was taken away: by force, by an older request if both chose wound-wait, or at the end of its
//! `max_hold`. [`LockGuard::lost`] reports these. The session counts its lease from the moment it
//! *sent* the last acknowledged keep-alive, on a clock that includes suspended time, and treats it
//! as expired a safety margin before the cluster does. After the machine resumes from suspension,
//! no guard is returned for a lease that has expired.
//!
//! Unused locks are released: a dropped future withdraws its request, a dropped guard releases its
//! lock, and a dropped session closes. If the runtime shuts down first, as at the end of `main`,
//! the shutdown waits up to a second for the cluster. A program that dies while waiting blocks
//! others for at most 15 s, however long its lease is.
//!
//! A lock alone cannot guarantee more. A program can be paused *after* it checked the lock, by the
//! scheduler, a garbage collector or a virtual machine, and then continue to write without it. So
//! pass the **fencing token** to the resource that the lock protects, and let the resource reject
//! tokens smaller than the largest one it has seen. [`FencingGuard`] does that in memory;
//! `docs/use/locks.md` in the repository has a script for Redis, and a condition for SQL.
//!
//! # Source
//! Leases counted from the send time: C. Gray, D. Cheriton, "Leases" (SOSP 1989). Fencing tokens:
//! M. Burrows, "The Chubby lock service" (OSDI 2006), where they are called sequencers.

mod acquire;
mod close_on_drop;
#[doc(hidden)]
pub mod cycle;
mod error;
mod fencing;
mod guard;
mod holders;
mod inner;
mod keepalive;
mod list;
mod owners;
mod pending;
mod seqs;
mod session;
mod watch;

pub use dsync_core::public_api::lock::{
    CycleStep, Delay, Grant, Holder, HolderDetails, LockView, Mode, Policy, SessionId, Token,
    Waiter,
};
pub use error::LockError;
pub use fencing::{FencingGuard, StaleToken};
pub use guard::{LockGuard, Loss};
pub use holders::holders;
pub use list::list;
pub use session::{Acquire, Session, SessionOptions};
pub use watch::{Change, Watch, watch};
