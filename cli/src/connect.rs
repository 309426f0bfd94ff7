//! Creates the clients of dsctl.

use std::sync::Arc;
use std::time::Duration;

use dsync::net::Net;
use dsync::{Client, ClientConfig};

use crate::settings::access::Access;

/// Returns the real network and clock. `access` holds the credentials for a cluster that has a
/// secret.
pub(crate) fn network(access: Option<&Access>) -> Net {
    Access::network(access)
}

/// The handshake timeout for one node, when there are other nodes to try.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates a client that connects on its first call. Because a user is waiting, it fails if no
/// endpoint completes the handshake in time, and immediately if all refuse the connection.
pub(crate) fn fail_fast_client(
    net: &Net,
    endpoints: &[String],
    handshake_timeout: Duration,
) -> Client {
    new_client(net, endpoints, handshake_timeout).fail_fast()
}

/// Creates a client that keeps trying to connect until a call times out.
pub(crate) fn retrying_client(net: &Net, endpoints: &[String]) -> Client {
    new_client(net, endpoints, HANDSHAKE_TIMEOUT)
}

fn new_client(net: &Net, endpoints: &[String], connect_timeout: Duration) -> Client {
    let endpoints = endpoints.to_vec();
    let name = "dsctl".to_owned();
    Client::new(ClientConfig { endpoints, connect_timeout, name }, Arc::clone(net))
}
