//! Formats the progress of a cluster upgrade as JSON and as a table.

use std::collections::BTreeMap;

use dsync_core::compat::format::pending_upgrade_message;
use dsync_core::compat::format::{Format, Member, Upgrade};
use dsync_core::node::Role;
use schemars::JsonSchema;
use serde::Serialize;

use crate::Answer;
use crate::view::{Cell, Severity, Table, View};

/// The command that finishes an upgrade.
const FINISH: &str = "dsctl cluster upgrade --finish";

/// A format upgrade that is in the log of a node, but not yet committed.
#[derive(Debug)]
pub(super) struct Pending<'a> {
    /// The role of the node.
    pub(super) role: Role,
    /// The name of the node.
    pub(super) node: &'a str,
    /// The format that the upgrade activates.
    pub(super) format: Format,
}

/// The upgrade progress of each role.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterUpgrade {
    /// One entry for each role whose nodes can report their formats.
    items: Vec<RoleUpgrade>,
    #[serde(skip)]
    upgrades: Vec<Upgrade>,
    #[serde(skip)]
    notes: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RoleUpgrade {
    /// `lock`, `queue` or `cache`.
    pub(super) role: &'static str,
    /// The format that is active.
    format: u16,
    /// The latest format that the reporting node supports.
    latest: u16,
    /// The latest format is active.
    finished: bool,
    /// Why the latest format cannot be activated yet.
    missing: Vec<String>,
    /// The nodes that must support the latest format. Roles that share a Redis list the same nodes.
    nodes: Vec<UpgradeMember>,
    /// A format that is in the log of a node, but not committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_format: Option<u16>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct UpgradeMember {
    /// The NODE_ID of the node, or its address if the id is unknown.
    node: String,
    /// `lock`, `queue` or `cache`.
    role: &'static str,
    /// The address at which the node is reached.
    address: String,
    /// Whether the node is reachable.
    up: bool,
    /// Version of the program, if it is known.
    version: Option<String>,
    /// The latest format that the node has announced.
    format: Option<u16>,
}

impl RoleUpgrade {
    pub(super) fn from_upgrade(upgrade: &Upgrade, pending: Option<Format>) -> Self {
        let member = |member: &Member| UpgradeMember {
            node: member.node.clone(),
            role: member.role.as_str(),
            address: member.address.clone(),
            up: member.up,
            version: member.version.clone(),
            format: member.format.map(|format| format.0),
        };
        Self {
            role: upgrade.role.as_str(),
            format: upgrade.in_force.0,
            latest: upgrade.latest.0,
            finished: upgrade.is_finished(),
            missing: upgrade.missing(),
            nodes: upgrade.members.iter().map(member).collect(),
            pending_format: pending.map(|format| format.0),
        }
    }
}

impl ClusterUpgrade {
    pub(super) fn from_upgrades(upgrades: Vec<Upgrade>, pending: &[Pending<'_>]) -> Self {
        let pending_of = |one: &Upgrade| {
            pending.iter().find(|raise| raise.role == one.role && raise.format > one.in_force)
        };
        let item = |one: &Upgrade| {
            RoleUpgrade::from_upgrade(one, pending_of(one).map(|raise| raise.format))
        };
        let note = |one: &Upgrade| match pending_of(one) {
            Some(Pending { role, node, format }) => {
                format!("{role}: at {node}, {}.", pending_upgrade_message(*format))
            }
            None => describe_progress(one),
        };
        let items = upgrades.iter().map(item).collect();
        let mut notes: Vec<_> = upgrades.iter().map(note).collect();
        if upgrades.iter().any(|one| one.is_finished() && one.in_force < Format::LATEST) {
            let latest = Format::LATEST;
            notes.push(format!("Nodes are older than this dsctl, which supports format {latest}."));
        }
        Self { items, upgrades, notes }
    }

    /// True if some node does not support the format that is active.
    pub fn leaves_nodes_behind(&self) -> bool {
        self.upgrades.iter().any(|one| !one.left_behind().is_empty())
    }
}

impl Answer for ClusterUpgrade {
    const KIND: &'static str = "ClusterUpgrade";
    const ITEM_KIND: Option<&'static str> = Some("RoleUpgrade");

    fn view(&self) -> View {
        let view = View::from(self.document()).table(node_table(&self.upgrades));
        self.notes.iter().fold(view, View::note).with_name_field("role")
    }
}

/// Builds a table with one row per node.
fn node_table(upgrades: &[Upgrade]) -> Table {
    // If two roles share a Redis, their nodes are listed in both upgrades. Show each node once.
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
        table.push_row([
            Cell::text(&member.node),
            Cell::text(member.role.as_str()),
            Cell::text(&member.address),
            Cell::State(state.to_owned(), severity),
            Cell::from_option(member.version.as_deref(), Cell::text),
            Cell::from_option(member.format, |format| Cell::text(format!("format {format}"))),
            Cell::text(format!("format {}", of.in_force)),
        ]);
    }
    table
}

/// Describes the upgrade progress of one role in a sentence.
fn describe_progress(one: &Upgrade) -> String {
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
        return format!("{role}: the format rises by itself once the nodes have connected.");
    }
    if missing.is_empty() {
        return format!("{role}: every node supports format {latest}; `{FINISH}` activates it.");
    }
    format!("{role}: format {latest} cannot be activated yet: {}.", missing.join("; "))
}
