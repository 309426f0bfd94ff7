//! Checks this machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use dsync_core::problem::DialClass;
use dsync_doctor::{Dial, HostObservation, Occupied};
use dsync_ops::doctor::observations;
use futures::future::join_all;
use rustix::process::{Resource, getrlimit};

use super::observe;
use crate::connect;
use crate::settings::access::Access;
use crate::settings::env_file::Expected;

/// Collects the observations for `dsctl doctor host`.
pub(super) async fn observe_host(
    expected: &[Expected],
    access: Option<&Access>,
) -> HostObservation {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let own: Vec<IpAddr> = interfaces.iter().map(if_addrs::Interface::ip).collect();
    let is_here = |address: &str| {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        resolved.any(|at| at.ip().is_loopback() || own.contains(&at.ip()))
    };
    let ports = join_all(local_listen_addresses(expected, is_here).into_iter().map(
        |(address, nodes)| async move {
            let dial = dial(address, access).await;
            let (node, occupied) = classify_port(dial, &nodes);
            (address.to_owned(), node, occupied)
        },
    ))
    .await;
    let (disk_free, inodes_free) = free_disk_space(Path::new("."));
    HostObservation {
        ports,
        open_files: Some(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)),
        disk_free,
        inodes_free,
        memory_free: available_memory(),
    }
}

/// Returns the free bytes and inodes of the file system that contains `folder`. The inodes are
/// `None` if the file system does not limit them.
pub(super) fn free_disk_space(folder: &Path) -> (Option<u64>, Option<u64>) {
    let Ok(stat) = rustix::fs::statvfs(folder) else { return (None, None) };
    let files = (stat.f_files > 0).then_some(stat.f_favail);
    (Some(stat.f_bavail.saturating_mul(stat.f_frsize)), files)
}

/// Returns the local addresses that the node files need, each with the nodes that may listen there.
fn local_listen_addresses(
    expected: &[Expected],
    is_here: impl Fn(&str) -> bool,
) -> BTreeMap<&str, Vec<&String>> {
    // The advertised address shows which machine a node file is for. Behind NAT no file matches
    // this machine, so the listen addresses of all files are considered.
    let mut own = expected.iter().filter(|one| one.listen.is_some());
    let is_told = own.any(|one| is_here(&one.address));
    let mut found: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for one in expected {
        let place = one.listen.as_deref().filter(|_| !is_told || is_here(&one.address));
        let place = place.unwrap_or(&one.address);
        if is_here(place) {
            found.entry(place).or_default().extend(&one.node);
        }
    }
    found
}

/// Probes a port, first with credentials and then without. A node with a secret identifies itself
/// only to authorised clients, but other programs can be identified only without TLS.
async fn dial(address: &str, access: Option<&Access>) -> Option<Dial> {
    let client_hello = observe::client_hello();
    let found =
        dsync::dial::check(&connect::network(access), address, &client_hello, observe::EACH).await;
    if access.is_none() || found.node.is_some() {
        return observations::convert_dial_report(found);
    }
    let plain = connect::network(None);
    observations::convert_dial_report(
        dsync::dial::check(&plain, address, &client_hello, observe::EACH).await,
    )
}

/// Classifies what is listening on a port that one of `nodes` needs. Also returns the node to
/// report the result for.
fn classify_port(dial: Option<Dial>, nodes: &[&String]) -> (Option<String>, Occupied) {
    let first = nodes.first().map(|node| (*node).clone());
    let Some(Dial { class, detail, node }) = dial else {
        return (first, Occupied::Other("it sent an unknown reply".to_owned()));
    };
    match node {
        Some(there) if nodes.contains(&&there) => (Some(there.clone()), Occupied::Node(there)),
        Some(there) => (first, Occupied::Node(there)),
        None if class == DialClass::Refused => (first, Occupied::Free),
        None if class.is_shut() || matches!(class, DialClass::Busy | DialClass::Version) => {
            (first, Occupied::Closed(detail))
        }
        None => (first, Occupied::Other(detail)),
    }
}

fn available_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib.saturating_mul(1_024))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected_node(node: &str, address: &str, listen: &str) -> Expected {
        let address = address.to_owned();
        let listen = Some(listen.to_owned());
        Expected { node: Some(node.to_owned()), role: None, address, listen }
    }

    fn peer(address: &str) -> Expected {
        Expected { node: None, role: None, address: address.to_owned(), listen: None }
    }

    /// Returns the addresses that are checked on a machine with the hosts `own`, each with its
    /// nodes.
    fn checked_addresses(expected: &[Expected], own: &[&str]) -> Vec<(String, String)> {
        let is_here = |address: &str| {
            let (host, _) = address.rsplit_once(':').unwrap();
            host == "127.0.0.1" || own.contains(&host)
        };
        let names = |nodes: Vec<&String>| nodes.into_iter().cloned().collect::<Vec<_>>().join(" ");
        let found = local_listen_addresses(expected, is_here).into_iter();
        found.map(|(place, nodes)| (place.to_owned(), names(nodes))).collect()
    }

    #[test]
    fn listen_ports_are_checked_for_nodes_that_may_run_on_this_machine() {
        let here = |place: &str, nodes: &str| (place.to_owned(), nodes.to_owned());
        let first = expected_node("l1", "10.0.0.1:8001", "127.0.0.1:8001");
        let second = expected_node("l2", "10.0.0.2:8002", "127.0.0.1:8002");
        let all = [first.clone(), second, peer("10.0.0.3:8001")];
        assert_eq!(checked_addresses(&all, &["10.0.0.1"]), [here("127.0.0.1:8001", "l1")]);
        // Behind NAT, it is unknown which node file belongs to this machine.
        let third = expected_node("l3", "10.0.0.3:8001", "127.0.0.1:8001");
        assert_eq!(checked_addresses(&[first, third], &[]), [here("127.0.0.1:8001", "l1 l3")]);
        let local =
            [expected_node("l1", "127.0.0.1:8001", "127.0.0.1:8001"), peer("127.0.0.1:8002")];
        let both = [here("127.0.0.1:8001", "l1"), here("127.0.0.1:8002", "")];
        assert_eq!(checked_addresses(&local, &[]), both);
    }

    #[test]
    fn node_that_rejects_the_handshake_is_not_reported_as_another_program() {
        let one = "l1".to_owned();
        let other = "l3".to_owned();
        let of = |class, node: Option<&str>| {
            let dial = Dial { class, detail: "said".to_owned(), node: node.map(str::to_owned) };
            classify_port(Some(dial), &[&one, &other])
        };
        let node = |name: &str| Occupied::Node(name.to_owned());
        for class in [DialClass::Denied, DialClass::Busy, DialClass::Version] {
            let closed = Occupied::Closed("said".to_owned());
            assert_eq!(of(class, None), (Some("l1".to_owned()), closed), "{class}");
        }
        let http = Occupied::Other("said".to_owned());
        assert_eq!(of(DialClass::Http, None), (Some("l1".to_owned()), http));
        assert_eq!(of(DialClass::Refused, None), (Some("l1".to_owned()), Occupied::Free));
        assert_eq!(of(DialClass::Ok, Some("l3")), (Some("l3".to_owned()), node("l3")));
        assert_eq!(of(DialClass::Ok, Some("x")), (Some("l1".to_owned()), node("x")));
    }
}
