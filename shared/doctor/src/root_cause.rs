//! Finds the root cause: the subject that explains most of the findings.
//!
//! A symptom, such as a missing leader, is explained by a finding about anything that its subject
//! depends on. Among findings about one subject, the rank in the catalogue decides
//! ([`Entry::rank`](super::Entry::rank)).

use std::cmp::Reverse;

use dsync_core::node::{Role, same_node};
use dsync_core::problem::CheckId;
use dsync_core::protocol::name::Name;

use super::network::node_id_or_address;
use super::observations::{NodeObservation, Observations};
use super::{Check, RootCause, Status, entry, restore};

/// The ids of the checks that find symptoms: they show what no longer works, but not why.
const SYMPTOMS: [CheckId; 10] = [
    CheckId::NodesServe,
    CheckId::Leader,
    CheckId::Majority,
    CheckId::ClusterFormed,
    CheckId::Elections,
    CheckId::Partition,
    CheckId::WriteCommits,
    CheckId::Forwarding,
    CheckId::ClientRequests,
    CheckId::RepeatedWarning,
];
/// Warnings with this rank or higher describe risks, and never explain a failure.
const FIRST_RISK_RANK: u8 = 55;
/// Maximum number of fixes that a root cause combines from nodes with the same finding.
const MAX_FIXES: usize = 3;
/// Lines of evidence that a root cause repeats.
const MAX_EVIDENCE_LINES: usize = 3;
/// The last-resort advice for when too few nodes can be repaired to form a majority.
const RECOVERY_FIX: &str = "only if a majority of the disks is lost for good: docs/operate/recovery.md, \"A majority is gone\"";

/// What a finding is about, which is not always the node that has seen it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A node, by NODE_ID or address.
    Node(String),
    /// The Redis at that address.
    Store(String),
    /// The nodes of a role.
    Group(Role),
    /// A queue, by name.
    Queue(Name),
    /// A lock, by name.
    Lock(Name),
    /// The deployment as a whole, rather than a specific part of it.
    Whole,
}

impl Subject {
    /// Returns whether both subjects are the same. A node also matches the name of its Compose
    /// service.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        if let (Self::Node(one), Self::Node(other)) = (self, other) {
            return same_node(one, other);
        }
        self == other
    }
}

fn rank(check: &Check) -> u8 {
    entry(check.id).rank
}

fn is_symptom(check: &Check) -> bool {
    check.is_vague || SYMPTOMS.contains(&check.id)
}

/// The role of a node, which may be down.
fn role_of(observed: &Observations, name: &str) -> Option<Role> {
    let is_it = |address: &str| same_node(&node_id_or_address(observed, address), name);
    let lists = |node: &&NodeObservation| node.peers().iter().any(|peer| is_it(peer));
    // Prefer the role of the nodes that list it as a peer, because it may run with the wrong role.
    let known = observed.nodes.iter().find(lists);
    let known = known.or_else(|| observed.nodes.iter().find(|node| same_node(&node.node, name)));
    let told = || observed.reach.iter().find(|one| is_it(&one.address))?.role;
    known.map(|node| node.role).or_else(told)
}

/// True if the nodes of a role need the subject of `cause`.
fn role_depends_on(observed: &Observations, role: Role, cause: &Check) -> bool {
    match &cause.subject {
        Subject::Node(name) if observed.has_all_roles() && role_of(observed, name).is_some() => {
            true
        }
        // If the node's role is unknown, treat it as a cause only if its finding is a failure.
        Subject::Node(name) => {
            role_of(observed, name).map_or(cause.status == Status::Fail, |its| its == role)
        }
        Subject::Store(store) => {
            let mut nodes = observed.nodes.iter();
            nodes.any(|node| node.role == role && node.redis_address().as_ref() == Some(store))
        }
        Subject::Group(its) => *its == role,
        Subject::Queue(_) | Subject::Lock(_) | Subject::Whole => false,
    }
}

/// True if `cause` is a reason for `symptom`.
pub(super) fn explains(observed: &Observations, cause: &Check, symptom: &Check) -> bool {
    let is_deeper =
        !is_symptom(cause) || cause.status == Status::Fail && rank(cause) < rank(symptom);
    let is_grave = cause.status == Status::Fail || rank(cause) < FIRST_RISK_RANK;
    if !(cause.is_finding() && symptom.is_finding() && is_symptom(symptom) && is_deeper && is_grave)
    {
        return false;
    }
    match &symptom.subject {
        subject if subject.is_same_as(&cause.subject) => true,
        Subject::Group(role) => role_depends_on(observed, *role, cause),
        Subject::Node(name) if observed.has_all_roles() && role_of(observed, name).is_some() => {
            Role::ALL.into_iter().any(|role| role_depends_on(observed, role, cause))
        }
        Subject::Node(name) => {
            role_of(observed, name).is_some_and(|its| role_depends_on(observed, its, cause))
        }
        // The test writes go to every Raft group.
        Subject::Whole => {
            let mut members = observed.nodes.iter().filter(|node| !node.raft.is_empty());
            members.any(|node| role_depends_on(observed, node.role, cause))
        }
        Subject::Store(_) | Subject::Queue(_) | Subject::Lock(_) => false,
    }
}

/// Returns the most likely root cause. Prefers causes to symptoms, then the more severe finding,
/// then the one that explains more failures, then the lower rank.
fn most_likely_cause<'a>(
    observed: &Observations,
    checks: &[Check],
    candidates: impl Iterator<Item = &'a Check>,
) -> Option<&'a Check> {
    candidates.min_by_key(|check| {
        let explained = checks.iter().filter(|other| explains(observed, check, other));
        let failures = explained.filter(|other| other.status == Status::Fail).count();
        (is_symptom(check), Reverse(check.status), Reverse(failures), rank(check))
    })
}

/// Gives each symptom the fix of its cause, because fixing the symptom itself would not help.
pub(super) fn inherit_fixes(observed: &Observations, checks: &mut [Check]) {
    let all = checks.to_vec();
    for symptom in checks {
        let causes = || all.iter().filter(|cause| explains(observed, cause, symptom));
        let own =
            most_likely_cause(observed, &all, causes().filter(|cause| cause.node == symptom.node));
        let grave = causes().filter(|cause| cause.status >= symptom.status);
        if let Some(cause) = own.or_else(|| most_likely_cause(observed, &all, grave)) {
            symptom.fix.clone_from(&cause.fix);
        }
    }
}

/// Returns the finding to fix first, chosen from those with the status `worst` and their causes.
pub(super) fn find(observed: &Observations, checks: &[Check], worst: Status) -> Option<RootCause> {
    let gravest = || checks.iter().filter(|check| check.status == worst);
    let candidates = checks.iter().filter(|check| {
        check.status == worst || gravest().any(|grave| explains(observed, check, grave))
    });
    let (earlier, current): (Vec<&Check>, Vec<&Check>) =
        candidates.partition(|check| restore::is_about_earlier_loss(observed, check));
    let root = most_likely_cause(observed, checks, current.into_iter())
        .or_else(|| most_likely_cause(observed, checks, earlier.iter().copied()))?;
    let is_alike = |check: &&Check| {
        (check.id, check.status) == (root.id, root.status)
            && check.node != root.node
            && !earlier.contains(check)
    };
    let mut other_nodes = Vec::new();
    // List each node once: a node that runs all roles can have the same finding for each role.
    for node in checks.iter().filter(is_alike).filter_map(|one| one.node.as_deref()) {
        if !other_nodes.contains(&node) {
            other_nodes.push(node);
        }
    }
    let summary = if other_nodes.is_empty() {
        root.summary.clone()
    } else {
        format!("{}; likewise {}", root.summary, other_nodes.join(", "))
    };
    let text = |check: &Check| check.fix.as_ref().map(ToString::to_string);
    // Include the fixes for the other affected nodes. Fixing only one can do harm: nodes that all
    // lack their data would then disagree.
    let mut fixes = vec![text(root).unwrap_or_else(|| format!("dsctl doctor explain {}", root.id))];
    // The advice about the CPU is the same for every node.
    let alike = checks.iter().filter(is_alike).filter(|check| check.id != CheckId::Cpu);
    for fix in alike.filter_map(text).take(MAX_FIXES - 1) {
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
    }
    let start = restore::start_advice(observed, checks);
    if let Some(start) = start.filter(|_| root.id == CheckId::NodesRun && earlier.is_empty()) {
        fixes = vec![start.to_string()];
    }
    let fails = |id: CheckId| checks.iter().any(|it| it.id == id && it.status == Status::Fail);
    // Lost data has its own recovery advice, and the other causes leave the data intact.
    if fails(CheckId::Majority)
        && !fails(CheckId::ClusterFormed)
        && earlier.is_empty()
        && observed.startable.is_empty()
        && !matches!(root.id, CheckId::LostData | CheckId::SameSecret | CheckId::OtherProgram)
    {
        fixes.push(RECOVERY_FIX.to_owned());
    }
    // Members can only be removed while there is a majority.
    let lost =
        if fails(CheckId::Majority) || !earlier.is_empty() { earlier.clone() } else { vec![root] };
    fixes.extend(restore::removal_advice(observed, lost.into_iter()));
    let causes: Vec<&Check> = checks.iter().filter(is_alike).chain([root]).collect();
    let effects =
        checks.iter().filter(|check| causes.iter().any(|cause| explains(observed, cause, check)));
    Some(RootCause {
        id: root.id,
        node: root.node.clone(),
        summary,
        fix: fixes.join("; and "),
        evidence: root.evidence.iter().take(MAX_EVIDENCE_LINES).cloned().collect(),
        effects: effects.map(|check| check.summary.clone()).collect(),
    })
}
