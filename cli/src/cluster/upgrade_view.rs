//! The progress of an upgrade.

use std::collections::BTreeMap;

use dsync_core::format::{Format, Member, Upgrade};
use dsync_core::node::Role;
use dsync_ops::documents::cluster as document;
use serde_json::{Value, json};

use crate::output::view::Severity;
use crate::output::{Cell, Table, View};

/// The command that finishes an upgrade.
const FINISH: &str = "dsctl cluster upgrade --finish";

/// A raise of the format that is in the log of a node, but not committed.
#[derive(Debug)]
pub(crate) struct Pending<'a> {
    /// The role of the node.
    pub(crate) role: Role,
    /// The node.
    pub(crate) node: &'a str,
    /// The format that it activates.
    pub(crate) format: Format,
}

/// The result of `cluster upgrade`.
pub(crate) fn upgrade(upgrades: &[Upgrade], pending: &[Pending<'_>]) -> View {
    // Nodes of two roles that share a Redis are members of both.
    let mut nodes: BTreeMap<_, (&Member, &Upgrade)> = BTreeMap::new();
    for one in upgrades {
        for member in &one.members {
            let place = nodes.entry((member.role, &member.node)).or_insert((member, one));
            if member.role == one.role {
                *place = (member, one);
            }
        }
    }
    let columns = ["NODE", "ROLE", "ADDRESS", "STATE", "VERSION", "KNOWS", "ACTIVE"];
    let mut table = Table::new(&columns);
    for (member, of) in nodes.values() {
        let (state, severity) =
            if member.up { ("up", Severity::Good) } else { ("down", Severity::Bad) };
        table.row([
            Cell::text(&member.node),
            Cell::text(member.role.as_str()),
            Cell::text(&member.address),
            Cell::State(state.to_owned(), severity),
            Cell::or_none(member.version.as_deref(), Cell::text),
            Cell::or_none(member.format, |format| Cell::text(format!("format {format}"))),
            Cell::text(format!("format {}", of.in_force)),
        ]);
    }
    let pending_of = |one: &Upgrade| {
        pending.iter().find(|raise| raise.role == one.role && raise.format > one.in_force)
    };
    let document = document::upgrades_with(upgrades, |one| Some(pending_of(one)?.format));
    let note = |one| match pending_of(one) {
        Some(Pending { role, node, format }) => format!("{role}: at {node}, {}.", format.pending()),
        None => line(one),
    };
    let view = View::from(document).table(table);
    upgrades.iter().fold(view, |view, one| view.note(note(one))).named("role")
}

/// The progress as a sentence.
fn line(one: &Upgrade) -> String {
    let Upgrade { role, in_force, latest, .. } = one;
    let behind = one.left_behind();
    if !behind.is_empty() {
        let behind = behind.join("; ");
        return format!("{role}: format {in_force} is active, but {behind}. Upgrade or stop it.");
    }
    if one.is_finished() {
        return format!("{role}: format {in_force} is active; it is the latest.");
    }
    let missing = one.missing();
    if one.by_itself {
        return format!("{role}: format {latest} becomes active once all nodes have connected.");
    }
    if missing.is_empty() {
        return format!("{role}: every node supports format {latest}; `{FINISH}` activates it.");
    }
    format!("{role}: format {latest} cannot be activated yet: {}.", missing.join("; "))
}

/// Adds the unfinished upgrades to the status of a cluster.
pub(crate) fn unfinished(status: View, upgrades: &[Upgrade]) -> View {
    let open: Vec<&Upgrade> = upgrades.iter().filter(|one| one.is_left_open()).collect();
    if open.is_empty() {
        return status;
    }
    let roles: Vec<&str> = open.iter().map(|one| one.role.as_str()).collect();
    let text = format!(
        "The upgrade of the {} nodes is not finished: new formats and corrected rules are not \
         active yet. See `dsctl cluster upgrade`.",
        roles.join(" and ")
    );
    let open: Value = open.into_iter().map(document::upgrade).collect();
    status.and(json!({ "unfinished_upgrades": open })).note(text)
}
