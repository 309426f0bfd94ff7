//! Leaders and Raft logs.

use std::collections::BTreeSet;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::Role;
use dsync_core::problem::{Absence, CheckId, DialClass};

use super::all_roles::merge_node_findings;
use super::clusters::{self, Members};
use super::dial::DialResult;
use super::observations::{NodeObservation, Observations, RaftObservation};
use super::{Check, Subject, disks, format_list, members, replicas};

/// A leader that no majority has acknowledged for this long is not counted as the leader.
const MAX_QUORUM_ACK_AGE_MS: u64 = 1_500;
/// The fix for nodes with `JOIN` that have found no cluster.
pub(super) const INIT_FIX: &str = "if the cluster exists, start its nodes; to create it, start every node \
    in JOIN, and run dsctl cluster init";

/// The Raft nodes that have the same role and belong to the same cluster.
pub(super) struct Group<'a> {
    pub(super) role: Role,
    pub(super) nodes: Members<'a>,
    /// The voters: NODE_ID, or the address if it is unknown.
    pub(super) voters: BTreeSet<String>,
    /// The voters that answer.
    here: BTreeSet<String>,
    /// Nodes with the name of a voter that are not members any more.
    former: Vec<String>,
    /// Voters that lost their data.
    pub(super) wiped: Vec<String>,
    /// The results of the connections that `dsctl` has tried itself.
    reach: &'a [DialResult],
}

impl<'a> Group<'a> {
    fn new(role: Role, nodes: Members<'a>, reach: &'a [DialResult]) -> Self {
        // The nodes with the longest log know the members best.
        let best = nodes.iter().max_by_key(|(_, raft)| (raft.committed, raft.voters.len()));
        let mut voters: BTreeSet<String> = best
            .map_or_default(|(_, raft)| raft.voters.iter().map(|(node, _)| node.clone()).collect());
        if voters.is_empty() {
            voters = planned_voters(&nodes);
        }
        let known = best.map_or(&[][..], |(_, raft)| &raft.voter_ids);
        let (former, here): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|(_, raft)| is_removed_voter(raft, known));
        let former = former.into_iter().map(|(node, _)| node.node.clone()).collect();
        // A replacement counts only once it votes in place of its old raft id. During that change,
        // its name is listed twice.
        let seats = best.map_or(&[][..], |(_, raft)| &raft.voters);
        let is_wiped = |node: &NodeObservation, raft: &RaftObservation| {
            let is_listed_twice = seats.iter().filter(|(name, _)| *name == node.node).count() > 1;
            !known.is_empty() && (!known.contains(&raft.id) || is_listed_twice)
        };
        let (wiped, here): (Vec<_>, Vec<_>) =
            here.into_iter().partition(|(node, raft)| is_wiped(node, raft));
        let voting = |all: Vec<(&NodeObservation, &RaftObservation)>| -> Vec<String> {
            let names = all.into_iter().map(|(node, _)| node.node.clone());
            names.filter(|node| voters.contains(node)).collect()
        };
        let wiped = voting(wiped);
        let here = voting(here).into_iter().collect();
        Self { role, nodes, voters, here, former, wiped, reach }
    }

    pub(super) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    fn has_majority(&self) -> bool {
        self.here.len() >= self.majority()
    }

    /// Nodes that claim to lead.
    fn leaders(&self) -> Vec<(&'a NodeObservation, &'a RaftObservation)> {
        self.nodes.iter().filter(|(_, raft)| raft.state == "leader").copied().collect()
    }

    /// The leader that a majority acknowledges.
    fn leader(&self) -> Option<&'a NodeObservation> {
        let fresh = |raft: &RaftObservation| {
            raft.quorum_ack_age_ms.is_none_or(|age| age < MAX_QUORUM_ACK_AGE_MS)
        };
        let leaders = self.leaders();
        let fresh = leaders.iter().filter(|(_, raft)| fresh(raft));
        fresh.max_by_key(|(_, raft)| raft.term).map(|(node, _)| *node)
    }

    pub(super) fn is_forming(&self) -> bool {
        self.nodes.iter().all(|(_, raft)| raft.voters.is_empty())
    }

    fn awaits_init(&self) -> bool {
        self.is_forming() && self.nodes.iter().all(|(node, _)| node.has_join_setting())
    }

    pub(super) fn missing_voters(&self) -> Vec<String> {
        self.voters.difference(&self.here).cloned().collect()
    }

    /// Returns why a voter did not answer, judging by the results of its peers' connection
    /// attempts.
    fn absence_of(&self, name: &str) -> Option<Absence> {
        let mut seats = self.nodes.iter().flat_map(|(_, raft)| &raft.voters);
        let address = seats.find(|(node, _)| node == name).map_or(name, |(_, at)| at);
        let dials = self.nodes.iter().filter_map(|(node, _)| node.dials.get(address));
        // Only an admin can make the peers connect as clients, so they may not see a full node.
        let own = self.reach.iter().filter(|one| one.address == address).map(|one| &one.dial);
        let dials = dials.chain(own.filter(|dial| dial.class == DialClass::Busy));
        // A node that completes handshakes with its peers, but does not answer the doctor, is
        // running.
        let of_dial = |class| {
            if class == DialClass::Ok {
                Some(Absence::Slow)
            } else {
                Absence::from_dial_class(class)
            }
        };
        dials.filter_map(|dial| of_dial(dial.class)).min()
    }

    /// Returns the leader if it rejected the doctor's connection as busy, but a majority follows
    /// it.
    fn busy_leader(&self) -> Option<String> {
        self.missing_voters().into_iter().find(|name| {
            let follows = |raft: &RaftObservation| {
                raft.state == "follower" && raft.leader.as_ref() == Some(name)
            };
            let followers = self.nodes.iter().filter(|(_, raft)| follows(raft)).count();
            followers + 1 >= self.majority() && self.absence_of(name) == Some(Absence::TurnedAway)
        })
    }

    /// Returns the advice for the missing voters.
    fn missing_advice(&self) -> String {
        let mut by_absence = VecMap::<Absence, Vec<String>>::new();
        for name in self.missing_voters() {
            let is_replaced = self.wiped.contains(&name) || self.former.contains(&name);
            let absence = self.absence_of(&name).filter(|_| !is_replaced);
            by_absence.get_or_default(absence.unwrap_or(Absence::Refused)).push(name);
        }
        let advice =
            by_absence.into_iter().map(|(absence, names)| absence.advice(&format_list(&names)));
        advice.collect::<Vec<_>>().join("; and ")
    }
}

/// True if the node considers itself a voter, with an id that the others have removed.
fn is_removed_voter(raft: &RaftObservation, known: &[u64]) -> bool {
    !known.is_empty() && raft.voter_ids.contains(&raft.id) && !known.contains(&raft.id)
}

/// Reports nodes that run on data from before they were replaced.
fn check_outdated_members<'a>(group: &'a Group<'_>) -> impl Iterator<Item = Check> + 'a {
    group.former.iter().map(|node| {
        Check::warn(
            CheckId::OutdatedMember,
            format!("{node} runs on old data, from before it was replaced"),
        )
        .at(node)
        .with_evidence(format!(
            "{node} has a raft id that the other {} nodes have removed",
            group.role
        ))
        .with_fix(format!("dsctl raft replace {node}"))
    })
}

/// The future voters, according to the configuration of the nodes.
fn planned_voters(nodes: &[(&NodeObservation, &RaftObservation)]) -> BTreeSet<String> {
    let mut all: BTreeSet<String> = nodes.iter().map(|(node, _)| node.node.clone()).collect();
    for (node, _) in nodes {
        for peer in node.peers() {
            let dialed = node.dials.get(&peer).and_then(|dial| dial.node.clone());
            let known = nodes.iter().find(|(other, _)| other.address == peer);
            let known = known.map(|(other, _)| other.node.clone());
            all.insert(dialed.or(known).unwrap_or(peer));
        }
    }
    all
}

/// Runs the Raft checks for each role.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut all = Vec::new();
    for role in clusters::ROLES {
        // Another check reports nodes in other clusters.
        if let Some(nodes) = clusters::group_by_cluster(observed, role).into_iter().next() {
            let found = check_group(observed, &Group::new(role, nodes, &observed.reach));
            all.extend(found.into_iter().map(|check| (role, check)));
        }
    }
    if all.is_empty() && !observed.nodes.is_empty() {
        return vec![Check::skip(CheckId::Leader, "no node with a Raft group answers")];
    }
    merge_node_findings(observed, all)
}

fn check_group(observed: &Observations, group: &Group<'_>) -> Vec<Check> {
    let led = group.leader();
    let mut of_all = vec![check_leader(group, led)];
    let is_led = led.is_some() || group.busy_leader().is_some();
    of_all.extend(check_majority(group, is_led));
    let mut found: Vec<Check> = check_voter_count(group).into_iter().collect();
    found.extend(check_outdated_members(group));
    found.extend(disks::check_lost_data(group, led.is_some()));
    found.extend(members::checks(observed, group, led.is_some()));
    if !is_led && group.is_forming() {
        of_all.extend(check_formation(group));
    } else if !is_led && group.has_majority() {
        of_all.extend(check_elections(group));
    }
    if !is_led {
        of_all.extend(check_partition(group));
    }
    found.extend(of_all.into_iter().map(|check| check.with_subject(Subject::Group(group.role))));
    found.extend(check_two_leaders(group));
    found.extend(replicas::checks(group));
    found
}

fn check_leader(group: &Group<'_>, leader: Option<&NodeObservation>) -> Check {
    let role = group.role;
    if let Some(leader) = leader {
        let term = leader.latest_raft_state().map_or(0, |raft| raft.term);
        return Check::pass(
            CheckId::Leader,
            format!("{} leads the {role} nodes in term {term}", leader.node),
        );
    }
    if let Some(leader) = group.busy_leader() {
        let text = format!("{leader} leads the {role} nodes, according to its followers");
        return Check::pass(CheckId::Leader, text);
    }
    let views = group.nodes.iter().map(|(node, raft)| {
        let why = raft.last_election.as_ref().map_or(String::new(), |why| format!("; {why}"));
        format!("{}: {}, term {}{why}", node.node, raft.state, raft.term)
    });
    let fix = if group.awaits_init() {
        INIT_FIX.to_owned()
    } else if group.is_forming() {
        "start every node in PEER_ADDRESSES".to_owned()
    } else if group.has_majority() {
        format!(
            "wait for the election; if the problem persists, restart the {role} nodes one by one"
        )
    } else {
        group.missing_advice()
    };
    Check::fail(CheckId::Leader, format!("the {role} nodes have no leader"))
        .with_evidence_lines(views)
        .with_fix(fix)
}

fn check_majority(group: &Group<'_>, led: bool) -> Option<Check> {
    let here = group.here.len();
    let all = group.voters.len();
    let role = group.role;
    if group.is_forming() && group.has_majority() {
        return None;
    }
    let text = format!("{here} of {all} voting {role} nodes can be reached");
    if here == all {
        return Some(Check::pass(CheckId::Majority, text));
    }
    let missing = group.missing_voters();
    let first = missing.first().cloned().unwrap_or_default();
    let said =
        format!("not reached: {}; a majority is {}", format_list(&missing), group.majority());
    let fix = group.missing_advice();
    if group.has_majority() || led {
        let spare = here.saturating_sub(group.majority());
        let text = if spare == 0 && group.has_majority() {
            format!("{text}: losing another one stops the cluster")
        } else {
            text
        };
        return Some(
            Check::warn(CheckId::Majority, text).at(first).with_evidence(said).with_fix(fix),
        );
    }
    Some(Check::fail(CheckId::Majority, text).at(first).with_evidence(said).with_fix(fix))
}

fn check_voter_count(group: &Group<'_>) -> Option<Check> {
    let all = group.voters.len();
    if all >= 3 {
        return Some(Check::pass(CheckId::VoterCount, format!("{all} {} nodes vote", group.role)));
    }
    let (first, _) = group.nodes.first()?;
    let masked = first.peers().is_empty() && !first.has_join_setting();
    let nodes = if all == 1 { "node is" } else { "nodes are" };
    let text = format!(
        "only {all} {} {nodes} configured to vote: losing one stops the service",
        group.role
    );
    let mut check = Check::warn(CheckId::VoterCount, text).at(&first.node);
    if masked {
        let key = if first.has_all_roles() { "JOIN" } else { "PEER_ADDRESSES" };
        check = check.with_evidence(format!(
            "{key} of {} is empty (an empty environment variable overrides the file)",
            first.node
        ));
    }
    Some(check.with_fix(
        "run three nodes: list all of them in JOIN of each, restart them, then `dsctl cluster add`",
    ))
}

fn check_formation(group: &Group<'_>) -> Option<Check> {
    let mut evidence = Vec::new();
    let mut silent = BTreeSet::new();
    for (node, raft) in &group.nodes {
        for peer in node.peers() {
            if let Some(dial) = node.dials.get(&peer).filter(|dial| dial.class != DialClass::Ok) {
                evidence.push(format!("{} has not heard from {peer}: {}", node.node, dial.detail));
                silent.insert(peer);
            }
        }
        evidence.extend(raft.problems.iter().map(|why| format!("{}: {why}", node.node)));
    }
    let lists: VecMap<u64, Vec<String>> =
        group.nodes.iter().fold(VecMap::new(), |mut all, (node, raft)| {
            all.get_or_default(raft.fingerprint).push(node.node.clone());
            all
        });
    let differ = lists.len() > 1 && !group.awaits_init();
    if differ {
        evidence.extend(group.nodes.iter().map(|(node, _)| {
            format!("PEER_ADDRESSES of {}: {}", node.node, format_list(&node.peers()))
        }));
    }
    let silent: Vec<String> = silent.into_iter().collect();
    let fix = if group.awaits_init() {
        INIT_FIX.to_owned()
    } else if differ {
        "PEER_ADDRESSES of each node must name all other nodes of its type".to_owned()
    } else if silent.is_empty() {
        "wait a few seconds: a new cluster forms once its nodes have greeted each other".to_owned()
    } else {
        format!("start {}: a new cluster forms once all nodes have connected", format_list(&silent))
    };
    let text = format!("the {} nodes have not formed a cluster yet", group.role);
    let (first, _) = group.nodes.first()?;
    Some(
        Check::fail(CheckId::ClusterFormed, text)
            .at(&first.node)
            .with_evidence_lines(evidence)
            .with_fix(fix),
    )
}

/// Reports elections that have no winner: the term keeps rising although a majority answers.
fn check_elections(group: &Group<'_>) -> Option<Check> {
    let rises = |node: &NodeObservation| match (node.raft.first(), node.raft.last()) {
        (Some(first), Some(last)) => last.term.saturating_sub(first.term),
        _ => 0,
    };
    let (node, raft) = group.nodes.iter().max_by_key(|(node, _)| rises(node)).copied()?;
    if rises(node) == 0 && raft.elections_last_minute < 3 {
        return None;
    }
    let text = format!("the elections of the {} nodes have no winner", group.role);
    let mut check = Check::fail(CheckId::Elections, text).at(&node.node).with_evidence(format!(
        "{}: term {}, {} elections in the last minute",
        node.node, raft.term, raft.elections_last_minute
    ));
    for (node, raft) in &group.nodes {
        check = check.with_evidence(format!(
            "{}: flush p99 {:.1} ms, election timeout {} ms",
            node.node,
            micros_to_ms(raft.fsync_p99_us),
            raft.election_timeout_ms
        ));
    }
    Some(check.with_fix(
        "reduce the CPU and disk load of these machines, or raise RAFT_ELECTION_MIN_MS and \
         RAFT_ELECTION_MAX_MS on all nodes",
    ))
}

#[expect(clippy::cast_precision_loss, clippy::as_conversions, reason = "shown with one digit")]
pub(super) fn micros_to_ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}

/// Reports voters that answer `dsctl`, but cannot reach each other.
fn check_partition(group: &Group<'_>) -> Option<Check> {
    let mut evidence = Vec::new();
    let mut cut: VecMap<&str, usize> = VecMap::new();
    for (node, _) in &group.nodes {
        for (other, _) in group.nodes.iter().filter(|(other, _)| other.node != node.node) {
            if let Some(dial) = node.dials.get(&other.address).filter(|d| d.class != DialClass::Ok)
            {
                evidence
                    .push(format!("{} does not reach {}: {}", node.node, other.node, dial.detail));
                *cut.get_or_default(&node.node) += 1;
                *cut.get_or_default(&other.node) += 1;
            }
        }
    }
    let (most, _) = cut.into_iter().max_by_key(|(_, count)| *count)?;
    let text = format!(
        "{} {} nodes answer dsctl, but cannot reach each other",
        group.here.len(),
        group.role
    );
    let fix = format!(
        "check the network of {most}: firewalls, routes, host names; with Docker, the network \
         dist_sys_net"
    );
    Some(Check::fail(CheckId::Partition, text).at(most).with_evidence_lines(evidence).with_fix(fix))
}

fn check_two_leaders(group: &Group<'_>) -> Option<Check> {
    let mut leaders = group.leaders();
    leaders.sort_by_key(|(_, raft)| raft.term);
    let [.., (old, before), (new, now)] = &leaders[..] else { return None };
    let said = leaders.iter().map(|(node, raft)| {
        let age = raft.quorum_ack_age_ms.map_or("never".to_owned(), |age| format!("{age} ms ago"));
        format!("{} leads in term {}, acknowledged by a majority {age}", node.node, raft.term)
    });
    if before.term == now.term {
        let text = format!("{} and {} both lead in term {}", old.node, new.node, now.term);
        let fix = format!("stop {} and keep its DATA_DIR; then report this bug", old.node);
        return Some(
            Check::fail(CheckId::SingleLeader, text)
                .at(&old.node)
                .with_evidence_lines(said)
                .with_fix(fix),
        );
    }
    // A node whose disk hangs cannot save the new term, and DS-RAFT-011 already reports the disk.
    if old.problems.iter().any(|problem| problem.check_id() == CheckId::DiskHangs) {
        return None;
    }
    let text = format!("{} still claims to lead term {}", old.node, before.term);
    let fix =
        format!("check the network of {}: it does not know about term {}", old.node, now.term);
    Some(
        Check::warn(CheckId::SingleLeader, text)
            .at(&old.node)
            .with_evidence_lines(said)
            .with_fix(fix),
    )
}
