//! Configuration for `NODE_TYPE=all`. Machine-specific settings have defaults, so that all machines
//! can use the same file.

use std::net::IpAddr;

use super::address::{is_loopback, parse_host, parse_list};
use super::identity::{is_node_id_char, parse_id};
use super::values::{Inputs, Values};
use super::{Address, Key};
use crate::node::ALL_ROLES;

/// The default of `NODE_PORT`.
pub const DEFAULT_PORT: u16 = 8001;

pub(super) fn is_all_roles(values: &Values) -> bool {
    values.get(Key::NodeType).is_some_and(|given| given.value.eq_ignore_ascii_case(ALL_ROLES))
}

/// Returns the addresses in `JOIN`, or an empty list if it is invalid. The error is reported
/// elsewhere.
fn join_addresses(values: &Values) -> Vec<Address> {
    values.get(Key::Join).and_then(|given| parse_list(&given.value).ok()).unwrap_or_default()
}

/// Returns the IP addresses in `JOIN` if the node has all roles. The caller looks up the local
/// source address for each of them, and stores the results in [`Inputs::routes`].
pub fn ips_needing_route_lookup(inputs: &Inputs) -> Vec<IpAddr> {
    let values = Values::collect(inputs.clone());
    let listed = if is_all_roles(&values) { join_addresses(&values) } else { Vec::new() };
    listed.iter().filter_map(|address| address.host.parse().ok()).collect()
}

/// Derives a NODE_ID from the host name. Returns `None` if the result is not a valid id.
pub(super) fn default_node_id(host_name: &str) -> Option<String> {
    parse_id(&host_name.chars().filter(|c| is_node_id_char(*c)).collect::<String>()).ok()
}

/// Returns the wildcard address as the default `NODE_HOST` if `JOIN` lists a non-loopback address.
pub(super) fn default_host(values: &Values) -> Option<&'static str> {
    let remote = join_addresses(values).into_iter().find(|address| !is_loopback(&address.host))?;
    Some(if remote.host.contains(':') { "::" } else { "0.0.0.0" })
}

/// Chooses the address to advertise for a node that listens on all interfaces. In order of
/// preference: the node's own entry in `JOIN`, the local address from which it reaches an IP
/// address in `JOIN`, or its host name.
pub(super) fn default_advertise_address(
    values: &Values,
    inputs: &Inputs,
    port: u16,
) -> Option<Address> {
    let source = |address: &Address| {
        let to: IpAddr = address.host.parse().ok()?;
        inputs.routes.iter().find(|(known, _)| *known == to).map(|(_, from)| from.to_string())
    };
    let listed = join_addresses(values);
    let name = parse_host(&inputs.host_name).ok();
    let is_mine = |address: &&Address| {
        let is_named = name.as_ref().is_some_and(|name| {
            address.host.strip_prefix(name).is_some_and(|it| it.is_empty() || it.starts_with('.'))
        });
        address.port == port && (is_named || source(address).as_ref() == Some(&address.host))
    };
    let own = listed.iter().find(is_mine).map(|address| address.host.clone());
    let host = own.or_else(|| listed.iter().find_map(source)).or(name)?;
    Some(Address { host, port })
}

/// Rejects PEER_ADDRESSES and CLUSTER_ADDRESSES, which only single-role nodes support. If `JOIN`
/// lists another machine, also rejects a loopback address in `JOIN` or as the advertised address.
pub(super) fn check_addresses(values: &mut Values, host: &str, advertise: Option<&Address>) {
    for key in [Key::PeerAddresses, Key::ClusterAddresses] {
        if let Some(given) = values.get(key) {
            let message = format!("{} cannot be used with NODE_TYPE=all", key.name());
            values.problem(&given.place, message, "list the machines in JOIN instead");
        }
    }
    let (local, remote): (Vec<_>, Vec<_>) =
        join_addresses(values).into_iter().partition(|address| is_loopback(&address.host));
    let Some(remote) = remote.first() else { return };
    let advertised = advertise.filter(|address| is_loopback(&address.host));
    let is_given = values.get(Key::NodeAdvertise).is_some();
    let (key, what, fix) = match (local.first(), advertised) {
        (Some(local), _) => (
            Key::Join,
            format!("{local} in JOIN"),
            "list each machine by the address at which the others reach it",
        ),
        // Listening on loopback is allowed here, because a local proxy may forward connections.
        (None, None) => return,
        (None, Some(_)) if !is_given && is_loopback(host) => {
            (Key::NodeHost, format!("NODE_HOST={host}"), "remove NODE_HOST")
        }
        (None, Some(own)) => (
            Key::NodeAdvertise,
            format!("this node's address {own}"),
            "set NODE_ADVERTISE to the address at which the others reach this machine",
        ),
    };
    let message = format!("{what} is a loopback address, which {remote} in JOIN cannot reach");
    values.problem(&values.location_of(key), message, fix);
}

#[cfg(test)]
mod tests {
    use super::super::{EnvFile, EnvLine, NodeConfig, Store, resolve};
    use super::*;
    use crate::node::Role;

    /// Resolves a configuration as if on the machine `m2`, which has the address 10.0.0.2.
    fn resolve_on_m2(text: &str) -> Result<NodeConfig, String> {
        let line = |line: &str| {
            let (key, value) = line.split_once('=').unwrap();
            EnvLine { number: 1, key: key.to_owned(), value: value.to_owned() }
        };
        let lines = format!("NODE_TYPE=all DSYNC_INSECURE=1 {text}");
        let lines = lines.split_whitespace().map(line).collect();
        let files = vec![EnvFile { name: "node.env".to_owned(), lines }];
        let mut inputs = Inputs { files, host_name: "m2".to_owned(), ..Inputs::default() };
        let from = |to: IpAddr| if to.is_loopback() { to } else { [10, 0, 0, 2].into() };
        inputs.routes =
            ips_needing_route_lookup(&inputs).into_iter().map(|to| (to, from(to))).collect();
        resolve(inputs).map(|resolved| resolved.config).map_err(|refused| refused.to_string())
    }

    #[test]
    fn node_id_and_addresses_default_to_those_of_the_machine() {
        for (text, listen, advertise) in [
            ("", "127.0.0.1:8001", "127.0.0.1:8001"),
            ("JOIN=10.0.0.1:8001,10.0.0.2:8001", "0.0.0.0:8001", "10.0.0.2:8001"),
            ("JOIN=10.0.0.1:8001 NODE_PORT=9", "0.0.0.0:9", "10.0.0.2:9"),
            ("JOIN=m21.corp:8001,m2.corp:8001", "0.0.0.0:8001", "m2.corp:8001"),
            ("JOIN=m1:8001", "0.0.0.0:8001", "m2:8001"),
            ("JOIN=m1:8001 NODE_ADVERTISE=nat", "0.0.0.0:8001", "nat:8001"),
        ] {
            let config = resolve_on_m2(text).unwrap();
            let found =
                (config.node_id.as_str(), config.listen_address(), config.advertise.as_str());
            assert_eq!(found, ("m2", listen.to_owned(), advertise), "{text}");
        }
    }

    #[test]
    fn loopback_with_remote_join_and_peer_addresses_are_rejected() {
        for (text, says) in [
            ("JOIN=localhost:8001,m1:8001", "localhost:8001 in JOIN is a loopback address"),
            ("JOIN=m1:8001 NODE_HOST=127.0.0.1", "NODE_HOST=127.0.0.1 is a loopback address"),
            ("JOIN=m1:8001 NODE_ADVERTISE=127.0.1.1", "127.0.1.1:8001 is a loopback address"),
            ("PEER_ADDRESSES=m1:8001", "PEER_ADDRESSES cannot be used with NODE_TYPE=all"),
        ] {
            let refused = resolve_on_m2(text).unwrap_err();
            assert!(refused.contains(says), "{text}: {refused}");
        }
    }

    #[test]
    fn only_the_queue_role_uses_redis() {
        let roles = resolve_on_m2("REDIS_HOST=redis DATA_DIR=/d").unwrap().roles();
        let found: Vec<_> = roles.iter().map(|it| (it.role, it.store, &*it.data_dir)).collect();
        let wanted = [
            (Role::Lock, Store::Raft, "/d/lock"),
            (Role::Queue, Store::Redis, "/d/queue"),
            (Role::Cache, Store::Raft, "/d/cache"),
        ];
        assert_eq!(found, wanted);
        let imports: Vec<_> = roles.iter().map(|it| it.imports_cache).collect();
        assert_eq!(imports, [false, false, true]);
    }
}
