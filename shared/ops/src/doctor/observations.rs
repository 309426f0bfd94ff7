//! Converts the replies of nodes into the observations that the doctor's rules evaluate.

use std::collections::BTreeMap;

use dsync::api::{DialReport, NodeEnvironment, NodeInfo, RaftStatus};
use dsync_core::problem::{
    About, Condition, DialClass, ExitReport, NodeReport, PeerReport, Problem,
};
use dsync_doctor::{Dial, NodeObservation, RaftObservation};

/// Converts the result of a connection test. Returns `None` if its class is unknown.
pub fn convert_dial_report(report: DialReport) -> Option<Dial> {
    let class = DialClass::parse(&report.class)?;
    Some(Dial { class, detail: report.detail, node: report.node })
}

/// Converts a node's Raft status into an observation.
pub fn raft(status: RaftStatus) -> RaftObservation {
    RaftObservation {
        state: status.state,
        term: status.term,
        leader: status.leader,
        committed: status.committed,
        applied: status.applied,
        id: status.id,
        voter_ids: status.voters.iter().map(|(_, _, id)| *id).collect(),
        voters: status.voters.into_iter().map(|(node, address, _)| (node, address)).collect(),
        quorum_ack_age_ms: status.quorum_ack_age_ms,
        fsync_p99_us: status.fsync_p99_us,
        elections_last_minute: status.elections_last_minute,
        last_election: status.last_election,
        election_timeout_ms: status.election_timeout_ms.0,
        fingerprint: status.fingerprint,
        problems: status.problems,
    }
}

/// Time after a node starts during which its peers may not have sent it a hello yet.
const FIRST_HELLO_WITHIN_MS: u64 = 5_000;

/// Adds a node's report to its observation, and returns the exit reports that it contains.
/// `all` lists the nodes that answered.
pub fn add_report(
    node: &mut NodeObservation,
    report: Option<NodeReport>,
    info: &NodeInfo,
    all: &[&NodeInfo],
) -> Vec<ExitReport> {
    let report = report.unwrap_or_else(|| report_from_info(info));
    infer_missing_connection_results(node, info, &report.peers, all);
    let look_ups = report.peers.into_iter().filter_map(|peer| Some((peer.address, peer.look_up?)));
    node.look_ups = look_ups.collect();
    node.supervisor = report.supervisor;
    let downgrade_hidden = |problem: Problem| {
        // The caller may not see the details of this problem. The node is still serving, so report
        // it as a warning instead of a failure.
        if problem.what.condition == Condition::Hidden && info.state == "serving" {
            return Problem { is_failure: false, ..problem.about(About::Node) };
        }
        problem
    };
    node.problems =
        report.problems.into_iter().chain(report.local_problems).map(downgrade_hidden).collect();
    report.exits
}

/// Stands in for a report that did not arrive in time. The node's problems are known only as text,
/// so no specific check applies to them.
fn report_from_info(info: &NodeInfo) -> NodeReport {
    let problems = info.problems.iter().map(|text| Problem::waiting(text.as_str())).collect();
    NodeReport { problems, ..NodeReport::default() }
}

/// Fills in missing connection test results from the node's last hello message to each peer. A
/// result is missing if the caller may not request the test, or if time ran out.
fn infer_missing_connection_results(
    node: &mut NodeObservation,
    info: &NodeInfo,
    peers: &[PeerReport],
    all: &[&NodeInfo],
) {
    for peer in &info.peers {
        let reported = peers.iter().find(|one| one.address == peer.address);
        let class = reported.and_then(|one| DialClass::parse(one.failure.as_ref()?));
        let is_new =
            |one: &&NodeInfo| one.address == peer.address && one.uptime_ms < FIRST_HELLO_WITHIN_MS;
        let dial = match &peer.last_error {
            None => peer.last_hello_ms_ago.map(|ms| Dial {
                class: DialClass::Ok,
                detail: format!("greeted {ms} ms ago"),
                node: peer.node.clone(),
            }),
            // The peer has only just started, so the error probably predates its start.
            Some(_) if all.iter().any(is_new) => None,
            Some(why) => class.map(|class| Dial { class, detail: why.clone(), node: None }),
        };
        if let Some(dial) = dial {
            node.dials.entry(peer.address.clone()).or_insert(dial);
        }
    }
}

/// Returns whether a node belongs to a different cluster than the nodes in `met` and is in none of
/// their peer lists, which means that it only sent them a hello.
pub fn is_foreign_node(met: &[&NodeInfo], info: &NodeInfo) -> bool {
    let has_raft = info.settings.iter().any(|one| one.key == "STORE" && one.value == "raft");
    let lists = |one: &&NodeInfo| one.peers.iter().any(|peer| peer.address == info.address);
    let is_apart = |one: &&NodeInfo| {
        one.role == info.role && one.cluster.is_some() && one.cluster != info.cluster
    };
    has_raft && info.cluster.is_some() && !met.iter().any(lists) && met.iter().any(is_apart)
}

/// Creates the observation of a node from the information that it reported about itself.
pub fn node(reached: &str, info: &NodeInfo) -> NodeObservation {
    NodeObservation {
        node: info.node.clone(),
        role: info.role,
        reached: reached.to_owned(),
        address: info.address.clone(),
        listen: info.listen.clone(),
        version: info.version.clone(),
        cluster: info.cluster,
        run: (info.incarnation, info.pid),
        state: info.state.clone(),
        problems: Vec::new(),
        uptime_ms: info.uptime_ms,
        sources: info.settings.iter().map(|one| (one.key.clone(), one.source.clone())).collect(),
        container: None,
        supervisor: None,
        settings: info.settings.iter().map(|one| (one.key.clone(), one.value.clone())).collect(),
        dials: BTreeMap::new(),
        look_ups: BTreeMap::new(),
        heard_ms_ago: info
            .peers
            .iter()
            .filter_map(|it| Some((it.address.clone(), it.last_hello_ms_ago?)))
            .collect(),
        raft: Vec::new(),
        redis: None,
        is_restricted: false,
        disk_free: None,
        clock_ahead_ms: None,
    }
}

/// Adds a node's environment (clock, container, disk and Redis) to its observation. `asked` and
/// `answered` are the local times of the request and the reply.
pub fn add_environment(
    node: &mut NodeObservation,
    around: NodeEnvironment,
    asked: u64,
    answered: u64,
) {
    node.clock_ahead_ms = Some(clock_offset_ms(around.wall_ms, asked, answered));
    node.container = Some(around.container);
    node.disk_free = around.disk.map(|(free, _)| free);
    node.redis = around.redis;
}

/// Returns the smallest offset of a remote clock that is consistent with its reading `wall_ms`,
/// taken between the local times `asked` and `answered`. Positive means that it is ahead.
pub fn clock_offset_ms(wall_ms: u64, asked: u64, answered: u64) -> i64 {
    let less = |a: u64, b: u64| i64::try_from(a.saturating_sub(b)).unwrap_or(i64::MAX);
    less(wall_ms, answered) - less(asked, wall_ms)
}

#[cfg(test)]
mod tests {
    use dsync::api::PeerView;
    use dsync_core::node::Role;

    use super::*;

    fn info(number: u16, uptime_ms: u64, peers: Vec<PeerView>) -> NodeInfo {
        NodeInfo {
            node: format!("lock-{number}"),
            role: Role::Lock,
            address: format!("h:{number}"),
            listen: format!("h:{number}"),
            version: String::new(),
            cluster: None,
            incarnation: 1,
            uptime_ms,
            state: "serving".to_owned(),
            problems: Vec::new(),
            settings: Vec::new(),
            peers,
            warnings: Vec::new(),
            connections: 0,
            pending_format: None,
            pid: 1,
        }
    }

    /// Read-only callers may not request connection tests, so the doctor uses the results of the
    /// nodes' last hello messages instead.
    #[test]
    fn hello_results_replace_missing_connection_tests() {
        let refused = || Some("connection refused: nothing listens there".to_owned());
        let peer = |number: u16, last_error: Option<String>| PeerView {
            address: format!("h:{number}"),
            node: Some(format!("lock-{number}")),
            last_hello_ms_ago: Some(40),
            last_error,
        };
        let peers = vec![peer(2, None), peer(3, refused()), peer(4, refused()), peer(5, refused())];
        let one = info(1, 90_000, peers);
        let new = info(4, 100, Vec::new());
        let mut seen = node("h:1", &one);
        let checked = Dial { class: DialClass::Busy, detail: String::new(), node: None };
        seen.dials.insert("h:5".to_owned(), checked);
        let failed = |number: u16| PeerReport {
            address: format!("h:{number}"),
            failure: Some(DialClass::Refused.as_str().to_owned()),
            look_up: None,
        };
        let report = NodeReport { peers: [3, 4, 5].map(failed).into(), ..NodeReport::default() };
        add_report(&mut seen, Some(report), &one, &[&one, &new]);
        let dials = seen.dials.iter();
        let classes: Vec<_> = dials.map(|(at, dial)| (at.as_str(), dial.class)).collect();
        // Node 4 started after the failed hello, so it gets no result.
        let wanted =
            [("h:2", DialClass::Ok), ("h:3", DialClass::Refused), ("h:5", DialClass::Busy)];
        assert_eq!(classes, wanted);
    }

    #[test]
    fn structured_report_takes_precedence_over_message_texts() {
        let address = "h:2".to_owned();
        let last_error = Some("no answer within 1 ms; it ended 4 s ago: never".to_owned());
        let peer =
            PeerView { address: address.clone(), node: None, last_hello_ms_ago: None, last_error };
        let one = NodeInfo {
            problems: vec!["Redis at r:1 is gone".to_owned()],
            ..info(1, 90_000, vec![peer])
        };
        let failure = Some(DialClass::Refused.as_str().to_owned());
        let peers = vec![PeerReport { address, failure, look_up: None }];
        let report = NodeReport { peers, ..NodeReport::default() };
        let mut seen = node("h:1", &one);
        assert_eq!(add_report(&mut seen, Some(report), &one, &[&one]), []);
        assert_eq!((seen.dials["h:2"].class, seen.problems), (DialClass::Refused, Vec::new()));

        let mut unreported = node("h:1", &one);
        add_report(&mut unreported, None, &one, &[&one]);
        assert_eq!(unreported.problems, [Problem::waiting("Redis at r:1 is gone")]);
    }

    #[test]
    fn clock_offset_excludes_the_round_trip_time() {
        let ahead = |wall_ms| clock_offset_ms(wall_ms, 10_000, 10_800);
        assert_eq!([10_000, 10_500, 10_800].map(ahead), [0; 3]);
        assert_eq!([8_000, 13_800].map(ahead), [-2_000, 3_000]);
    }
}
