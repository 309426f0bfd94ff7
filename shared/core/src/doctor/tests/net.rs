use super::*;
use crate::compat::format::{Format, Member, Upgrade};

#[test]
fn a_stopped_node() {
    let mut observed = healthy();
    without(&mut observed, 3, DialClass::Refused);
    let report = root_is(&observed, Verdict::Failed, "DS-NET-002", Some("lock-3"));
    assert_eq!(
        findings(&report),
        [("DS-NET-002", Some("lock-3")), ("DS-RAFT-002", Some("lock-3"))]
    );
    let down = report.checks.iter().find(|check| check.status == Status::Fail).unwrap();
    assert_eq!(down.evidence.len(), 3, "two nodes and dsctl saw it: {down:#?}");
}

#[test]
fn two_stopped_nodes() {
    let mut observed = healthy();
    without(&mut observed, 2, DialClass::Refused);
    without(&mut observed, 3, DialClass::Refused);
    leaderless(&mut observed);
    let report = root_is(&observed, Verdict::Failed, "DS-NET-002", Some("lock-2"));
    let root = report.root_cause.as_ref().unwrap();
    assert_eq!(root.summary, "lock-2 (h:8002) is down; likewise lock-3");
    assert!(root.fix.starts_with("start lock-2") && root.fix.contains("recovery.md"), "{root:?}");
    let ids: Vec<&str> = findings(&report).iter().map(|(id, _)| *id).collect();
    assert_eq!(ids, ["DS-NET-002", "DS-NET-002", "DS-RAFT-001", "DS-RAFT-002", "DS-WRITE-001"]);
}

#[test]
fn an_upgrade_that_nobody_finished() {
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
    let observed = Observations { upgrades: vec![open.clone()], ..healthy() };
    let report = root_is(&observed, Verdict::Degraded, "DS-NET-016", None);
    let fix = "start this version on every node, then: dsctl cluster upgrade --finish";
    assert_eq!(report.root_cause.unwrap().fix, fix);
    let check = report.checks.iter().find(|check| check.is_finding()).unwrap();
    assert!(check.evidence[1].starts_with("lock-3 runs an earlier version"), "{check:?}");
    let missed = Upgrade { in_force: Format(2), ..open.clone() };
    let observed = Observations { upgrades: vec![missed.clone()], ..healthy() };
    root_is(&observed, Verdict::Failed, "DS-NET-016", None);
    for closed in [Upgrade { members: Vec::new(), ..missed }, Upgrade { by_itself: true, ..open }] {
        let observed = Observations { upgrades: vec![closed], ..healthy() };
        assert!(diagnose(&observed, Scope::Cluster).is_healthy());
    }
}

#[test]
fn a_node_at_another_port() {
    let mut observed = healthy();
    let moved = &mut observed.nodes[1];
    moved.address = "h:8012".to_owned();
    moved.reached = "h:8012".to_owned();
    moved.listen = "0.0.0.0:8012".to_owned();
    for at in [0, 2] {
        observed.nodes[at].dials.insert("h:8002".to_owned(), not(DialClass::Refused));
    }
    observed.reach[1].dial = not(DialClass::Refused);
    let report = root_is(&observed, Verdict::Failed, "DS-NET-003", Some("lock-2"));
    let root = report.root_cause.unwrap();
    assert_eq!(root.summary, "lock-2 answers on 8012, not on h:8002");
    assert!(root.fix.starts_with("NODE_PORT=8002 for lock-2"), "{}", root.fix);
}

#[test]
fn after_a_move_the_lists_of_the_others_are_outdated() {
    let mut observed = healthy();
    let moved = &mut observed.nodes[1];
    (moved.address, moved.reached) = ("new:8002".to_owned(), "new:8002".to_owned());
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.voters[1].1 = "new:8002".to_owned();
    }
    for at in [0, 2] {
        observed.nodes[at].dials.insert("h:8002".to_owned(), not(DialClass::Refused));
    }
    observed.reach[1].dial = not(DialClass::Refused);
    let report = root_is(&observed, Verdict::Failed, "DS-NET-003", Some("lock-2"));
    let said = fix(&report, "DS-NET-003");
    assert!(said.starts_with("replace h:8002 with new:8002 in PEER_ADDRESSES of lock-1"), "{said}");
    assert!(said.contains("lock-3, and restart each"), "{said}");
}

#[test]
fn the_endpoint_of_a_removed_member_is_not_to_be_started() {
    let mut observed = healthy();
    let dial = not(DialClass::Refused);
    observed.reach.push(DialResult { dial, ..reach(4, AddressSource::Endpoint) });
    assert!(fix(&report(&observed), "DS-NET-002").starts_with("start "));
    observed.exits.push(exit(
        "lock-4",
        "h:8004",
        Explanation::new("removed").of(Condition::Removed),
    ));
    let report = report(&observed);
    assert_eq!(findings(&report), [("DS-NET-017", Some("lock-4"))]);
    assert_eq!(
        fix(&report, "DS-NET-017"),
        "remove h:8004 from the endpoints and node files of dsctl"
    );
}

#[test]
fn a_wrong_port_in_a_list() {
    let mut observed = healthy();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001,h:8012".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    observed.nodes[2].dials.insert("h:8012".to_owned(), not(DialClass::Refused));
    let right = "replace h:8012 with h:8002 in PEER_ADDRESSES of lock-3; then restart it";
    // Asked for by hand, the address is no node either.
    let address = "h:8012".to_owned();
    let dial = not(DialClass::Refused);
    observed.reach.push(DialResult { address, dial, ..reach(1, AddressSource::Endpoint) });
    let report = root_is(&observed, Verdict::Failed, "DS-NET-003", Some("lock-3"));
    assert_eq!(findings(&report), [("DS-NET-003", Some("lock-3")), ("DS-NET-004", Some("lock-3"))]);
    assert_eq!([fix(&report, "DS-NET-003"), fix(&report, "DS-NET-004")], [right, right]);
}

/// A node that names itself, and that no list has, is not the one that is down.
#[test]
fn a_dead_node_beside_one_that_no_list_has() {
    let mut observed = healthy();
    let unlisted =
        NodeObservation { node: "new".to_owned(), address: "h:8004".to_owned(), ..node(2) };
    observed.nodes.push(NodeObservation { raft: Vec::new(), run: (1, 9), ..unlisted });
    without(&mut observed, 3, DialClass::Refused);
    root_is(&observed, Verdict::Failed, "DS-NET-002", Some("lock-3"));
}

/// CLUSTER_ADDRESSES of the lock nodes have a cache node, which answers none of them.
fn cache_is_away(node: Option<&str>) -> Observations {
    let mut observed = healthy();
    let address = "h:7001".to_owned();
    for one in &mut observed.nodes {
        one.settings.insert("CLUSTER_ADDRESSES".to_owned(), address.clone());
        one.dials.insert(address.clone(), not(DialClass::Refused));
    }
    let node = node.map(str::to_owned);
    let dial = not(DialClass::Refused);
    observed.reach.push(DialResult { address, node, dial, ..reach(1, AddressSource::Told) });
    observed
}

#[test]
fn a_node_of_another_type_is_missed_once_it_was_heard() {
    let gone = cache_is_away(Some("cache-1"));
    let report = root_is(&gone, Verdict::Failed, "DS-NET-002", Some("cache-1"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    // Perhaps this cluster never had a cache; or all other nodes were restarted, and it is down.
    let never = cache_is_away(None);
    let report = root_is(&never, Verdict::Degraded, "DS-NET-002", Some("h:7001"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    // One node reaches it: names of containers lead nowhere from here.
    let mut observed = gone;
    observed.nodes[1].dials.insert("h:7001".to_owned(), ok("cache-1"));
    assert_eq!(findings(&self::report(&observed)), []);
}

#[test]
fn a_node_that_lists_itself() {
    let mut observed = healthy();
    observed.nodes[1].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001,alias:8002".to_owned());
    observed.nodes[1].dials.insert("alias:8002".to_owned(), ok("lock-2"));
    root_is(&observed, Verdict::Failed, "DS-NET-005", Some("lock-2"));
}

#[test]
fn two_nodes_of_one_name() {
    let mut observed = healthy();
    let twin = NodeObservation { node: name(2), ..node(3) };
    observed.nodes[2] = twin;
    root_is(&observed, Verdict::Failed, "DS-NET-006", Some("lock-2"));
}

/// A queue node has the name of a lock node: they are no peers.
#[test]
fn one_name_in_two_roles() {
    let mut observed = healthy();
    let role = Role::Queue;
    let at = "h:9002".to_owned();
    let twin = NodeObservation { role, address: at.clone(), reached: at, run: (1, 77), ..node(2) };
    let settings = [("STORE".to_owned(), "redis".to_owned())].into();
    let dials = std::collections::BTreeMap::new();
    observed.nodes.insert(0, NodeObservation { settings, dials, raft: Vec::new(), ..twin });
    let report = root_is(&observed, Verdict::Failed, "DS-NET-006", Some("lock-2"));
    assert!(findings(&report).iter().all(|(id, _)| *id != "DS-NET-008"), "{report:#?}");
}

/// A reader may not have nodes connect anywhere. What nobody has seen is unknown.
#[test]
fn connections_that_were_not_checked() {
    let status = |observed: &Observations, id: &str| {
        let report = report(observed);
        let found = report.checks.into_iter().find(|check| check.id == id);
        found.unwrap_or_else(|| panic!("{id}"))
    };
    let mut observed = healthy();
    observed.nodes.pop();
    observed.reach.truncate(2);
    observed.nodes.iter_mut().for_each(|node| node.dials.clear());
    for id in ["DS-NET-002", "DS-NET-009", "DS-NET-012"] {
        assert_eq!(status(&observed, id).status, Status::Unknown, "{id}");
    }
    assert!(status(&observed, "DS-NET-002").summary.contains("h:8003"));
    // Nobody lists another one: there is nothing to check.
    for node in &mut observed.nodes {
        node.settings.insert("PEER_ADDRESSES".to_owned(), String::new());
    }
    assert_eq!(status(&observed, "DS-NET-009").status, Status::Skip);
    assert_eq!(status(&observed, "DS-NET-002").status, Status::Pass);
}

#[test]
fn one_node_under_two_addresses() {
    let mut observed = healthy();
    observed.nodes[0]
        .settings
        .insert("PEER_ADDRESSES".to_owned(), "h:8002,b:8002,h:8003".to_owned());
    observed.nodes[0].dials.insert("b:8002".to_owned(), ok("lock-2"));
    root_is(&observed, Verdict::Degraded, "DS-NET-007", Some("lock-1"));
}

#[test]
fn a_node_of_another_type_among_the_peers() {
    let mut observed = healthy();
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
    observed.nodes[0].dials.insert("h:9001".to_owned(), ok("queue-1"));
    root_is(&observed, Verdict::Failed, "DS-NET-008", Some("lock-1"));
}

#[test]
fn something_else_answers() {
    for class in [DialClass::Http, DialClass::Redis, DialClass::Foreign, DialClass::Tls] {
        let mut observed = healthy();
        without(&mut observed, 3, class);
        root_is(&observed, Verdict::Failed, "DS-NET-011", Some("lock-3"));
    }
}

#[test]
fn a_node_that_stands_still() {
    for class in [DialClass::Silent, DialClass::Reset, DialClass::Timeout] {
        let mut observed = healthy();
        without(&mut observed, 3, class);
        root_is(&observed, Verdict::Failed, "DS-NET-012", Some("lock-3"));
    }
}

/// Somebody is there: to start it would not help.
#[test]
fn all_nodes_stand_still() {
    let mut observed = healthy();
    (observed.nodes, observed.write) = (Vec::new(), None);
    for one in &mut observed.reach {
        one.dial = not(DialClass::Silent);
    }
    observed.reach[2].dial = not(DialClass::Refused);
    let report = root_is(&observed, Verdict::Failed, "DS-NET-012", Some("h:8001"));
    assert!(fix(&report, "DS-NET-012").contains("kill -CONT"), "{report:#?}");
    let also = [("DS-NET-002", Some("h:8003")), ("DS-NET-012", Some("h:8001"))];
    assert_eq!(findings(&report)[..2], also);
}

#[test]
fn who_stands_still_is_not_to_be_started() {
    let mut observed = healthy();
    without(&mut observed, 3, DialClass::Silent);
    assert!(fix(&report(&observed), "DS-RAFT-002").contains("kill -CONT"));
    without(&mut observed, 3, DialClass::Refused);
    assert!(fix(&report(&observed), "DS-RAFT-002").starts_with("start lock-3"));
}

#[test]
fn one_way_only() {
    let mut observed = healthy();
    observed.nodes[0].dials.insert("h:8003".to_owned(), not(DialClass::Timeout));
    root_is(&observed, Verdict::Failed, "DS-NET-009", Some("lock-1"));
}

#[test]
fn localhost_in_a_container() {
    let mut observed = healthy();
    for node in &mut observed.nodes {
        node.container = Some(true);
    }
    observed.nodes[0]
        .settings
        .insert("PEER_ADDRESSES".to_owned(), "localhost:8002,127.0.0.1:8003".to_owned());
    for peer in ["localhost:8002", "127.0.0.1:8003"] {
        observed.nodes[0].dials.insert(peer.to_owned(), not(DialClass::Refused));
    }
    leaderless(&mut observed);
    root_is(&observed, Verdict::Failed, "DS-NET-010", Some("lock-1"));
    // A whole cluster in one container: localhost is right there.
    observed.nodes[0].address = "127.0.0.1:8001".to_owned();
    let report = report(&observed);
    assert!(findings(&report).iter().all(|(id, _)| *id != "DS-NET-010"), "{report:#?}");
}

#[test]
fn lists_that_do_not_agree() {
    let mut observed = healthy();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    root_is(&observed, Verdict::Degraded, "DS-NET-004", Some("lock-3"));
}

#[test]
fn dns_is_blamed_only_for_the_names_of_running_nodes() {
    let with = |look_up: LookUp| {
        let mut observed = healthy();
        observed.nodes[0].look_ups.insert("h:8002".to_owned(), look_up);
        observed
    };
    assert_eq!(findings(&report(&with(LookUp::Took(299)))), []);
    for bad in [LookUp::Took(300), LookUp::Running(500), LookUp::Failed(1, "x".to_owned())] {
        root_is(&with(bad), Verdict::Degraded, "DS-NET-013", Some("lock-1"));
    }
    let mut observed = healthy();
    observed.nodes[0].dials.insert("h:8002".to_owned(), not(DialClass::Dns));
    root_is(&observed, Verdict::Failed, "DS-NET-013", Some("lock-1"));
    // The name of a stopped container is gone with it.
    let mut observed = healthy();
    without(&mut observed, 3, DialClass::Dns);
    root_is(&observed, Verdict::Failed, "DS-NET-002", Some("lock-3"));
}

/// Names of containers do not resolve outside of them: what the nodes see counts.
#[test]
fn what_only_the_outside_does_not_see_is_no_finding() {
    let mut observed = healthy();
    for one in &mut observed.reach {
        one.listed = AddressSource::Told;
        one.dial = not(DialClass::Dns);
    }
    observed.reach.push(DialResult {
        address: "127.0.0.1:9001".to_owned(),
        ..reach(1, AddressSource::Default)
    });
    observed.reach[3].dial = not(DialClass::Refused);
    let report = report(&observed);
    assert_eq!(findings(&report), [], "{report:#?}");
}

/// Many programs listen on 9001. A hung node that nobody heard of yet may as well.
#[test]
fn another_program_at_a_port_that_was_only_guessed_is_no_failure() {
    for class in [DialClass::Http, DialClass::Silent] {
        let mut observed = healthy();
        let address = "127.0.0.1:9001".to_owned();
        let guessed =
            DialResult { address: address.clone(), node: None, ..reach(1, AddressSource::Default) };
        observed.reach.push(DialResult { dial: not(class), ..guessed });
        let report = report(&observed);
        assert_eq!(report.verdict, Verdict::Degraded, "{report:#?}");
        assert_eq!(report.root_cause.unwrap().node, Some(address));
    }
}

#[test]
fn an_endpoint_that_was_asked_for_is_missed() {
    let mut observed = healthy();
    let address = "127.0.0.1:9999".to_owned();
    let dial = not(DialClass::Refused);
    observed.reach.push(DialResult {
        address: address.clone(),
        dial,
        ..reach(1, AddressSource::Endpoint)
    });
    root_is(&observed, Verdict::Failed, "DS-NET-002", Some(&address));
}

/// The container behind an address that nobody answers at, and what the report says of it.
#[track_caller]
fn behind(container: ContainerObservation, evidence: &str, fix: &str) {
    let mut observed = healthy();
    without(&mut observed, 3, DialClass::Refused);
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
            node.dials = [(address.to_owned(), not(DialClass::Refused))].into();
            node.raft.iter_mut().for_each(|raft| raft.voters[2].1 = address.to_owned());
        }
        let report = root_is(&observed, Verdict::Failed, "DS-NET-002", Some("lock-3"));
        let found = report.checks.iter().find(|check| check.id == "DS-NET-002").unwrap();
        assert!(found.evidence.iter().any(|line| line.contains(evidence)), "{found:#?}");
        assert!(report.root_cause.unwrap().fix.contains(fix), "{found:#?}");
    }
}

#[test]
fn a_container_says_why_its_node_is_away() {
    let of = |state: &str| ContainerObservation {
        state: state.to_owned(),
        networks: vec!["docker_dist_sys_net".to_owned()],
        ..ContainerObservation::default()
    };
    let ended = ContainerObservation { exit_code: 78, ..of("exited") };
    let name = "container docker_node_lock_3_1";
    behind(ended, &format!("{name} exited with code 78"), "docker start docker_node_lock_3_1");
    let full = ContainerObservation { exit_code: 137, out_of_memory: true, ..of("exited") };
    behind(full, "ran out of memory", "more memory");
    let again = ContainerObservation { restarts: 7, exit_code: 70, ..of("restarting") };
    behind(again, "restarted 7 times, last after exit code 70", "docker logs");
    let apart = ContainerObservation { networks: vec!["bridge".to_owned()], ..of("running") };
    behind(
        apart,
        "is not on dist_sys_net, but on bridge",
        "docker network connect --alias node_lock_3 docker_dist_sys_net docker_node_lock_3_1",
    );
    behind(of("paused"), "is paused", "docker unpause");
    behind(of("running"), "", "start lock-3");
}

#[test]
fn containers_that_all_ended_explain_why_nobody_answers() {
    let mut observed = healthy();
    observed.nodes.clear();
    observed.write = None;
    observed.reach = vec![DialResult {
        address: "127.0.0.1:8001".to_owned(),
        dial: not(DialClass::Refused),
        ..reach(1, AddressSource::Default)
    }];
    let container = |port: &str| ContainerObservation {
        project: "docker".to_owned(),
        name: format!("at_{port}"),
        state: "exited".to_owned(),
        published: vec![port.to_owned()],
        ..ContainerObservation::default()
    };
    observed.containers = vec![container("8001"), container("9")];
    let report = root_is(&observed, Verdict::Failed, "DS-NET-001", None);
    let found = &report.checks[0];
    assert_eq!(found.evidence.last().unwrap(), "container at_8001 exited with code 0");
    assert!(found.fix.as_ref().unwrap().action.ends_with("docker start at_8001"), "{found:?}");
    observed
        .containers
        .push(ContainerObservation { name: "other".to_owned(), ..container("8001") });
    let report = root_is(&observed, Verdict::Failed, "DS-NET-001", None);
    let wanted = "docker start $(docker ps -aq --filter label=com.docker.compose.project=docker)";
    assert_eq!(report.checks[0].fix, Some(wanted.into()));
}
