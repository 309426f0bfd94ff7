//! The name of a node in its certificate.

use std::fmt;

use crate::node::Role;

/// The identity of a node, as stated in its certificate by the URI `dsync://CLUSTER/ROLE/NODE_ID`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Member {
    /// Name of the cluster, chosen by the CA; the same for all nodes of a cluster.
    pub cluster: String,
    /// Role of the node.
    pub role: Role,
    /// The NODE_ID of the node.
    pub node: String,
}

/// Prefix of the URI.
const SCHEME: &str = "dsync://";

impl Member {
    /// Parses the URI from a node's certificate. Returns `None` if it is not a valid dsync URI.
    pub fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix(SCHEME)?.split('/');
        let (cluster, role, node) = (parts.next()?, parts.next()?, parts.next()?);
        let whole = parts.next().is_none() && !cluster.is_empty() && is_valid_node_id(node);
        let role = Role::parse(role)?;
        whole.then(|| Self { cluster: cluster.to_owned(), role, node: node.to_owned() })
    }
}

/// Returns whether `text` is not empty and contains only the characters allowed in a NODE_ID.
fn is_valid_node_id(text: &str) -> bool {
    let letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    !text.is_empty() && text.bytes().all(letter)
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.role, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_complete_member_uris() {
        let uri = "dsync://c1/lock/node-lock-1";
        let member = Member::parse(uri).unwrap();
        assert_eq!((member.role, member.node.as_str()), (Role::Lock, "node-lock-1"));
        assert_eq!(member.to_string(), uri);
        for bad in [
            "",
            "https://c1/lock/a",
            "dsync://c1/lock",
            "dsync://c1/lock/",
            "dsync:///lock/a",
            "dsync://c1/boss/a",
            "dsync://c1/lock/a/b",
            "dsync://c1/lock/a b",
            "dsync://c1/lock/a%20b",
        ] {
            assert_eq!(Member::parse(bad), None, "{bad}");
        }
    }
}
