//! Checks this machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs as _};
use std::path::Path;

use dsync_core::doctor::{Dial, DialClass, HostObservation, Occupied};
use dsync_ops::doctor::observations;
use futures::future::join_all;
use rustix::process::{Resource, getrlimit};

use crate::connect;
use crate::settings::access::Access;
use crate::settings::env_file::Expected;

use super::observe;

/// Runs the checks.
pub(super) async fn examine(expected: &[Expected], access: Option<&Access>) -> HostObservation {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let own = addresses(&read("/proc/net/fib_trie"), &read("/proc/net/if_inet6"));
    let is_here = |address: &str| {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        resolved.any(|at| at.ip().is_loopback() || own.contains(&at.ip()))
    };
    let ports =
        join_all(places(expected, is_here).into_iter().map(|(address, nodes)| async move {
            let dial = dial(address, access).await;
            let (node, occupied) = occupied(dial, &nodes);
            (address.to_owned(), node, occupied)
        }))
        .await;
    let (disk_free, inodes_free) = room(Path::new("."));
    HostObservation {
        ports,
        open_files: Some(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)),
        disk_free,
        inodes_free,
        memory_free: available_memory(),
    }
}

/// Free bytes and files. A file system without a limit for files reports 0 of 0.
pub(super) fn room(folder: &Path) -> (Option<u64>, Option<u64>) {
    let Ok(stat) = rustix::fs::statvfs(folder) else { return (None, None) };
    let files = (stat.f_files > 0).then_some(stat.f_favail);
    (Some(stat.f_bavail.saturating_mul(stat.f_frsize)), files)
}

/// The addresses of this machine, from the kernel's routes and its IPv6 interfaces.
fn addresses(routes: &str, interfaces: &str) -> Vec<IpAddr> {
    let mut found = Vec::new();
    let mut last: Option<IpAddr> = None;
    for line in routes.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(last);
        }
    }
    let digits = interfaces.lines().filter_map(|line| line.split_whitespace().next());
    let numbers = digits.filter_map(|digits| u128::from_str_radix(digits, 16).ok());
    found.extend(numbers.map(|number| IpAddr::from(Ipv6Addr::from(number))));
    found
}

/// The places on this machine that node files need, each with the nodes that it may be for.
fn places(expected: &[Expected], is_here: impl Fn(&str) -> bool) -> BTreeMap<&str, Vec<&String>> {
    // The address for others tells for which machine a file is, unless a router translates it: then
    // no file seems to be for this one.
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

/// Connects to a port. A closed node identifies itself only to authorised clients; what others are,
/// they tell only without TLS.
async fn dial(address: &str, access: Option<&Access>) -> Option<Dial> {
    let hail = observe::hail();
    let found = dsync::dial::check(&connect::network(access), address, &hail, observe::EACH).await;
    if access.is_none() || found.node.is_some() {
        return observations::dial(found);
    }
    let plain = connect::network(None);
    observations::dial(dsync::dial::check(&plain, address, &hail, observe::EACH).await)
}

/// What uses a port that is for one of these nodes, and for which one.
fn occupied(dial: Option<Dial>, nodes: &[&String]) -> (Option<String>, Occupied) {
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

    fn file(node: &str, address: &str, listen: &str) -> Expected {
        let address = address.to_owned();
        let listen = Some(listen.to_owned());
        Expected { node: Some(node.to_owned()), role: None, address, listen }
    }

    fn peer(address: &str) -> Expected {
        Expected { node: None, role: None, address: address.to_owned(), listen: None }
    }

    /// The places that are looked at on a machine with these addresses, and for which nodes.
    fn looked_at(expected: &[Expected], own: &[&str]) -> Vec<(String, String)> {
        let is_here = |address: &str| {
            let (host, _) = address.rsplit_once(':').unwrap();
            host == "127.0.0.1" || own.contains(&host)
        };
        let names = |nodes: Vec<&String>| nodes.into_iter().cloned().collect::<Vec<_>>().join(" ");
        let found = places(expected, is_here).into_iter();
        found.map(|(place, nodes)| (place.to_owned(), names(nodes))).collect()
    }

    #[test]
    fn a_port_is_looked_at_wherever_others_reach_the_node() {
        let here = |place: &str, nodes: &str| (place.to_owned(), nodes.to_owned());
        let first = file("l1", "10.0.0.1:8001", "127.0.0.1:8001");
        let second = file("l2", "10.0.0.2:8002", "127.0.0.1:8002");
        let all = [first.clone(), second, peer("10.0.0.3:8001")];
        assert_eq!(looked_at(&all, &["10.0.0.1"]), [here("127.0.0.1:8001", "l1")]);
        // Behind a router, nothing tells whose machine it is.
        let third = file("l3", "10.0.0.3:8001", "127.0.0.1:8001");
        assert_eq!(looked_at(&[first, third], &[]), [here("127.0.0.1:8001", "l1 l3")]);
        let local = [file("l1", "127.0.0.1:8001", "127.0.0.1:8001"), peer("127.0.0.1:8002")];
        let both = [here("127.0.0.1:8001", "l1"), here("127.0.0.1:8002", "")];
        assert_eq!(looked_at(&local, &[]), both);
    }

    #[test]
    fn a_node_that_lets_nobody_in_is_no_other_program() {
        let one = "l1".to_owned();
        let other = "l3".to_owned();
        let of = |class, node: Option<&str>| {
            let dial = Dial { class, detail: "said".to_owned(), node: node.map(str::to_owned) };
            occupied(Some(dial), &[&one, &other])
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

    #[test]
    fn the_addresses_of_this_machine_are_in_its_routes() {
        let routes = "Main:\n  +-- 10.0.0.0/24 2 0 2\n     |-- 10.0.0.0\n        /24 link UNICAST\n     \
                      |-- 10.0.0.1\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n";
        let interfaces = "fd000000000000000000000000000002 04 40 00 82     eth0\n";
        let wanted: Vec<IpAddr> = ["10.0.0.1", "fd00::2"].map(|ip| ip.parse().unwrap()).into();
        assert_eq!(addresses(routes, interfaces), wanted);
    }
}
