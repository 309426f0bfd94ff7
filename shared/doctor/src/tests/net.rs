use dsync_core::compat::format::{Format, Member, Upgrade};
use dsync_core::problem::CheckId;

use super::*;

#[test]
fn stopped_node_is_the_root_cause() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Refused);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-3"));
    assert_eq!(
        findings(&report),
        [(CheckId::NodesRun, Some("lock-3")), (CheckId::Majority, Some("lock-3"))]
    );
    let down = report.checks.iter().find(|check| check.status == Status::Fail).unwrap();
    assert_eq!(down.evidence.len(), 3, "two nodes and dsctl saw it: {down:#?}");
}

#[test]
fn two_stopped_nodes_are_reported_together_with_recovery_advice() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 2, DialClass::Refused);
    take_node_down(&mut observed, 3, DialClass::Refused);
    remove_leader(&mut observed);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-2"));
    let root = report.root_cause.as_ref().unwrap();
    assert_eq!(root.summary, "lock-2 (h:8002) is down; likewise lock-3");
    assert!(root.fix.starts_with("start lock-2") && root.fix.contains("recovery.md"), "{root:?}");
    let ids: Vec<CheckId> = findings(&report).iter().map(|(id, _)| *id).collect();
    assert_eq!(
        ids,
        [
            CheckId::NodesRun,
            CheckId::NodesRun,
            CheckId::Leader,
            CheckId::Majority,
            CheckId::WriteCommits
        ]
    );
}

#[test]
fn unfinished_upgrade_warns_and_missed_upgrade_fails() {
    let member = Member {
        role: Role::Lock,
        node: name(3),
        address: address(3),
        version: None,
        format: Some(Format::FIRST),
        up: true,
    };
    let open = Upgrade {
        role: Role::Lock,
        in_force: Format::FIRST,
        latest: Format(2),
        by_itself: false,
        members: vec![member],
    };
    let observed = Observations { upgrades: vec![open.clone()], ..healthy_cluster() };
    let report = assert_root_cause_is(&observed, Verdict::Degraded, CheckId::UpgradeFinished, None);
    let fix = "start the new version on every node; then, when you are sure that you will not go \
               back: dsctl cluster upgrade --finish";
    assert_eq!(report.root_cause.unwrap().fix, fix);
    let check = report.checks.iter().find(|check| check.is_finding()).unwrap();
    assert!(check.evidence[1].starts_with("lock-3 runs an earlier version"), "{check:?}");
    let missed = Upgrade { in_force: Format(2), ..open.clone() };
    let observed = Observations { upgrades: vec![missed.clone()], ..healthy_cluster() };
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::UpgradeFinished, None);
    for closed in [Upgrade { members: Vec::new(), ..missed }, Upgrade { by_itself: true, ..open }] {
        let observed = Observations { upgrades: vec![closed], ..healthy_cluster() };
        assert!(diagnose(&observed, Scope::Cluster).is_healthy());
    }
}

#[test]
fn node_listening_on_the_wrong_port_is_the_root_cause() {
    let mut observed = healthy_cluster();
    let moved = &mut observed.nodes[1];
    moved.address = "h:8012".to_owned();
    moved.reached = "h:8012".to_owned();
    moved.listen = "0.0.0.0:8012".to_owned();
    for at in [0, 2] {
        observed.nodes[at].dials.insert("h:8002".to_owned(), failed_dial(DialClass::Refused));
    }
    observed.reach[1].dial = failed_dial(DialClass::Refused);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::ListenAddress, Some("lock-2"));
    let root = report.root_cause.unwrap();
    assert_eq!(root.summary, "lock-2 answers on 8012, not on h:8002");
    assert!(root.fix.starts_with("NODE_PORT=8002 for lock-2"), "{}", root.fix);
}

#[test]
fn after_a_move_the_lists_of_the_others_are_outdated() {
    let mut observed = healthy_cluster();
    let moved = &mut observed.nodes[1];
    (moved.address, moved.reached) = ("new:8002".to_owned(), "new:8002".to_owned());
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.voters[1].1 = "new:8002".to_owned();
    }
    for at in [0, 2] {
        observed.nodes[at].dials.insert("h:8002".to_owned(), failed_dial(DialClass::Refused));
    }
    observed.reach[1].dial = failed_dial(DialClass::Refused);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::ListenAddress, Some("lock-2"));
    let said = fix_of_first_finding(&report, CheckId::ListenAddress);
    assert!(said.starts_with("replace h:8002 with new:8002 in PEER_ADDRESSES of lock-1"), "{said}");
    assert!(said.contains("lock-3, and restart each"), "{said}");
}

#[test]
fn fix_for_a_removed_member_is_to_delete_its_endpoint() {
    let mut observed = healthy_cluster();
    let dial = failed_dial(DialClass::Refused);
    observed.reach.push(DialResult { dial, ..dial_result(4, AddressSource::Endpoint) });
    assert!(
        fix_of_first_finding(&diagnose_and_validate(&observed), CheckId::NodesRun)
            .starts_with("start ")
    );
    observed.exits.push(exit_report(
        "lock-4",
        "h:8004",
        Explanation::new("removed").with_condition(Condition::Removed),
    ));
    let report = diagnose_and_validate(&observed);
    assert_eq!(findings(&report), [(CheckId::NodeExited, Some("lock-4"))]);
    assert_eq!(
        fix_of_first_finding(&report, CheckId::NodeExited),
        "remove h:8004 from the endpoints and node files of dsctl"
    );
}

#[test]
fn a_wrong_port_in_a_list_is_the_root_cause() {
    let mut observed = healthy_cluster();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001,h:8012".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    observed.nodes[2].dials.insert("h:8012".to_owned(), failed_dial(DialClass::Refused));
    let right = "replace h:8012 with h:8002 in PEER_ADDRESSES of lock-3; then restart it";
    // Passing the wrong address as an endpoint must not add a finding about a missing node.
    let address = "h:8012".to_owned();
    let dial = failed_dial(DialClass::Refused);
    observed.reach.push(DialResult { address, dial, ..dial_result(1, AddressSource::Endpoint) });
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::ListenAddress, Some("lock-3"));
    assert_eq!(
        findings(&report),
        [(CheckId::ListenAddress, Some("lock-3")), (CheckId::PeerListsAgree, Some("lock-3"))]
    );
    assert_eq!(
        [
            fix_of_first_finding(&report, CheckId::ListenAddress),
            fix_of_first_finding(&report, CheckId::PeerListsAgree)
        ],
        [right, right]
    );
}

/// An unlisted node with a generated name must not be mistaken for the node that is down.
#[test]
fn stopped_node_is_not_confused_with_an_unlisted_node() {
    let mut observed = healthy_cluster();
    let unlisted =
        NodeObservation { node: "new".to_owned(), address: "h:8004".to_owned(), ..node(2) };
    observed.nodes.push(NodeObservation { raft: Vec::new(), run: (1, 9), ..unlisted });
    take_node_down(&mut observed, 3, DialClass::Refused);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-3"));
}

/// Returns a cluster whose lock nodes list an unreachable cache node in CLUSTER_ADDRESSES.
fn with_unreachable_cache(node: Option<&str>) -> Observations {
    let mut observed = healthy_cluster();
    let address = "h:7001".to_owned();
    for one in &mut observed.nodes {
        one.settings.insert("CLUSTER_ADDRESSES".to_owned(), address.clone());
        one.dials.insert(address.clone(), failed_dial(DialClass::Refused));
    }
    let node = node.map(str::to_owned);
    let dial = failed_dial(DialClass::Refused);
    observed.reach.push(DialResult { address, node, dial, ..dial_result(1, AddressSource::Told) });
    observed
}

#[test]
fn missing_node_of_another_role_fails_only_if_it_answered_before() {
    let gone = with_unreachable_cache(Some("cache-1"));
    let report = assert_root_cause_is(&gone, Verdict::Failed, CheckId::NodesRun, Some("cache-1"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    // A cache that never answered is only a warning. The cluster may never have had one, or it may
    // be down while all other nodes were restarted.
    let never = with_unreachable_cache(None);
    let report = assert_root_cause_is(&never, Verdict::Degraded, CheckId::NodesRun, Some("h:7001"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    // One node reaches the cache, so it is up. Container names just do not resolve for dsctl.
    let mut observed = gone;
    observed.nodes[1].dials.insert("h:7001".to_owned(), successful_dial("cache-1"));
    assert_eq!(findings(&diagnose_and_validate(&observed)), []);
}

#[test]
fn node_that_lists_itself_as_a_peer_is_a_failure() {
    let mut observed = healthy_cluster();
    observed.nodes[1].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001,alias:8002".to_owned());
    observed.nodes[1].dials.insert("alias:8002".to_owned(), successful_dial("lock-2"));
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::SelfAsPeer, Some("lock-2"));
}

#[test]
fn duplicate_node_id_is_a_failure() {
    let mut observed = healthy_cluster();
    let twin = NodeObservation { node: name(2), ..node(3) };
    observed.nodes[2] = twin;
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::UniqueNodeId, Some("lock-2"));
}

/// A queue node has the same name as a lock node, but must not be mistaken for a peer.
#[test]
fn duplicate_node_id_across_roles_is_not_reported_as_a_wrong_peer() {
    let mut observed = healthy_cluster();
    let role = Role::Queue;
    let at = "h:9002".to_owned();
    let twin = NodeObservation { role, address: at.clone(), reached: at, run: (1, 77), ..node(2) };
    let settings = [("STORE".to_owned(), "redis".to_owned())].into();
    let dials = std::collections::BTreeMap::new();
    observed.nodes.insert(0, NodeObservation { settings, dials, raft: Vec::new(), ..twin });
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::UniqueNodeId, Some("lock-2"));
    assert!(
        findings(&report).iter().all(|(id, _)| *id != CheckId::PeerRoleAndCluster),
        "{report:#?}"
    );
}

/// A caller with a reader's token cannot make nodes test their connections.
#[test]
fn unchecked_connections_are_reported_as_unknown() {
    let status = |observed: &Observations, id: CheckId| {
        let report = diagnose_and_validate(observed);
        let found = report.checks.into_iter().find(|check| check.id == id);
        found.unwrap_or_else(|| panic!("{id}"))
    };
    let mut observed = healthy_cluster();
    observed.nodes.pop();
    observed.reach.truncate(2);
    observed.nodes.iter_mut().for_each(|node| node.dials.clear());
    for id in [CheckId::NodesRun, CheckId::NodesReachEachOther, CheckId::NodesAnswer] {
        assert_eq!(status(&observed, id).status, Status::Unknown, "{id}");
    }
    assert!(status(&observed, CheckId::NodesRun).summary.contains("h:8003"));
    // If no node lists any peer, there are no connections to check.
    for node in &mut observed.nodes {
        node.settings.insert("PEER_ADDRESSES".to_owned(), String::new());
    }
    assert_eq!(status(&observed, CheckId::NodesReachEachOther).status, Status::Skip);
    assert_eq!(status(&observed, CheckId::NodesRun).status, Status::Pass);
}

#[test]
fn peer_listed_under_two_addresses_is_a_warning() {
    let mut observed = healthy_cluster();
    observed.nodes[0]
        .settings
        .insert("PEER_ADDRESSES".to_owned(), "h:8002,b:8002,h:8003".to_owned());
    observed.nodes[0].dials.insert("b:8002".to_owned(), successful_dial("lock-2"));
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::PeerListedTwice, Some("lock-1"));
}

#[test]
fn running_peer_of_another_role_is_a_failure() {
    let mut observed = healthy_cluster();
    let queue = NodeObservation {
        node: "queue-1".to_owned(),
        role: Role::Queue,
        address: "h:9001".to_owned(),
        reached: "h:9001".to_owned(),
        settings: [("STORE".to_owned(), "redis".to_owned())].into(),
        dials: std::collections::BTreeMap::new(),
        raft: Vec::new(),
        run: (1, 77),
        ..node(1)
    };
    observed.nodes.push(queue);
    observed.nodes[0]
        .settings
        .insert("PEER_ADDRESSES".to_owned(), "h:8002,h:8003,h:9001".to_owned());
    observed.nodes[0].dials.insert("h:9001".to_owned(), successful_dial("queue-1"));
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::PeerRoleAndCluster, Some("lock-1"));
}

#[test]
fn other_program_at_a_node_address_is_a_failure() {
    for class in [DialClass::Http, DialClass::Redis, DialClass::Foreign, DialClass::Tls] {
        let mut observed = healthy_cluster();
        take_node_down(&mut observed, 3, class);
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::OtherProgram, Some("lock-3"));
    }
}

#[test]
fn unresponsive_node_is_a_failure() {
    for class in [DialClass::Silent, DialClass::Reset, DialClass::Timeout] {
        let mut observed = healthy_cluster();
        take_node_down(&mut observed, 3, class);
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesAnswer, Some("lock-3"));
    }
}

/// The processes are running, so advice to start them would not help.
#[test]
fn hung_nodes_are_reported_even_if_no_node_answers() {
    let mut observed = healthy_cluster();
    (observed.nodes, observed.write) = (Vec::new(), None);
    for one in &mut observed.reach {
        one.dial = failed_dial(DialClass::Silent);
    }
    observed.reach[2].dial = failed_dial(DialClass::Refused);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesAnswer, Some("h:8001"));
    assert!(
        fix_of_first_finding(&report, CheckId::NodesAnswer).contains("kill -CONT"),
        "{report:#?}"
    );
    let also = [(CheckId::NodesRun, Some("h:8003")), (CheckId::NodesAnswer, Some("h:8001"))];
    assert_eq!(findings(&report)[..2], also);
}

#[test]
fn fix_is_to_resume_a_hung_node_and_to_start_a_stopped_one() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Silent);
    assert!(
        fix_of_first_finding(&diagnose_and_validate(&observed), CheckId::Majority)
            .contains("kill -CONT")
    );
    take_node_down(&mut observed, 3, DialClass::Refused);
    assert!(
        fix_of_first_finding(&diagnose_and_validate(&observed), CheckId::Majority)
            .starts_with("start lock-3")
    );
}

#[test]
fn one_way_connection_failure_is_reported() {
    let mut observed = healthy_cluster();
    observed.nodes[0].dials.insert("h:8003".to_owned(), failed_dial(DialClass::Timeout));
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesReachEachOther, Some("lock-1"));
}

#[test]
fn loopback_peers_in_a_container_are_a_failure() {
    let mut observed = healthy_cluster();
    for node in &mut observed.nodes {
        node.container = Some(true);
    }
    observed.nodes[0]
        .settings
        .insert("PEER_ADDRESSES".to_owned(), "localhost:8002,127.0.0.1:8003".to_owned());
    for peer in ["localhost:8002", "127.0.0.1:8003"] {
        observed.nodes[0].dials.insert(peer.to_owned(), failed_dial(DialClass::Refused));
    }
    remove_leader(&mut observed);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::ContainerAddress, Some("lock-1"));
    // If the whole cluster runs in one container, localhost is correct.
    observed.nodes[0].address = "127.0.0.1:8001".to_owned();
    let report = diagnose_and_validate(&observed);
    assert!(
        findings(&report).iter().all(|(id, _)| *id != CheckId::ContainerAddress),
        "{report:#?}"
    );
}

#[test]
fn incomplete_peer_list_in_a_formed_cluster_is_a_warning() {
    let mut observed = healthy_cluster();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::PeerListsAgree, Some("lock-3"));
}

#[test]
fn dns_is_blamed_only_for_the_names_of_running_nodes() {
    let with = |look_up: LookUp| {
        let mut observed = healthy_cluster();
        observed.nodes[0].look_ups.insert("h:8002".to_owned(), look_up);
        observed
    };
    assert_eq!(findings(&diagnose_and_validate(&with(LookUp::Took(299)))), []);
    for bad in [LookUp::Took(300), LookUp::Running(500), LookUp::Failed(1, "x".to_owned())] {
        assert_root_cause_is(&with(bad), Verdict::Degraded, CheckId::Dns, Some("lock-1"));
    }
    let mut observed = healthy_cluster();
    observed.nodes[0].dials.insert("h:8002".to_owned(), failed_dial(DialClass::Dns));
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::Dns, Some("lock-1"));
    // The host name of a stopped container no longer resolves.
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Dns);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-3"));
}

/// Container names do not resolve on the host, so the nodes' own observations decide.
#[test]
fn addresses_that_only_dsctl_cannot_reach_cause_no_finding() {
    let mut observed = healthy_cluster();
    for one in &mut observed.reach {
        one.listed = AddressSource::Told;
        one.dial = failed_dial(DialClass::Dns);
    }
    observed.reach.push(DialResult {
        address: "127.0.0.1:9001".to_owned(),
        ..dial_result(1, AddressSource::Default)
    });
    observed.reach[3].dial = failed_dial(DialClass::Refused);
    let report = diagnose_and_validate(&observed);
    assert_eq!(findings(&report), [], "{report:#?}");
}

/// Port 9001 may belong to an unrelated program, or to a hung node that no peer knows yet.
#[test]
fn another_program_at_a_port_that_was_only_guessed_is_no_failure() {
    for class in [DialClass::Http, DialClass::Silent] {
        let mut observed = healthy_cluster();
        let address = "127.0.0.1:9001".to_owned();
        let guessed = DialResult {
            address: address.clone(),
            node: None,
            ..dial_result(1, AddressSource::Default)
        };
        observed.reach.push(DialResult { dial: failed_dial(class), ..guessed });
        let report = diagnose_and_validate(&observed);
        assert_eq!(report.verdict, Verdict::Degraded, "{report:#?}");
        assert_eq!(report.root_cause.unwrap().node, Some(address));
    }
}

#[test]
fn unreachable_explicit_endpoint_is_a_failure() {
    let mut observed = healthy_cluster();
    let address = "127.0.0.1:9999".to_owned();
    let dial = failed_dial(DialClass::Refused);
    observed.reach.push(DialResult {
        address: address.clone(),
        dial,
        ..dial_result(1, AddressSource::Endpoint)
    });
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some(&address));
}

/// Puts `container` behind the address of a stopped node, and asserts the reported evidence and
/// fix.
#[track_caller]
fn assert_container_explains_outage(container: ContainerObservation, evidence: &str, fix: &str) {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Refused);
    observed.containers = vec![ContainerObservation {
        project: "docker".to_owned(),
        service: "node_lock_3".to_owned(),
        name: "docker_node_lock_3_1".to_owned(),
        published: vec!["8003".to_owned()],
        ..container
    }];
    for address in ["node_lock_3:8003", "127.0.0.1:8003"] {
        let mut observed = observed.clone();
        for node in &mut observed.nodes {
            node.settings.insert("PEER_ADDRESSES".to_owned(), address.to_owned());
            node.dials = [(address.to_owned(), failed_dial(DialClass::Refused))].into();
            node.raft.iter_mut().for_each(|raft| raft.voters[2].1 = address.to_owned());
        }
        let report =
            assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("lock-3"));
        let found = report.checks.iter().find(|check| check.id == CheckId::NodesRun).unwrap();
        assert!(found.evidence.iter().any(|line| line.contains(evidence)), "{found:#?}");
        assert!(report.root_cause.unwrap().fix.contains(fix), "{found:#?}");
    }
}

#[test]
fn container_state_explains_why_its_node_is_down() {
    let of = |state: &str| ContainerObservation {
        state: state.to_owned(),
        networks: vec!["docker_dist_sys_net".to_owned()],
        ..ContainerObservation::default()
    };
    let ended = ContainerObservation { exit_code: 78, ..of("exited") };
    let name = "container docker_node_lock_3_1";
    assert_container_explains_outage(
        ended,
        &format!("{name} exited with code 78"),
        "docker start docker_node_lock_3_1",
    );
    let full = ContainerObservation { exit_code: 137, out_of_memory: true, ..of("exited") };
    assert_container_explains_outage(full, "ran out of memory", "more memory");
    let again = ContainerObservation { restarts: 7, exit_code: 70, ..of("restarting") };
    assert_container_explains_outage(
        again,
        "restarted 7 times, last after exit code 70",
        "docker logs",
    );
    let apart = ContainerObservation { networks: vec!["bridge".to_owned()], ..of("running") };
    assert_container_explains_outage(
        apart,
        "is not on dist_sys_net, but on bridge",
        "docker network connect --alias node_lock_3 docker_dist_sys_net docker_node_lock_3_1",
    );
    assert_container_explains_outage(of("paused"), "is paused", "docker unpause");
    assert_container_explains_outage(of("running"), "", "start lock-3");
}

#[test]
fn containers_that_all_ended_explain_why_nobody_answers() {
    let mut observed = healthy_cluster();
    observed.nodes.clear();
    observed.write = None;
    observed.reach = vec![DialResult {
        address: "127.0.0.1:8001".to_owned(),
        dial: failed_dial(DialClass::Refused),
        ..dial_result(1, AddressSource::Default)
    }];
    let container = |port: &str| ContainerObservation {
        project: "docker".to_owned(),
        name: format!("at_{port}"),
        state: "exited".to_owned(),
        published: vec![port.to_owned()],
        ..ContainerObservation::default()
    };
    observed.containers = vec![container("8001"), container("9")];
    let report = assert_root_cause_is(&observed, Verdict::Failed, CheckId::AnyNodeAnswers, None);
    let found = &report.checks[0];
    assert_eq!(found.evidence.last().unwrap(), "container at_8001 exited with code 0");
    assert!(found.fix.as_ref().unwrap().action.ends_with("docker start at_8001"), "{found:?}");
    observed
        .containers
        .push(ContainerObservation { name: "other".to_owned(), ..container("8001") });
    let report = assert_root_cause_is(&observed, Verdict::Failed, CheckId::AnyNodeAnswers, None);
    let wanted = "docker start $(docker ps -aq --filter label=com.docker.compose.project=docker)";
    assert_eq!(report.checks[0].fix, Some(wanted.into()));
}
