//! Tests for all findings: each breaks one thing in a healthy cluster, and checks the id, the node
//! and the root cause.

use dsync_core::node::{ClusterId, Role};
use dsync_core::problem::{
    About, CheckId, Condition, DialClass, ExitReport, Explanation, LookUp, Problem, RedisClass,
    RedisObservation, UNNAMED,
};
use dsync_core::redis::errors::KnownError;

use super::*;

mod cause;
mod config;
mod docker;
mod faults_without_a_rule;
mod net;
mod raft;
mod redis;

/// Returns a successful connection attempt to `node`.
fn successful_dial(node: &str) -> Dial {
    Dial { class: DialClass::Ok, detail: format!("lock node {node}"), node: Some(node.to_owned()) }
}

/// Returns a connection attempt that failed with `class`.
fn failed_dial(class: DialClass) -> Dial {
    Dial { class, detail: format!("{class:?}"), node: None }
}

fn name(number: usize) -> String {
    format!("lock-{number}")
}

fn address(number: usize) -> String {
    format!("h:800{number}")
}

fn raft(leads: bool) -> RaftObservation {
    RaftObservation {
        id: 0,
        voter_ids: Vec::new(),
        state: if leads { "leader" } else { "follower" }.to_owned(),
        term: 3,
        leader: Some(name(1)),
        committed: 100,
        applied: 100,
        voters: (1..=3).map(|n| (name(n), address(n))).collect(),
        quorum_ack_age_ms: leads.then_some(10),
        fsync_p99_us: 2_000,
        elections_last_minute: 0,
        last_election: None,
        election_timeout_ms: 800,
        fingerprint: 7,
        problems: Vec::new(),
    }
}

fn node(number: usize) -> NodeObservation {
    let others: Vec<usize> = (1..=3).filter(|n| *n != number).collect();
    let peers: Vec<String> = others.iter().map(|n| address(*n)).collect();
    let settings = [
        ("PEER_ADDRESSES", peers.join(",")),
        ("NODE_HOST", "0.0.0.0".to_owned()),
        ("STORE", "raft".to_owned()),
    ];
    NodeObservation {
        node: name(number),
        role: Role::Lock,
        reached: address(number),
        address: address(number),
        listen: format!("0.0.0.0:800{number}"),
        version: "0.1.0".to_owned(),
        cluster: Some(ClusterId(1)),
        run: (1, u32::try_from(number).unwrap()),
        state: "serving".to_owned(),
        problems: Vec::new(),
        uptime_ms: 60_000,
        heard_ms_ago: std::collections::BTreeMap::new(),
        sources: std::collections::BTreeMap::new(),
        look_ups: std::collections::BTreeMap::new(),
        container: Some(false),
        supervisor: None,
        settings: settings.map(|(key, value)| (key.to_owned(), value)).into(),
        dials: others.iter().map(|n| (address(*n), successful_dial(&name(*n)))).collect(),
        raft: vec![raft(number == 1); 2],
        redis: None,
        is_restricted: false,
        disk_free: Some(1 << 40),
        clock_ahead_ms: Some(0),
    }
}

fn dial_result(number: usize, listed: AddressSource) -> DialResult {
    let (node, role, silence) = (None, None, None);
    DialResult {
        address: address(number),
        listed,
        node,
        role,
        dial: successful_dial(&name(number)),
        silence,
    }
}

fn probe() -> ProbeObservation {
    ProbeObservation {
        leader: name(1),
        trip_us: 4_000,
        flushed_us: 1_500,
        acked_us: vec![(name(2), 2_000), (name(3), 2_500)],
        committed_us: 2_000,
        applied_us: 2_100,
    }
}

/// Returns the observations of three healthy lock nodes.
pub(super) fn healthy_cluster() -> Observations {
    Observations {
        reach: (1..=3).map(|n| dial_result(n, AddressSource::Endpoint)).collect(),
        nodes: (1..=3).map(node).collect(),
        write: Some(WriteObservation {
            probes: vec![probe()],
            timeout_ms: 5_000,
            ..WriteObservation::default()
        }),
        queues: Some(QueuesObservation { audited: 2, ..QueuesObservation::default() }),
        ..Observations::default()
    }
}

/// Removes node `number`, and makes all connections to it fail with `class`.
fn take_node_down(observed: &mut Observations, number: usize, class: DialClass) {
    observed.nodes.retain(|node| node.node != name(number));
    for node in &mut observed.nodes {
        node.dials.insert(address(number), failed_dial(class));
    }
    for one in observed.reach.iter_mut().filter(|one| one.address == address(number)) {
        one.dial = failed_dial(class);
    }
}

fn exit_report(node: &str, address: &str, reason: impl Into<Explanation>) -> ExitReport {
    let node = node.to_owned();
    let address = address.to_owned();
    let reason = reason.into();
    ExitReport { node, role: Role::Lock, address, ms_ago: 4_000, reason }
}

/// Sets a key of a node, as a line of its file does.
fn set(node: &mut NodeObservation, key: &str, value: &str) {
    node.settings.insert(key.to_owned(), value.to_owned());
    node.sources.insert(key.to_owned(), format!("{}.env:7", node.node));
}

/// Makes every node a candidate without a leader, and makes the test write fail.
fn remove_leader(observed: &mut Observations) {
    for node in &mut observed.nodes {
        node.state = "no-leader".to_owned();
        for raft in &mut node.raft {
            raft.state = "candidate".to_owned();
            raft.leader = None;
            raft.quorum_ack_age_ms = None;
        }
    }
    observed.write = Some(WriteObservation {
        failures: vec!["no leader".to_owned()],
        timeout_ms: 5_000,
        ..WriteObservation::default()
    });
}

/// Findings that need no evidence, because their summary says everything.
const IDS_WITHOUT_EVIDENCE: [CheckId; 1] = [CheckId::VoterCount];

fn diagnose_and_validate(observed: &Observations) -> Report {
    let report = diagnose(observed, Scope::Cluster);
    for check in &report.checks {
        assert!(!check.is_finding() || check.fix.is_some(), "{check:?} has a fix");
        assert!(
            !check.is_finding()
                || !check.evidence.is_empty()
                || IDS_WITHOUT_EVIDENCE.contains(&check.id),
            "{check:?}"
        );
    }
    report
}

/// Returns the id and the node of each finding.
fn findings(report: &Report) -> Vec<(CheckId, Option<&str>)> {
    let found = report.checks.iter().filter(|check| check.is_finding());
    found.map(|check| (check.id, check.node.as_deref())).collect()
}

#[track_caller]
fn assert_root_cause_is(
    observed: &Observations,
    verdict: Verdict,
    id: CheckId,
    node: Option<&str>,
) -> Report {
    let report = diagnose_and_validate(observed);
    let root = report.root_cause.clone().unwrap_or_else(|| panic!("{report:#?}"));
    assert_eq!((report.verdict, root.id, root.node.as_deref()), (verdict, id, node), "{report:#?}");
    report
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    let report = diagnose_and_validate(&healthy_cluster());
    assert_eq!((report.verdict, findings(&report)), (Verdict::Healthy, Vec::new()), "{report:#?}");
    assert!(report.root_cause.is_none() && report.is_healthy());
}

#[test]
fn ids_are_unique_and_have_pages() {
    for (at, entry) in catalog().enumerate() {
        assert!(
            catalog().skip(at + 1).all(|other| other.id.as_str() != entry.id.as_str()),
            "{}",
            entry.id
        );
        assert!(!entry.title.is_empty() && !entry.page.is_empty());
    }
    assert_eq!(CheckId::parse("ds-net-002"), Some(CheckId::NodesRun));
    assert_eq!(CheckId::parse("DS-NET-999"), None);
}

#[test]
fn no_reachable_node_yields_a_single_root_cause() {
    let mut observed = healthy_cluster();
    observed.nodes.clear();
    observed.write = None;
    for one in &mut observed.reach {
        one.dial = failed_dial(DialClass::Refused);
    }
    let report = assert_root_cause_is(&observed, Verdict::Failed, CheckId::AnyNodeAnswers, None);
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    for one in &mut observed.reach {
        one.dial = failed_dial(DialClass::Secret);
    }
    let report = assert_root_cause_is(&observed, Verdict::Failed, CheckId::SameSecret, None);
    let found = report.checks.iter().find(|check| check.id == CheckId::SameSecret).unwrap();
    assert!(found.summary.contains("used here"), "the nodes agree: {found:?}");
}

#[test]
fn scoped_report_includes_causes_from_other_categories() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Refused);
    let report = diagnose(&observed, Scope::Raft);
    let ids: Vec<CheckId> = report.checks.iter().map(|check| check.id).collect();
    assert!(ids.contains(&CheckId::NodesRun) && ids.contains(&CheckId::Leader), "{ids:?}");
    assert!(
        !ids.contains(&CheckId::PeerListsAgree) && !ids.contains(&CheckId::WriteCommits),
        "{ids:?}"
    );
}

#[test]
fn a_queue_whose_counts_are_wrong_is_a_warning() {
    let mut observed = healthy_cluster();
    let why = "leases and holders: 2 against 1".to_owned();
    let queues = observed.queues.as_mut().unwrap();
    queues
        .findings
        .push((dsync_core::protocol::name::Name::parse("queue", "mails").unwrap(), vec![why]));
    let report = assert_root_cause_is(&observed, Verdict::Degraded, CheckId::QueueCounts, None);
    let root = report.root_cause.unwrap();
    assert!(root.summary.contains("mails") && root.fix.contains("export mails"), "{root:?}");
    assert!(diagnose(&observed, Scope::Redis).root_cause.is_some());
    assert!(diagnose(&observed, Scope::Raft).is_healthy());
}

/// The summary says which queues were skipped, and why.
#[test]
fn incomplete_queue_audit_reports_what_was_skipped() {
    let late = Some(dsync_core::protocol::name::Name::parse("queue", "mails").unwrap());
    for (queues, status, says) in [
        (
            QueuesObservation { audited: 100, more: true, ..QueuesObservation::default() },
            Status::Pass,
            "the remaining queues",
        ),
        (
            QueuesObservation { audited: 3, late: late.clone(), ..QueuesObservation::default() },
            Status::Pass,
            "time",
        ),
        (
            QueuesObservation { late, ..QueuesObservation::default() },
            Status::Skip,
            "queue audit mails",
        ),
    ] {
        let observed = Observations { queues: Some(queues), ..healthy_cluster() };
        let report = diagnose_and_validate(&observed);
        let found = report.checks.iter().find(|check| check.id == CheckId::QueueCounts).unwrap();
        assert!(found.status == status && found.summary.contains(says), "{found:?}");
    }
}

/// A scope also reports what it depends on, because nothing works without access or a leader.
#[test]
fn scoped_report_finds_a_root_cause_outside_its_scope() {
    let mut observed = healthy_cluster();
    remove_leader(&mut observed);
    for (at, raft) in observed.nodes.iter_mut().flat_map(|node| &mut node.raft).enumerate() {
        raft.state = "forming".to_owned();
        raft.voters.clear();
        raft.fingerprint = u64::try_from(at / 2).unwrap();
    }
    let root = diagnose(&observed, Scope::Write).root_cause.unwrap();
    assert_eq!(root.id, CheckId::ClusterFormed, "{root:?}");
    assert!(diagnose(&observed, Scope::Redis).is_healthy());
    let mut observed = healthy_cluster();
    (observed.nodes, observed.write) = (Vec::new(), None);
    observed.reach.iter_mut().for_each(|one| one.dial = failed_dial(DialClass::Secret));
    let root = diagnose(&observed, Scope::Network).root_cause.unwrap();
    assert_eq!(root.id, CheckId::SameSecret, "{root:?}");
}

#[test]
fn clock_skew_of_a_node_is_a_warning() {
    let mut observed = healthy_cluster();
    observed.nodes[1].clock_ahead_ms = Some(-3_599_999);
    let report =
        assert_root_cause_is(&observed, Verdict::Degraded, CheckId::Clocks, Some("lock-2"));
    let found = report.checks.iter().find(|check| check.id == CheckId::Clocks).unwrap();
    assert_eq!(found.evidence, ["lock-2 is 3600 s behind this machine"]);
}

/// A problem without a rule is reported by the node, and is the root cause unless another finding
/// explains it.
#[test]
fn node_that_is_not_serving_is_the_root_cause_unless_explained() {
    let mut observed = healthy_cluster();
    observed.nodes[1].state = "no-leader".to_owned();
    observed.nodes[1].problems = vec![Problem::waiting("something new")];
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesServe, Some("lock-2"));
    take_node_down(&mut observed, 3, DialClass::Refused);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-3"));
    assert_eq!(
        fix_of_first_finding(&report, CheckId::NodesServe),
        fix_of_first_finding(&report, CheckId::NodesRun)
    );
}

/// Returns the fix of the first finding that has the check id `id`.
#[track_caller]
fn fix_of_first_finding(report: &Report, id: CheckId) -> String {
    let found = report.checks.iter().find(|check| check.id == id && check.is_finding());
    let fix = found.and_then(|check| check.fix.as_ref());
    fix.map_or_else(|| panic!("{report:#?}"), Fix::to_string)
}
