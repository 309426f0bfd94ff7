//! Finds free ports for a cluster that runs in this process.

use dsync::net::{Network as _, TcpNetwork};
use rand::RngExt as _;

use super::dev::Ports;

/// Number of attempts to start on free ports: another program may take one first.
pub(super) const TRIES: usize = 5;
/// The range in which free ports are searched. It lies below the range that the system uses for
/// outgoing connections.
const RANGE: std::ops::Range<u16> = 21_000..32_000;

/// Finds currently free ports for `nodes` nodes of each role.
pub(super) async fn free_ports(nodes: usize) -> Result<Ports, String> {
    let mut ports = Vec::new();
    // Keep all ports open until all are chosen, so that none is chosen twice.
    let mut held = Vec::new();
    for _ in 0..1_000 {
        let port = rand::rng().random_range(RANGE);
        if let Ok(listener) = TcpNetwork.listen(&format!("127.0.0.1:{port}")).await {
            held.push(listener);
            ports.push(port);
        }
        if ports.len() == 3 * nodes {
            let cache = ports.split_off(2 * nodes);
            let queue = ports.split_off(nodes);
            return Ok(Ports { lock: ports, queue, cache });
        }
    }
    Err(format!("no {} free ports from {} to {}", 3 * nodes, RANGE.start, RANGE.end))
}
