//! Turns the problems that nodes report, and the results of probes, into findings that quote the
//! original error.

use dsync_core::node::Role;
use dsync_core::problem::{About, CheckId, Condition, DialClass, Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::text::duration;
use dsync_core::{Code, Effect};

use super::all_roles::merge_node_findings;
use super::disks::SLOW_FLUSH_US;
use super::observations::{ClientProbe, NodeObservation, Observations, SLOW_PROBE_MS};
use super::{Category, Check, Status, Subject, add_or_merge_check, category, format_list};

/// The finding for a problem of a node.
pub(super) fn problem_finding(node: &NodeObservation, problem: &Problem) -> Check {
    let name = &node.node;
    let id = problem.check_id();
    let Explanation { message, summary, condition, fix } = problem.what.clone();
    let (summary, fix, subject) = match (problem.about, node.redis_address()) {
        (About::Store, Some(store)) => (summary, fix, Subject::Store(store)),
        _ => {
            (format!("{name}: {summary}"), fix.map(|fix| fix.at(name)), Subject::Node(name.clone()))
        }
    };
    let since = match problem.since_ms / 1_000 {
        0 => String::new(),
        seconds => format!(" (for {seconds} s)"),
    };
    let status = if problem.is_failure { Status::Fail } else { Status::Warn };
    // "No answer" is marked as vague, so that any more specific finding about the server wins.
    Check { is_vague: condition == Condition::StoreSilent, ..Check::new(id, status, summary) }
        .at(name)
        .with_subject(subject)
        .with_evidence(format!("{name}: {message}{since}"))
        .with_fix(fix.unwrap_or_else(|| {
            format!("wait a few seconds; if the problem persists, restart {name}: nothing is lost")
                .into()
        }))
}

/// Adds the problems that nodes report, except those about Redis.
///
/// A problem of a whole group becomes evidence for the matching finding of a rule, because a rule
/// sees all nodes and can tell which one is at fault.
pub(super) fn add_problems(observed: &Observations, found: &mut Vec<Check>) {
    let mut of_nodes = Vec::new();
    for node in &observed.nodes {
        for problem in node.problems.iter().filter(|problem| problem.about != About::Store) {
            // Another rule sees both ends of the link.
            if problem.check_id() == CheckId::PacketLoss {
                continue;
            }
            let check = problem_finding(node, problem);
            if category(&check) == Category::Work {
                add_workload_finding(check, problem, found);
                continue;
            }
            let is_waiting = check.id == CheckId::NodesServe && problem.about == About::Group;
            #[expect(clippy::wildcard_enum_match_arm, reason = "all other checks match by id")]
            let is_the_same = |old: &&mut Check| match old.id {
                CheckId::Leader if is_waiting => old.subject == Subject::Group(node.role),
                CheckId::OutdatedMember | CheckId::LostData if is_waiting => old.node == check.node,
                id => id == check.id && !is_waiting && problem.about == About::Group,
            };
            match found.iter_mut().filter(|old| old.is_finding()).find(is_the_same) {
                Some(old) => old.add_new_evidence(check.evidence),
                // The node is serving, so it does not yet need whatever it is waiting for.
                None if is_waiting && node.state == "serving" => {}
                None => of_nodes.push((node.role, check)),
            }
        }
    }
    for check in merge_node_findings(observed, of_nodes) {
        add_or_merge_check(found, check);
    }
    if is_every_node_full(observed) {
        for check in found.iter_mut().filter(|it| it.id == CheckId::ClientLimit && it.is_finding())
        {
            check.status = Status::Fail;
            check.evidence.push("every node refuses new clients, except admins".to_owned());
        }
    }
}

/// Returns whether every node refuses new clients. This uses the nodes' connections to each other,
/// which count as clients, because the doctor may have been admitted as an admin.
fn is_every_node_full(observed: &Observations) -> bool {
    observed.nodes.iter().all(|node| {
        let mut dials = observed.nodes.iter().filter_map(|other| other.dials.get(&node.address));
        dials.any(|dial| dial.class == DialClass::Busy)
    })
}

/// Adds a finding about the workload, which the node only observed. Identical findings from several
/// nodes are merged.
fn add_workload_finding(check: Check, problem: &Problem, found: &mut Vec<Check>) {
    let Explanation { summary, fix, .. } = problem.what.clone();
    match found.iter_mut().find(|old| old.id == check.id && old.summary == summary) {
        Some(old) => old.add_new_evidence(check.evidence),
        None => {
            found.push(Check { summary, fix, node: None, ..check.with_subject(Subject::Whole) });
        }
    }
}

/// Describes the requests that a probe sends for `role`.
const fn probe_steps(role: Role) -> &'static str {
    match role {
        Role::Lock => "acquire and release a lock",
        Role::Queue => "push, pop and acknowledge a job",
        Role::Cache => "set and get a key",
    }
}

/// Adds the results of the probes.
pub(super) fn add_probes(observed: &Observations, found: &mut Vec<Check>) {
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let all = observed.probes.iter().filter(|one| one.role == role);
        found.extend(check_missing_role_addresses(role, all.clone()));
        let (failed, others): (Vec<&ClientProbe>, Vec<_>) = all.partition(|one| one.has_failed());
        // Look at the nodes of this role first, because other nodes only forward their errors.
        let at_own = failed.iter().filter_map(|one| {
            let mut nodes = observed.nodes.iter();
            Some((nodes.find(|node| node.node == one.by && node.role == role)?, *one))
        });
        let at_own: Vec<(&NodeObservation, &ClientProbe)> = at_own.collect();
        let Some((node, first)) = at_own.first() else {
            // A forwarded request that got no answer does not show that forwarding is broken.
            let is_unsent =
                |one: &&ClientProbe| one.fault.as_ref().is_some_and(|it| it.effect == Effect::None);
            found.extend(failed.into_iter().filter(is_unsent).map(forwarding_finding));
            found.extend(summarize_probes(role, &others));
            continue;
        };
        // Report a Redis error that only requests encounter, unless a Redis failure is already
        // known.
        let is_known =
            |check: &Check| category(check) == Category::Redis && check.status == Status::Fail;
        if let Some(failure) = first.fault.as_ref().and_then(CausedFault::redis)
            && !found.iter().any(is_known)
        {
            found.push(problem_finding(
                node,
                &Problem::from_redis_failure(failure, probe_error_message(first)),
            ));
        }
        let names =
            format_list(&at_own.iter().map(|(node, _)| node.node.clone()).collect::<Vec<_>>());
        // The probe makes several commits in the time that a client has for one. On a slow disk it
        // can therefore time out while clients still succeed.
        let has_slow_disk = |node: &NodeObservation| {
            node.role == role
                && node.raft.last().is_some_and(|raft| raft.fsync_p99_us > SLOW_FLUSH_US)
        };
        // The cache reports a timeout as an outage with an unknown outcome.
        let timed_out = first.fault.as_ref().is_some_and(|fault| {
            fault.code == Code::Timeout
                || (fault.code == Code::Unavailable && fault.effect == Effect::Unknown)
        });
        let (status, problem) = if timed_out && observed.nodes.iter().any(has_slow_disk) {
            (Status::Warn, "it takes too long to")
        } else {
            (Status::Fail, "clients cannot")
        };
        let text =
            format!("{problem} {} at {names}: {}", probe_steps(role), probe_error_message(first));
        let said =
            failed.iter().map(|one| format!("through {}: {}", one.by, probe_error_message(one)));
        let hint = first.fault.as_ref().and_then(|fault| fault.hint.clone());
        let check = Check::fail(CheckId::ClientRequests, text)
            .at(&first.by)
            .with_subject(Subject::Group(role));
        found.push(Check { status, ..check }.with_evidence_lines(said).with_fix(
            hint.unwrap_or_else(|| {
                format!(
                    "wait a few seconds; if the problem persists, restart {names}: nothing is lost"
                )
            }),
        ));
    }
}

fn probe_error_message(probe: &ClientProbe) -> &str {
    probe.fault.as_ref().map_or("", |fault| &fault.message)
}

/// Reports nodes that know no address for `role`. Clients that connect to them cannot use that
/// role.
fn check_missing_role_addresses<'a>(
    role: Role,
    probes: impl Iterator<Item = &'a ClientProbe>,
) -> Option<Check> {
    let lacks =
        |one: &&ClientProbe| one.fault.as_ref().is_some_and(|it| it.code == Code::WrongRole);
    let all: Vec<&ClientProbe> = probes.filter(lacks).collect();
    let first = all.first()?;
    let names = format_list(&all.iter().map(|one| one.by.clone()).collect::<Vec<_>>());
    let check = Check::warn(CheckId::Forwarding, format!("{role} requests fail at {names}"));
    Some(check.at(&first.by).with_evidence(probe_error_message(first)).with_fix(format!(
        "add a {role} node to CLUSTER_ADDRESSES of {names}, and restart them one by one"
    )))
}

/// Creates the finding for a node that fails to forward requests although the target nodes serve.
fn forwarding_finding(probe: &ClientProbe) -> Check {
    let ClientProbe { by, role, .. } = probe;
    Check::fail(CheckId::Forwarding, format!("{by} cannot forward requests to the {role} nodes"))
        .at(by)
        .with_subject(Subject::Group(*role))
        .with_evidence(format!("through {by}: {}", probe_error_message(probe)))
        .with_fix(format!("CLUSTER_ADDRESSES of {by} must have a {role} node that {by} can reach"))
}

fn summarize_probes(role: Role, probes: &[&ClientProbe]) -> Option<Check> {
    let is_late =
        |one: &&&ClientProbe| one.fault.as_ref().is_some_and(|it| it.code == Code::Timeout);
    if let Some(late) = probes.iter().find(is_late) {
        let text = format!("there was no time to {} through {}", probe_steps(role), late.by);
        return Some(Check::unknown(CheckId::ClientRequests, text));
    }
    let slow = probes.iter().filter(|one| one.fault.is_none() && one.took_ms >= SLOW_PROBE_MS);
    if let Some(slowest) = slow.clone().max_by_key(|one| one.took_ms) {
        let ClientProbe { by, took_ms, .. } = slowest;
        let text = format!("it takes {} to {} through {by}", duration(*took_ms), probe_steps(role));
        let said = slow.map(|one| format!("through {}: {}", one.by, duration(one.took_ms)));
        let check = Check::warn(CheckId::ClientRequests, text).at(by).with_evidence_lines(said);
        return Some(check.with_subject(Subject::Group(role)).with_fix(format!(
            "check the CPU load, the disks and the network of the {role} nodes"
        )));
    }
    let count = probes.iter().filter(|one| one.fault.is_none()).count();
    let nodes = if count == 1 { "node" } else { "nodes" };
    let text = format!("clients can {} through {count} {nodes}", probe_steps(role));
    (count > 0).then(|| Check::pass(CheckId::ClientRequests, text))
}
