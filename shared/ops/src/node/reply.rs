//! References to nodes, and the replies of nodes.

use std::collections::BTreeSet;

use dsync_core::Fault;
use dsync_core::node::Role;
use schemars::JsonSchema;
use serde::Serialize;

/// Maximum length, in characters, of the error message that is shown next to a node.
const REASON_MAX: usize = 200;

/// A node's address, with its name and role if they are known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRef {
    /// The node's NODE_ID, if known.
    pub node: Option<String>,
    /// The node's role, if known.
    pub role: Option<Role>,
    /// The address at which the node is reached.
    pub address: String,
}

/// A node and its answer.
#[derive(Debug, Clone)]
pub struct NodeReply<T> {
    /// The node that was asked.
    pub known: NodeRef,
    /// The node's answer, or the reason why it did not answer.
    pub answer: Result<T, Fault>,
}

/// A node that did not answer.
#[derive(Debug, Serialize, JsonSchema)]
pub struct UnreachableNode {
    /// The NODE_ID of the node, or its address if the id is unknown.
    pub node: String,
    /// Why the node did not answer.
    pub error: String,
}

impl UnreachableNode {
    /// Builds the list of unreachable nodes from pairs of name and error message.
    pub fn all<'a>(nodes: impl Iterator<Item = (&'a str, String)>) -> Vec<Self> {
        nodes.map(|(node, error)| Self { node: node.to_owned(), error }).collect()
    }
}

impl NodeRef {
    /// Returns the node's name, or its address if the name is unknown.
    pub fn label(&self) -> &str {
        self.node.as_deref().unwrap_or(&self.address)
    }

    /// Returns whether both refer to the same node, as far as is known. Roles are compared too,
    /// because nodes of different roles may have the same name by mistake.
    pub fn is_same_node(&self, other: &Self) -> bool {
        let is_role = self.role.is_none() || other.role.is_none() || self.role == other.role;
        match (&self.node, &other.node) {
            (Some(a), Some(b)) => a == b && is_role,
            _ => self.address == other.address,
        }
    }
}

/// Counts the distinct nodes. A node with all roles counts once.
pub fn count_nodes<'a>(all: impl IntoIterator<Item = &'a NodeRef>) -> usize {
    all.into_iter().map(|one| (&one.node, &one.address)).collect::<BTreeSet<_>>().len()
}

impl<T> NodeReply<T> {
    /// Returns a short reason why the node did not answer. The node's name and address are removed,
    /// because they are shown next to the reason.
    pub fn error(&self) -> Option<String> {
        let fault = self.answer.as_ref().err()?;
        let mut line = fault.message.lines().next().unwrap_or_default();
        for shown in [self.known.label(), self.known.address.as_str()] {
            let rest = line.strip_prefix(shown).and_then(|rest| rest.strip_prefix(": "));
            line = rest.unwrap_or(line);
        }
        // Shorten the most common error to its essential words.
        if line.starts_with("connection refused") {
            return Some("connection refused".to_owned());
        }
        Some(match line.char_indices().nth(REASON_MAX) {
            Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
            None => line.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_text_omits_the_node_name_and_address() {
        let reason = |message: &str| {
            let node = Some("a".to_owned());
            let address = "a:8001".to_owned();
            let known = NodeRef { node, role: None, address };
            NodeReply::<()> { known, answer: Err(Fault::unavailable(message)) }.error().unwrap()
        };
        for (message, short) in [
            ("a:8001: connection refused: nobody listens there", "connection refused"),
            ("a: connection refused", "connection refused"),
            ("a: a:8001: no answer in 1s", "no answer in 1s"),
            ("stopped\nsecond line", "stopped"),
        ] {
            assert_eq!(reason(message), short);
        }
        assert_eq!(reason(&"é".repeat(2 * REASON_MAX)).chars().count(), REASON_MAX + 1);
    }
}
