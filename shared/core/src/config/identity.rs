//! The identity of the node, its addresses, and the nodes that it knows.

use std::net::IpAddr;

use super::address::{
    absolute_hosts, bracket_ipv6_with_port, is_loopback, is_unspecified, parse_host, parse_list,
    parse_port,
};
use super::all_roles::{self, is_all_roles};
use super::problem::quote_value;
use super::values::{Inputs, Values};
use super::{AUTO, Address, DEFAULT_PORT, Key, normalize_member_address};
use crate::node::{ALL_ROLES, MEMBERS_MAX, Role};

/// Maximum length of a NODE_ID in bytes.
pub(super) const NODE_ID_MAX: usize = 64;

pub(super) fn read_role(values: &mut Values) -> Option<Role> {
    const FIX: &str =
        "--node-type lock (or queue, cache, or all), or NODE_TYPE=lock in the .env file";
    if is_all_roles(values) {
        values.record_effective(Key::NodeType, ALL_ROLES);
        return Some(Role::Lock);
    }
    let given = values.require(Key::NodeType, FIX)?;
    let role = values.read(Key::NodeType, None, FIX, |text| {
        match Role::parse(&text.to_ascii_lowercase()) {
            Some(role) => Ok(Some(role)),
            None => Err(format!("{} is not a node type", quote_value(text))),
        }
    });
    values.record_effective(Key::NodeType, role.map_or(given.value, |role: Role| role.to_string()));
    role
}

pub(super) fn is_node_id_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

pub(super) fn parse_id(text: &str) -> Result<String, String> {
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if text.len() > NODE_ID_MAX {
        return Err(format!(
            "{} has {} bytes, the limit is {NODE_ID_MAX}",
            quote_value(text),
            text.len()
        ));
    }
    if starts_well && text.chars().all(is_node_id_char) {
        return Ok(text.to_owned());
    }
    Err(format!("{} is not a node id", quote_value(text)))
}

pub(super) fn read_node_id(values: &mut Values, host_name: &str) -> Option<String> {
    const FIX: &str = "1 to 64 letters, digits, '.', '_' and '-', such as NODE_ID=lock-node-1; \
                       or NODE_ID=auto";
    if is_all_roles(values)
        && values.get(Key::NodeId).is_none()
        && let Some(name) = all_roles::default_node_id(host_name)
    {
        values.record_effective(Key::NodeId, &name);
        return Some(name);
    }
    let given = values.require(Key::NodeId, FIX)?;
    values.record_effective(Key::NodeId, given.value);
    values.read(Key::NodeId, None, FIX, |text| parse_id(text).map(Some))
}

pub(super) fn read_host(values: &mut Values) -> String {
    const FIX: &str = "a host name or an IP address without a port, such as NODE_HOST=127.0.0.1, \
                       or 0.0.0.0 for every address of this machine";
    let default =
        all_roles::default_host(values).filter(|_| is_all_roles(values)).unwrap_or("127.0.0.1");
    let host = values.read(Key::NodeHost, default.to_owned(), FIX, parse_host);
    values.record_effective(Key::NodeHost, &host);
    host
}

pub(super) fn read_port(values: &mut Values) -> Option<u16> {
    const FIX: &str = "NODE_PORT=8001, a port that nothing else on this machine uses";
    if is_all_roles(values) && values.get(Key::NodePort).is_none() {
        values.record_effective(Key::NodePort, DEFAULT_PORT.to_string());
        return Some(DEFAULT_PORT);
    }
    let given = values.require(Key::NodePort, FIX)?;
    values.record_effective(Key::NodePort, given.value);
    values.read(Key::NodePort, None, FIX, |text| parse_port(text).map(Some))
}

/// Reads the address at which Redis clients from other networks reach this node, if it is set.
pub(super) fn read_resp_public_address(values: &mut Values) -> Option<String> {
    const FIX: &str =
        "the published address of this node, such as RESP_PUBLIC_ADDRESS=127.0.0.1:7001";
    let address = values.read(Key::RespPublicAddress, None, FIX, |text| {
        let address = Address::parse(text)?;
        if is_unspecified(&address.host) {
            return Err(format!("cannot advertise the wildcard address {}", quote_value(text)));
        }
        Ok(Some(address.to_string()))
    });
    values.record_effective(Key::RespPublicAddress, address.clone().unwrap_or_default());
    address
}

/// Reads the address that others use to reach this node. Returns `None` only if a problem was
/// reported.
pub(super) fn read_advertise_address(
    values: &mut Values,
    host: &str,
    port: Option<u16>,
    inputs: &Inputs,
) -> Option<Address> {
    const FIX: &str = "the address of this node in PEER_ADDRESSES of the other nodes, such as \
         NODE_ADVERTISE=node_lock_1:8001";
    let port = port?;
    let result = if let Some(given) = values.get(Key::NodeAdvertise) {
        if parse_host(&given.value).is_ok()
            && let Some(meant) = bracket_ipv6_with_port(&given.value, port)
        {
            let text = &given.value;
            let message = format!(
                "NODE_ADVERTISE={text} is read as an IPv6 address without a port: write {meant} if \
                 it ends with the port, otherwise [{text}]:{port}"
            );
            values.warn_about_key(Key::NodeAdvertise, &given.place, message);
        }
        values.read(Key::NodeAdvertise, None, FIX, |text| {
            let parsed = match parse_host(text) {
                Ok(host) => Address { host, port },
                Err(_) => Address::parse(text)?,
            };
            if is_unspecified(&parsed.host) {
                return Err(format!(
                    "cannot advertise the wildcard address {}",
                    quote_value(&given.value)
                ));
            }
            Ok(Some(parsed))
        })
    } else if is_unspecified(host)
        && is_all_roles(values)
        && let Some(own) = all_roles::default_advertise_address(values, inputs, port)
    {
        Some(own)
    } else if is_unspecified(host) {
        let place = values.location_of(Key::NodeHost);
        let host_name = &inputs.host_name;
        if let Ok(name) = parse_host(host_name) {
            let address = Address { host: name, port };
            values.warn_about_key(
                Key::NodeAdvertise,
                &place,
                format!(
                    "others cannot connect to NODE_HOST={host}, so the node advertises this \
                     machine's name, {address}; if no cluster forms because their PEER_ADDRESSES \
                     have another name, set that name as NODE_ADVERTISE"
                ),
            );
            Some(address)
        } else {
            let message = format!(
                "others cannot connect to NODE_HOST={host}, nor to this machine's name {}",
                quote_value(host_name)
            );
            values.problem(&place, message, FIX);
            None
        }
    } else {
        Some(Address { host: host.to_owned(), port })
    };
    if let Some(address) = &result {
        values.record_effective(Key::NodeAdvertise, address.to_string());
    }
    result
}

/// Returns the host names of nodes that are written with a trailing dot.
pub(super) fn absolute_node_host_names(values: &Values) -> Vec<String> {
    absolute_names_in(
        values,
        &[Key::NodeHost, Key::NodeAdvertise, Key::Join, Key::PeerAddresses, Key::ClusterAddresses],
    )
}

/// Returns the host names in the settings `keys` that are written with a trailing dot.
pub(super) fn absolute_names_in(values: &Values, keys: &[Key]) -> Vec<String> {
    let lists: Vec<_> = keys.iter().filter_map(|key| values.get(*key)).collect();
    lists.iter().flat_map(|given| absolute_hosts(&given.value)).collect()
}

/// Returns the sorted addresses in JOIN. This node's own address is kept, because being listed
/// makes the node a founder.
pub(super) fn read_join_addresses(values: &mut Values, host: &str) -> Vec<String> {
    let listed = read_addresses(values, Key::Join);
    warn_if_loopback_only(values, host, Key::Join, &listed);
    let mut join: Vec<String> =
        listed.iter().map(|address| normalize_member_address(&address.to_string())).collect();
    join.sort();
    join.dedup();
    if join.len() > MEMBERS_MAX {
        let message = format!("JOIN has {} addresses, the limit is {MEMBERS_MAX}", join.len());
        values.problem(
            &values.location_of(Key::Join),
            message,
            "list only the founding nodes; other nodes can join without being listed",
        );
    }
    values.record_effective(Key::Join, join.join(","));
    join
}

/// Reads `PEER_ADDRESSES` and `CLUSTER_ADDRESSES`, and removes this node's own address from both.
pub(super) fn read_peer_and_cluster_addresses(
    values: &mut Values,
    advertise: Option<&Address>,
    host: &str,
    joins: bool,
) -> (Vec<Address>, Vec<Address>) {
    let problems_before = values.problems.len();
    let mut peers = read_addresses(values, Key::PeerAddresses);
    let mut cluster = read_addresses(values, Key::ClusterAddresses);
    if joins && !peers.is_empty() {
        let message = "JOIN and PEER_ADDRESSES are both set, but only one of them may be used";
        values.problem(
            &values.location_of(Key::PeerAddresses),
            message,
            "remove PEER_ADDRESSES: JOIN replaces it",
        );
    }
    if let Some(own) = advertise {
        let listen = Address { host: host.to_owned(), port: own.port };
        let is_self = |other: &Address| {
            let everywhere = is_unspecified(host) && is_loopback(&other.host);
            other.is_same_endpoint(own)
                || other.is_same_endpoint(&listen)
                || (everywhere && other.port == listen.port)
        };
        for (key, list) in [(Key::PeerAddresses, &mut peers), (Key::ClusterAddresses, &mut cluster)]
        {
            let place = values.location_of(key);
            list.retain(|address| {
                let own = is_self(address);
                if own {
                    let message = format!(
                        "{} contains this node's own address, {address}; it is ignored",
                        key.name()
                    );
                    values.warn(&place, message);
                }
                !own
            });
        }
    }
    cluster.retain(|address| !peers.contains(address));
    warn_if_loopback_only(values, host, Key::PeerAddresses, &peers);
    let names_itself = values.get(Key::NodeId).is_some_and(|given| given.value == AUTO);
    if peers.is_empty() && !joins && !names_itself && values.problems.len() == problems_before {
        let place = values.location_of(Key::PeerAddresses);
        let key = if is_all_roles(values) { Key::Join } else { Key::PeerAddresses }.name();
        values.warn(&place, format!("{key} lists no other node: this node forms a cluster of one"));
    }
    let text = |list: &[Address]| list.iter().map(Address::to_string).collect::<Vec<_>>().join(",");
    values.record_effective(Key::PeerAddresses, text(&peers));
    values.record_effective(Key::ClusterAddresses, text(&cluster));
    (peers, cluster)
}

/// Warns if the node listens only on loopback, but has peers on other machines, which cannot reach
/// it.
fn warn_if_loopback_only(values: &mut Values, host: &str, key: Key, peers: &[Address]) {
    let is_elsewhere =
        |peer: &&Address| peer.host.parse::<IpAddr>().is_ok_and(|ip| !ip.is_loopback());
    let behind_another = values.get(Key::NodeAdvertise).is_some();
    let elsewhere =
        peers.iter().find(is_elsewhere).filter(|_| is_loopback(host) && !behind_another);
    if let Some(peer) = elsewhere {
        let place = values.location_of(Key::NodeHost);
        let message = format!(
            "NODE_HOST={host} can only be reached from this machine, but {} has \
             {peer}: set NODE_HOST to an address that the others can reach, or 0.0.0.0",
            key.name()
        );
        values.warn_about_mistake(&place, message);
    }
}

pub(super) fn read_addresses(values: &mut Values, key: Key) -> Vec<Address> {
    let Some(given) = values.get(key) else { return Vec::new() };
    match parse_list(&given.value) {
        Ok(list) => list,
        Err(problems) => {
            let fix = format!("{}=host:port,host:port", key.name());
            for why in problems {
                values.problem(&given.place, format!("{}: {why}", key.name()), fix.clone());
            }
            // The node will not start, but it uses the valid addresses to report why.
            given.value.split(',').filter_map(|one| Address::parse(one.trim()).ok()).collect()
        }
    }
}

/// Reads `DATA_DIR`. The default is `data/<role>/<node id>` in the working directory of the node's
/// first start. For a node with a generated name, the host name and the port replace the id.
pub(super) fn read_data_dir(
    values: &mut Values,
    role: Option<Role>,
    node_id: Option<&str>,
    host_name: &str,
    port: Option<u16>,
) -> String {
    const FIX: &str = "an absolute path, such as DATA_DIR=/var/lib/dsync";
    let role = if is_all_roles(values) { ALL_ROLES } else { role.map_or("unknown", Role::as_str) };
    let default = match (node_id, port) {
        (Some(AUTO), Some(port)) => {
            let host: String = host_name.chars().filter(|c| is_node_id_char(*c)).take(64).collect();
            format!("data/{role}/auto-{host}-{port}")
        }
        (id, _) => format!("data/{role}/{}", id.unwrap_or("unknown")),
    };
    let dir = values.read(Key::DataDir, default, FIX, |text| {
        if text.starts_with('~') || text.contains('$') {
            return Err(format!("{}: ~ and $ are not expanded here", quote_value(text)));
        }
        Ok(text.to_owned())
    });
    values.record_effective(Key::DataDir, &dir);
    dir
}
