//! Counters of the server, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// The counters of one server.
        #[derive(Debug, Default)]
        pub struct Counters {
            $(pub(crate) $name: AtomicU64,)+
            pub(crate) users: super::clients::Clients,
            pub(crate) refusals: super::refusals::Refusals,
        }

        /// The values of the server's counters at one point in time.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct CounterSnapshot {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Counters {
            /// Returns a snapshot of the current counter values.
            pub fn read(&self) -> CounterSnapshot {
                CounterSnapshot { $($name: self.$name.load(Ordering::Relaxed),)+ }
            }
        }
    };
}

counters! {
    /// Connections accepted.
    accepted,
    /// Accepts that failed.
    accept_errors,
    /// Connections that have not completed their handshake yet.
    ungreeted,
    /// Open connections of clients, including nodes that forward requests.
    clients,
    /// Open connections of nodes.
    peers,
    /// Connections that were closed before their handshake to make room for others.
    evicted,
    /// Connections that did not complete their handshake in time.
    silent,
    /// Connections that used another protocol.
    foreign,
    /// Connections refused because of a limit, or because the node is stopping.
    refused,
    /// Connections with an invalid handshake.
    malformed,
    /// Connections without a valid certificate or token.
    strangers,
    /// Requests that the caller's role does not allow.
    denied,
    /// How often a client had the maximum number of requests in flight.
    full,
    /// Requests that were started.
    requests,
    /// Long messages that waited because too many others were being received.
    waited,
    /// Requests in flight.
    in_flight,
    /// Requests whose handler was dropped: they were cancelled or timed out, or the connection
    /// ended.
    dropped,
    /// Handlers that panicked.
    panics,
    /// Connections ended by a frame that could not be read.
    bad_frames,
    /// Connections that ended because the peer stalled or was idle.
    stalled,
}

/// Increments a counter, and decrements it when dropped.
#[derive(Debug)]
pub(crate) struct Gauge<'a>(&'a AtomicU64);

impl<'a> Gauge<'a> {
    pub(crate) fn increment(of: &'a AtomicU64) -> Self {
        of.fetch_add(1, Ordering::Relaxed);
        Self(of)
    }
}

impl Drop for Gauge<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) fn increment_counter(of: &AtomicU64) {
    of.fetch_add(1, Ordering::Relaxed);
}
