//! Describes how a request reaches one node: directly, or forwarded by another node.

use dsync::Client;
use dsync::api::request_target;
use dsync_core::node::Role;

/// The route to one node. The default leads to whichever node the backend asks first.
#[derive(Debug, Clone, Default)]
pub struct NodeRoute {
    /// A direct connection to the node, or `None` if any node may forward the request.
    pub direct: Option<Client>,
    /// The node that must answer, or `None` for whichever node receives the request.
    pub target: Option<String>,
    /// The role that should handle the request, if the node has all roles.
    pub role: Option<Role>,
}

impl NodeRoute {
    /// Creates a route on which any node forwards the request to `target`. Nodes forward only to
    /// names and addresses that they know.
    pub fn forwarded(target: impl Into<String>) -> Self {
        Self { target: Some(target.into()), ..Self::default() }
    }

    /// Selects which of the node's roles should handle the request.
    #[must_use]
    pub fn with_role(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }

    /// Returns the target string for an admin request, which encodes the node and the role.
    pub fn admin_target(&self) -> Option<String> {
        request_target(self.target.as_deref(), self.role)
    }
}
