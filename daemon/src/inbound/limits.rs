//! Limits of the server.

use std::time::Duration;

use dsync::connection::IN_FLIGHT_PEER;
use dsync_core::config::LimitsConfig;

/// Descriptors for anything except accepted connections: files of the log and of snapshots,
/// outgoing connections, connections for metrics, and [`ADMIN_CONNECTIONS`].
pub(crate) const OWN_DESCRIPTORS: usize = 128;
/// Connections beyond the limit of clients that are kept for `dsctl` with an admin's rights.
pub(crate) const ADMIN_CONNECTIONS: usize = 16;
/// Minimum number of descriptors for accepted connections, however low the limit of the process is.
const DESCRIPTORS_MIN: usize = 32;
/// If descriptors are short, handshakes beyond this number get only those that clients do not use.
const UNGREETED_RESERVED: usize = 256;

/// Limits of the server. The defaults apply if there are enough file descriptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections that have not completed their handshake yet.
    pub ungreeted: usize,
    /// Number of additional pending handshakes that are allowed while that many client slots are
    /// free.
    pub ungreeted_borrowed: usize,
    /// Maximum number of pending handshakes from one address, except loopback.
    pub ungreeted_per_address: usize,
    /// How long a silent connection cannot be closed to make room for another one.
    pub ungreeted_grace: Duration,
    /// Maximum number of client connections after their handshake.
    pub clients: usize,
    /// The setting that determines `clients`, for messages.
    pub clients_set_by: &'static str,
    /// Maximum number of connections from nodes: for Raft, and for requests that they forward.
    /// Clients cannot use them.
    pub nodes: usize,
    /// Timeout for each step of a handshake: the first bytes, TLS, and the handshake message.
    pub greet: Duration,
    /// Pause after a failed accept.
    pub accept_pause: Duration,
    /// Maximum time without a request on a client connection. Connections of nodes may be idle
    /// forever.
    pub idle: Duration,
    /// How long a peer may read almost none of its replies before it is disconnected.
    pub write_stall: Duration,
    /// Maximum number of requests in flight on a client connection. Further ones are not read.
    pub in_flight_client: usize,
    /// Maximum number of requests in flight on a connection from a node.
    pub in_flight_peer: usize,
    /// Maximum total bytes of long messages that are being received from clients that may write.
    /// Read-only clients have a separate budget of a quarter of this size.
    pub arriving: usize,
    /// Whether the node serves HTTP.
    pub http: bool,
    /// Whether the node serves SQS.
    pub sqs: bool,
    /// Whether the node serves the Redis protocol.
    pub resp: bool,
    /// How long requests may take to finish when the server stops.
    pub drain: Duration,
}

impl Limits {
    /// The configured limits. The machine may not allow them: see [`Self::fit_to_descriptor_limit`].
    pub fn configured(config: &LimitsConfig) -> Self {
        Self {
            ungreeted: config.ungreeted,
            ungreeted_borrowed: 0,
            ungreeted_per_address: config.ungreeted_per_address,
            ungreeted_grace: Duration::from_millis(50),
            clients: config.clients,
            clients_set_by: "MAX_CLIENTS",
            nodes: config.nodes,
            greet: Duration::from_millis(config.greet_ms),
            accept_pause: Duration::from_millis(50),
            idle: Duration::from_millis(config.idle_ms),
            write_stall: Duration::from_millis(config.write_stall_ms),
            in_flight_client: config.in_flight,
            in_flight_peer: IN_FLIGHT_PEER,
            arriving: config.arriving_bytes,
            http: config.http,
            sqs: config.sqs,
            resp: config.resp,
            drain: Duration::from_secs(5),
        }
    }

    /// Reduces the limits to fit a process that may open `descriptors` files and sockets. Enough
    /// are left for the node's own files, because the node stops if the log cannot open its next
    /// file.
    #[must_use]
    pub fn fit_to_descriptor_limit(self, descriptors: usize) -> Self {
        let left = descriptors.saturating_sub(OWN_DESCRIPTORS).max(DESCRIPTORS_MIN);
        let reserved = self.ungreeted.min(UNGREETED_RESERVED).min(left / 4);
        let nodes = self.nodes.min(left / 4);
        let clients = self.clients.min(left - reserved - nodes);
        let ungreeted = self.ungreeted.min(left - clients - nodes);
        let ungreeted_borrowed = clients.min(self.ungreeted - ungreeted);
        let clients_set_by = if clients < self.clients {
            "its limit of open files, ulimit -n"
        } else {
            self.clients_set_by
        };
        Self { ungreeted, ungreeted_borrowed, clients, clients_set_by, nodes, ..self }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::configured(&LimitsConfig::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_the_node_itself() {
        let usual = Limits::default();
        let many = Limits { clients: 1_000_000, ungreeted: 65_536, nodes: 65_536, ..usual };
        assert_eq!(usual.fit_to_descriptor_limit(1 << 20), usual);
        for descriptors in [160, 200, 256, 1_024, 4_096, 4_500, 100_000] {
            for limits in [usual, many] {
                let limits = limits.fit_to_descriptor_limit(descriptors);
                let connections = limits.ungreeted + limits.clients + limits.nodes;
                assert!(connections + OWN_DESCRIPTORS <= descriptors, "{descriptors}: {limits:?}");
            }
        }
        assert_eq!(
            usual.fit_to_descriptor_limit(5_000).clients,
            usual.clients,
            "clients come before handshakes"
        );
        let fewest = usual.fit_to_descriptor_limit(0);
        assert!(fewest.clients_set_by.contains("ulimit"), "{fewest:?}");
        assert!(fewest.ungreeted.min(fewest.clients).min(fewest.nodes) > 0, "{fewest:?}");
    }
}
