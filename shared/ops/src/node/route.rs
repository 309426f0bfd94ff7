//! How a request reaches one node.

use dsync::Client;

/// The route to one node. The default leads to whichever node the backend asks first.
#[derive(Debug, Clone, Default)]
pub struct NodeRoute {
    /// A connection to the node itself; `None`: the request goes through any node.
    pub direct: Option<Client>,
    /// The node that must answer; `None`: the first that gets the request.
    pub target: Option<String>,
}

impl NodeRoute {
    /// Through any node, which forwards only to names and addresses that it knows.
    pub fn forwarded(target: impl Into<String>) -> Self {
        Self { direct: None, target: Some(target.into()) }
    }
}
