//! The progress of an upgrade: which members still prevent the next format from being activated.

use serde::{Deserialize, Serialize};

use super::Format;
use crate::node::Role;
use crate::protocol::fault::{Code, Fault};

/// Describes an upgrade to `format` that is in a node's log, but not committed.
pub fn pending_upgrade_message(format: Format) -> String {
    format!(
        "format {format} is in the log, but not committed: it becomes active when a majority has \
         it, so going back to the earlier version is no longer safe"
    )
}

/// A member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The role of the member.
    pub role: Role,
    /// The member's NODE_ID, or its address if the id is unknown.
    pub node: String,
    /// The address of the member.
    pub address: String,
    /// The version of dsd that the member runs.
    pub version: Option<String>,
    /// The format level that the member last announced, or `None` if it is unknown.
    pub format: Option<Format>,
    /// True if the member is currently reachable.
    pub up: bool,
}

/// Progress of an upgrade of one role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The role being upgraded.
    pub role: Role,
    /// The active format level.
    pub in_force: Format,
    /// The highest level that the reporting node supports.
    pub latest: Format,
    /// True if a served level will be activated automatically, because the cluster is new or its
    /// level is not served. Only a new cluster can reach the latest level that way.
    pub by_itself: bool,
    /// All members of the cluster.
    pub members: Vec<Member>,
}

impl Upgrade {
    /// True if the active level is the highest known one.
    pub fn is_finished(&self) -> bool {
        self.in_force >= self.latest
    }

    /// True if an operator must finish the upgrade.
    pub fn is_left_open(&self) -> bool {
        !self.is_finished() && !self.by_itself
    }

    /// Returns one message for each member that prevents the upgrade from finishing.
    pub fn missing(&self) -> Vec<String> {
        if self.is_finished() {
            return Vec::new();
        }
        self.members
            .iter()
            .filter_map(|member| member.unsupported_format_reason(self.latest))
            .collect()
    }

    /// Returns one message for each reachable member that announced a level below the active one.
    #[doc(hidden)]
    pub fn left_behind(&self) -> Vec<String> {
        let known = self.members.iter().filter(|member| member.up && member.format.is_some());
        known.filter_map(|member| member.unsupported_format_reason(self.in_force)).collect()
    }

    /// Checks that the upgrade can be finished.
    ///
    /// # Errors
    /// `Conflict`: some members have not announced the latest level; the text lists them.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Fault> {
        let missing = self.missing();
        if missing.is_empty() {
            return Ok(());
        }
        let Self { role, latest, .. } = self;
        let missing = missing.join("; ");
        let text =
            format!("format {latest} of the {role} nodes cannot be activated yet: {missing}");
        Err(Fault::new(Code::Conflict, text)
            .hint("start the new version on each of them, or remove those that are lost, then finish the upgrade"))
    }

    /// Checks that all roles can finish together. A role whose nodes are all old considers itself
    /// finished, so each is checked against the format that the others are about to activate, or
    /// else against that of this program.
    ///
    /// # Errors
    /// As for [`Self::check`].
    #[doc(hidden)]
    pub fn check_roles(roles: &[Self]) -> Result<(), Fault> {
        let unfinished = roles.iter().filter(|role| !role.is_finished());
        let latest = unfinished.map(|role| role.latest).max().unwrap_or(Format::LATEST);
        roles.iter().try_for_each(|role| Self { latest, ..role.clone() }.check())
    }

    /// Returns the target of the upgrade: the highest format level that any member is known to
    /// support. This can exceed `latest` if the reporting node has not been upgraded yet.
    #[doc(hidden)]
    pub fn goal(&self) -> Format {
        self.members.iter().filter_map(|member| member.format).fold(self.latest, Format::max)
    }
}

impl Member {
    fn unsupported_format_reason(&self, latest: Format) -> Option<String> {
        let node = &self.node;
        match self.format {
            Some(format) if format >= latest => None,
            Some(format) => {
                let state = if self.up { "runs" } else { "is down, and last ran" };
                Some(format!(
                    "{node} {state} an earlier version, which supports only format {format}"
                ))
            }
            None if self.up => Some(format!("{node} has not announced its format")),
            None => Some(format!("{node} is down and has not announced its format")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, format: Option<u16>, up: bool) -> Member {
        let format = format.map(Format);
        let role = Role::Lock;
        let node = node.to_owned();
        let address = String::new();
        Member { role, node, address, version: None, format, up }
    }

    fn upgrade(in_force: Format, members: Vec<Member>) -> Upgrade {
        let role = Role::Lock;
        let latest = Format(2);
        Upgrade { role, in_force, latest, by_itself: false, members }
    }

    #[test]
    fn upgrade_waits_only_for_members_that_have_not_announced_the_level() {
        let ready = vec![member("a", Some(2), true), member("b", Some(2), false)];
        assert_eq!(upgrade(Format(1), ready.clone()).missing(), [""; 0]);
        let more = [member("c", Some(1), true), member("d", Some(1), false)];
        let more = more.into_iter().chain([member("e", None, false), member("f", Some(3), true)]);
        let all = upgrade(Format(1), ready.into_iter().chain(more).collect());
        assert!(all.is_left_open());
        assert!(!Upgrade { by_itself: true, ..all.clone() }.is_left_open());
        assert_eq!(
            all.missing(),
            [
                "c runs an earlier version, which supports only format 1",
                "d is down, and last ran an earlier version, which supports only format 1",
                "e is down and has not announced its format",
            ]
        );
    }

    #[test]
    fn no_role_finishes_while_all_nodes_of_another_are_old() {
        let old =
            Upgrade { latest: Format(1), ..upgrade(Format(1), vec![member("q", Some(1), true)]) };
        let new = |in_force| upgrade(in_force, vec![member("l", Some(2), true)]);
        let refusal = Upgrade::check_roles(&[new(Format(1)), old.clone()]).unwrap_err();
        assert!(refusal.message.contains("q runs an earlier version"), "{refusal}");
        assert_eq!(Upgrade::check_roles(&[new(Format(1)), new(Format(2))]), Ok(()));
        let refusal = Upgrade::check_roles(&[old]).unwrap_err();
        assert!(refusal.message.contains("q runs an earlier version"), "{refusal}");
        let done = Upgrade { latest: Format::LATEST, ..new(Format::LATEST) };
        assert_eq!(Upgrade::check_roles(&[done]), Ok(()));
    }

    #[test]
    fn finished_upgrade_has_no_missing_members() {
        let done = upgrade(Format(2), vec![member("e", None, false)]);
        assert!(done.is_finished() && !done.is_left_open() && done.missing().is_empty());
    }

    #[test]
    fn reachable_member_below_the_active_level_is_left_behind() {
        let fine =
            [member("a", Some(2), true), member("b", Some(1), false), member("c", None, true)];
        let all =
            upgrade(Format(2), fine.into_iter().chain([member("d", Some(1), true)]).collect());
        assert_eq!(all.left_behind(), ["d runs an earlier version, which supports only format 1"]);
        assert_eq!(Upgrade { in_force: Format(1), ..all }.left_behind(), [""; 0]);
    }

    #[test]
    fn the_goal_is_the_highest_level_of_any_member() {
        let members = vec![member("a", Some(2), true), member("b", None, false)];
        assert_eq!(upgrade(Format(1), members).goal(), Format(2));
        assert_eq!(upgrade(Format(2), vec![member("a", Some(3), false)]).goal(), Format(3));
    }
}
