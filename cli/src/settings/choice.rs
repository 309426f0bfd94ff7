//! Refuses to choose a cluster on a machine that has two: an installed node, and another node on a
//! default port.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::config::installed::NODE_FILE;
use dsync_core::problem::DialClass;
use futures::future::join_all;

use super::access::Access;
use super::installed::Installed;
use super::{Settings, local_endpoints};
use crate::connect;
use crate::doctor::client_hello;
use crate::error::{Failure, Result};
use crate::exit::Exit;

/// The handshake timeout for probing a default port.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout for verifying a node that has answered. It is longer, because the command fails
/// without that proof.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if this machine has a node that does not belong to the installed cluster. The same lock
/// could otherwise be granted by both.
pub(crate) fn check_unambiguous(settings: &Settings) -> Result<()> {
    let Some(installed) = Installed::find() else { return Ok(()) };
    let own = installed.endpoints();
    // A cluster may run a process for each role, which its file lists under the machine's address.
    let lists = ["PEER_ADDRESSES", "CLUSTER_ADDRESSES"].map(|key| installed.setting(key));
    let listed = lists.iter().flatten().flat_map(|list| list.split(','));
    let listed: Vec<_> = listed.chain(own.iter().map(String::as_str)).map(port).collect();
    let mut others = local_endpoints();
    others.retain(|other| !listed.contains(&port(other)));
    let is_node = |class| {
        use DialClass::{Busy, Denied, Ok, Version};
        matches!(class, Ok | Busy | Denied | Version)
    };
    let mut others = filter_by_handshake(others, None, is_node);
    if let Some(access) = settings.access.as_ref().filter(|_| !others.is_empty()) {
        let ours = nodes_that_accept(access, others.clone());
        others.retain(|other| !ours.contains(other));
    }
    let Some(other) = others.first() else { return Ok(()) };
    let text = format!("this machine has two clusters: that of {NODE_FILE}, and one at {other}");
    Err(Failure::new(Code::InvalidArgument, text)
        .hint(format!(
            "stop one, or choose with DSCTL_ENDPOINTS={} or with DSCTL_CONTEXT=- DSCTL_ENDPOINTS={other}",
            own.join(",")
        ))
        .with_exit_code(Exit::Config))
}

/// Returns those of `addresses` at which a node accepts the credentials.
pub(crate) fn nodes_that_accept(access: &Access, addresses: Vec<String>) -> Vec<String> {
    let is_accepted = |class| matches!(class, DialClass::Ok | DialClass::Busy);
    filter_by_handshake(addresses, Some(access), is_accepted)
}

fn port(address: &str) -> Option<&str> {
    address.trim().rsplit_once(':').map(|(_, port)| port)
}

/// Returns the addresses whose handshake ends as wanted. A token is sent only to a node that has
/// proved to be of its cluster.
fn filter_by_handshake(
    addresses: Vec<String>,
    access: Option<&Access>,
    is_wanted: impl Fn(DialClass) -> bool,
) -> Vec<String> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let net = connect::network(access);
    let hello = client_hello();
    let timeout = if access.is_some() { VERIFY_TIMEOUT } else { HANDSHAKE_TIMEOUT };
    let checks = addresses.iter().map(|to| dsync::dial::check(&net, to, &hello, timeout));
    let reports = runtime.block_on(join_all(checks));
    let found = addresses.into_iter().zip(reports);
    found
        .filter(|(_, it)| DialClass::parse(&it.class).is_some_and(&is_wanted))
        .map(|(found, _)| found)
        .collect()
}
