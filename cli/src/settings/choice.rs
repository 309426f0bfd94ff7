//! Tells the user which cluster `dsctl` has chosen on a machine that has two: an installed node, and
//! another node on a default port.

use std::time::Duration;

use dsync_core::config::installed::NODE_FILE;
use dsync_core::doctor::DialClass;
use futures::future::join_all;

use super::installed::Installed;
use super::local_endpoints;
use crate::connect;
use crate::doctor::client_hello;

/// The handshake timeout for probing a default port.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns a note if the user has named no cluster, and this machine has more than one.
/// `endpoints` are those that were chosen.
pub(crate) fn note_if_ambiguous(endpoints: &[String]) -> Option<String> {
    let installed = Installed::read()?.endpoints();
    if endpoints != installed {
        return Some(format!(
            "using the development cluster on the default ports, not the cluster in {NODE_FILE}; \
             choose one with --endpoints or a context"
        ));
    }
    let mut others = local_endpoints();
    others.retain(|other| !installed.iter().any(|own| is_same_address(own, other)));
    let other = first_dsync_node(others)?;
    Some(format!(
        "using the cluster in {NODE_FILE}, not the dsync node at {other}; choose one with \
         --endpoints or a context"
    ))
}

fn is_same_address(own: &str, loopback: &str) -> bool {
    own.replace("localhost:", "127.0.0.1:") == loopback
}

/// Returns the first address at which a dsync node answers. It sends no credentials.
fn first_dsync_node(addresses: Vec<String>) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let net = connect::network(None);
    let hello = client_hello();
    let checks = addresses.iter().map(|to| dsync::dial::check(&net, to, &hello, HANDSHAKE_TIMEOUT));
    let reports = runtime.block_on(join_all(checks));
    let is_node = |class: &str| {
        use DialClass::{Busy, Denied, Ok, Version};
        matches!(DialClass::parse(class), Some(Ok | Busy | Denied | Version))
    };
    addresses.into_iter().zip(reports).find(|(_, it)| is_node(&it.class)).map(|(found, _)| found)
}
