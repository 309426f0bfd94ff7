//! Node files: the addresses of the nodes, and which nodes are expected.

use std::collections::BTreeMap;
use std::fs;

use dsync_core::Code;
use dsync_core::config::DEFAULT_PORT;
use dsync_core::node::{ALL_ROLES, Role};

use crate::error::{Failure, Result};
use crate::exit::Exit;
use dsync_ops::parse;

use super::node_file;

/// A node that a node file describes or lists as a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expected {
    /// NODE_ID, if the file belongs to this node.
    pub(crate) node: Option<String>,
    /// `NODE_TYPE`, if the file has it.
    pub(crate) role: Option<Role>,
    /// The `host:port` at which other machines reach the node.
    pub(crate) address: String,
    /// The node's listen address, as seen from its own machine. `None` if the file does not say, as
    /// for a peer.
    pub(crate) listen: Option<String>,
}

/// Reads the files. A node that is also listed as a peer in another file appears once.
pub(crate) fn read_all(files: &[String]) -> Result<Vec<Expected>> {
    let mut found: Vec<Expected> = Vec::new();
    for file in files {
        let bytes = fs::read(file).map_err(|error| node_file_error(file, &error))?;
        for expected in parse(file, &bytes).map_err(|why| node_file_error(file, &why))? {
            match found.iter_mut().find(|old| old.address == expected.address) {
                Some(old) => {
                    old.node = old.node.take().or(expected.node);
                    old.role = old.role.take().or(expected.role);
                    old.listen = old.listen.take().or(expected.listen);
                }
                None => found.push(expected),
            }
        }
    }
    Ok(found)
}

/// Returns the endpoints of these nodes.
pub(crate) fn endpoints(expected: &[Expected]) -> Vec<String> {
    expected.iter().map(|node| node.address.clone()).collect()
}

/// Parses a node file, and returns the node that it describes and that node's peers.
fn parse(name: &str, bytes: &[u8]) -> std::result::Result<Vec<Expected>, String> {
    let (file, problems) = node_file::parse(name, bytes);
    if let Some(problem) = problems.first() {
        return Err(format!("{problem}: {}", problem.fix));
    }
    let values: BTreeMap<String, String> =
        file.lines.into_iter().map(|line| (line.key, line.value)).collect();
    let get = |key: &str| values.get(key).map(|v| v.trim()).filter(|v| !v.is_empty());
    let is_all = get("NODE_TYPE").is_some_and(|text| text.eq_ignore_ascii_case(ALL_ROLES));
    let role =
        match get("NODE_TYPE").filter(|_| !is_all) {
            None => None,
            Some(text) => Some(Role::parse(text).ok_or_else(|| {
                format!("NODE_TYPE {text:?} is not one of lock, queue, cache, all")
            })?),
        };
    // A file with JOIN but no host is shared by all machines, so it does not identify one node.
    let usual = DEFAULT_PORT.to_string();
    let is_shared =
        is_all && get("JOIN").is_some() && get("NODE_ADVERTISE").or(get("NODE_HOST")).is_none();
    let port = get("NODE_PORT").or(is_all.then_some(&usual)).filter(|_| !is_shared);
    let listen = port.map(|port| with_port(connectable_host(get("NODE_HOST")), port));
    let own = match (get("NODE_ADVERTISE"), port) {
        // `NODE_ADVERTISE` may be a host without a port.
        (Some(host), Some(port)) if parse::endpoint(host).is_err() => Some(with_port(host, port)),
        (Some(address), _) => Some(address.to_owned()),
        (None, _) => listen.clone(),
    };
    let mut found = Vec::new();
    if let Some(own) = own {
        let mut addresses = parse::endpoints(&own)?;
        if let (Some(address), true) = (addresses.pop(), addresses.is_empty()) {
            found.push(Expected { node: get("NODE_ID").map(str::to_owned), role, address, listen });
        }
    }
    for address in parse::endpoints(get("PEER_ADDRESSES").unwrap_or_default())? {
        found.push(Expected { node: None, role, address, listen: None });
    }
    // Use the JOIN addresses only as a last resort, because those machines may no longer exist.
    if found.is_empty() {
        let listed = parse::endpoints(get("JOIN").unwrap_or_default())?.into_iter();
        found.extend(listed.map(|address| Expected {
            node: None,
            role: None,
            address,
            listen: None,
        }));
    }
    if found.is_empty() {
        return Err("none of NODE_PORT, NODE_ADVERTISE, JOIN or PEER_ADDRESSES is set".to_owned());
    }
    Ok(found)
}

/// Replaces an address that can only be listened on, such as 0.0.0.0, by one to connect to.
pub(super) fn connectable_host(host: Option<&str>) -> &str {
    match host {
        None | Some("0.0.0.0" | "::" | "[::]" | "*") => "127.0.0.1",
        Some(host) => host,
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub(super) fn with_port(host: &str, port: &str) -> String {
    let is_bare = host.contains(':') && !host.starts_with('[');
    if is_bare { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn node_file_error(file: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::InvalidArgument, format!("node file {file}: {why}"))
        .hint("check the file with `dsd --env-file FILE --node-type TYPE --check-config`")
        .with_exit_code(Exit::Config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_file_names_its_node_and_its_peers() {
        let text = "\u{feff}NODE_ID=node-lock-1\r\nNODE_HOST=0.0.0.0\r\nNODE_PORT=8001\r\nPEER_ADDRESSES=\"http://127.0.0.1:8002, 127.0.0.1:8003\"\r\nNODE_TYPE=lock\r\n";
        let found = parse("node.env", text.as_bytes()).unwrap();
        let first = found.first().unwrap();
        assert_eq!(first.node.as_deref(), Some("node-lock-1"));
        assert_eq!(endpoints(&found), ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]);
        assert!(found.iter().all(|node| node.role == Some(Role::Lock)));
    }

    #[test]
    fn listen_and_advertised_addresses_are_parsed_separately() {
        for (text, address, listen) in [
            (
                "NODE_HOST=0.0.0.0\nNODE_PORT=8001\nNODE_ADVERTISE=10.0.0.1:9001\n",
                "10.0.0.1:9001",
                Some("127.0.0.1:8001"),
            ),
            ("NODE_PORT=8001\nNODE_ADVERTISE=db\n", "db:8001", Some("127.0.0.1:8001")),
            ("NODE_HOST=::1\nNODE_PORT=8001\n", "[::1]:8001", Some("[::1]:8001")),
            ("NODE_ADVERTISE=db:8001\n", "db:8001", None),
        ] {
            let found = parse("node.env", text.as_bytes()).unwrap();
            let one = found.first().unwrap();
            assert_eq!((one.address.as_str(), one.listen.as_deref()), (address, listen), "{text}");
        }
    }

    #[test]
    fn node_files_without_a_valid_address_or_role_are_rejected() {
        for bad in
            ["", "NODE_ID=a\n", "NODE_PORT=70000\n", "NODE_TYPE=x\nNODE_PORT=1\n", "what is this"]
        {
            assert!(parse("node.env", bad.as_bytes()).is_err(), "{bad:?}");
        }
    }

    /// `dsctl` must accept the same files as `dsd`, and its errors must not reveal a password.
    #[test]
    fn node_files_parse_as_in_dsd_and_errors_hide_passwords() {
        let text = "NODE_PORT=8001\nREDIS_PASSWORD=two words\nPEER_ADDRESSES=a:1, b:2; c:3 d:4\n";
        let found = parse("node.env", text.as_bytes()).unwrap();
        assert_eq!(endpoints(&found), ["127.0.0.1:8001", "a:1", "b:2", "c:3", "d:4"]);
        for secret in
            ["NODE_PORT=1\nREDIS_PASSWORD='hunter2", "NODE_PORT=1\nREDIS_PASSWORD hunter2"]
        {
            let why = parse("node.env", secret.as_bytes()).unwrap_err();
            assert!(!why.contains("hunter2"), "{why}");
        }
    }
}
