//! Simulates `TCP_USER_TIMEOUT`, which the product sets on every socket.
//!
//! turmoil never retransmits. Without this timeout, a connection that loses a segment in a partition
//! would stay open and silent forever, which a real one cannot.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

/// Much longer than the 20 s of real sockets, so that no check of a recovery time can pass because
/// of it.
pub(super) const USER_TIMEOUT: Duration = Duration::from_secs(50);

/// One direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Flow(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    unread_bytes: usize,
    /// When the receiver last read, or had nothing to read.
    at: Duration,
}

impl Flow {
    /// Records a write. Fails if earlier bytes have been undelivered for [`USER_TIMEOUT`].
    pub(super) fn record_write(&self, bytes: usize) -> io::Result<()> {
        let mut progress = self.0.lock();
        let now = turmoil::sim_elapsed().unwrap_or_default();
        if progress.unread_bytes == 0 {
            progress.at = now;
        }
        progress.unread_bytes += bytes;
        if now > progress.at + USER_TIMEOUT { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    pub(super) fn record_read(&self, bytes: usize) {
        let mut progress = self.0.lock();
        progress.unread_bytes = progress.unread_bytes.saturating_sub(bytes);
        progress.at = turmoil::sim_elapsed().unwrap_or_default();
    }
}

/// The flows of a simulation, by the addresses of sender and receiver.
#[derive(Debug, Default)]
pub(super) struct Flows(BTreeMap<(SocketAddr, SocketAddr), Weak<Flow>>);

impl Flows {
    /// Returns the same flow to both ends of a connection.
    pub(super) fn get_or_create(&mut self, from: SocketAddr, to: SocketAddr) -> Arc<Flow> {
        let known = self.0.entry((from, to)).or_default();
        let flow = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&flow);
        flow
    }
}
