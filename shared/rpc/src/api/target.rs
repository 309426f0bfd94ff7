//! Addresses an admin request to one role of a node that runs all roles.
//!
//! The role is encoded in the request's target: `queue/NODE`, or `queue/` for
//! whichever node receives the request. A single-role node ignores the role.

use dsync_core::node::Role;

use super::RequestHeader;

/// Builds the request target that addresses `role` on `node`.
pub fn request_target(node: Option<&str>, role: Option<Role>) -> Option<String> {
    let Some(role) = role else { return node.map(str::to_owned) };
    Some(format!("{role}/{}", node.unwrap_or_default()))
}

impl RequestHeader {
    /// Removes the role prefix from the target, if there is one, and returns the role.
    #[doc(hidden)]
    pub fn take_role(&mut self) -> Option<Role> {
        let (role, node) = self.target.as_ref()?.split_once('/')?;
        let role = Role::parse(role)?;
        self.target = (!node.is_empty()).then(|| node.to_owned());
        Some(role)
    }
}
