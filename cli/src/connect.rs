//! Creates the clients of dsctl.

use std::sync::Arc;
use std::time::Duration;

use dsync::net::Net;
use dsync::{Client, ClientConfig};

use crate::settings::access::Access;

/// The network of this machine, and its clock. `access` is for closed clusters.
pub(crate) fn network(access: Option<&Access>) -> Net {
    Access::network(access)
}

/// Timeout of the greeting of one node, if there are others to try.
pub(crate) const GREETING: Duration = Duration::from_secs(1);

/// A client for these endpoints; it connects on the first call. It gives up if no endpoint greets
/// within `greeting`, and immediately if all refuse the connection, because a user is waiting.
pub(crate) fn client(net: &Net, endpoints: &[String], greeting: Duration) -> Client {
    of(net, endpoints, greeting).fail_fast()
}

/// A client that keeps trying until the timeout of a call.
pub(crate) fn patient(net: &Net, endpoints: &[String]) -> Client {
    of(net, endpoints, GREETING)
}

fn of(net: &Net, endpoints: &[String], connect_timeout: Duration) -> Client {
    let endpoints = endpoints.to_vec();
    let name = "dsctl".to_owned();
    Client::new(ClientConfig { endpoints, connect_timeout, name }, Arc::clone(net))
}
