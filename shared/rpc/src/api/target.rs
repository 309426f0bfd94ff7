//! Admin requests for one role of a node that has all. The header cannot gain a field, so its target names the role:
//! `queue/NODE`, or `queue/` for whichever node gets the request. A node with one role ignores it.

use dsync_core::node::Role;

use super::RequestHeader;

/// The target for a node and one of its roles.
pub fn target_of(node: Option<&str>, role: Option<Role>) -> Option<String> {
    let Some(role) = role else { return node.map(str::to_owned) };
    Some(format!("{role}/{}", node.unwrap_or_default()))
}

impl RequestHeader {
    /// Takes the role out of the target, if it has one.
    #[doc(hidden)]
    pub fn take_role(&mut self) -> Option<Role> {
        let (role, node) = self.target.as_ref()?.split_once('/')?;
        let role = Role::parse(role)?;
        self.target = (!node.is_empty()).then(|| node.to_owned());
        Some(role)
    }
}
