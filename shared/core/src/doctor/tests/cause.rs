//! Faults with their cause in another place: the report must have the right node and fix.

use super::*;

/// The fix of the root cause.
#[track_caller]
fn fixed(observed: &Observations, verdict: Verdict, id: &str, node: Option<&str>, fix: &str) {
    let root = root_is(observed, verdict, id, node).root_cause.unwrap();
    assert!(root.fix.contains(fix), "{root:?}");
}

/// No cluster has formed: each node has a list of its own.
fn forming(observed: &mut Observations) {
    leaderless(observed);
    for node in &mut observed.nodes {
        let mut members = node.peers();
        members.push(node.address.clone());
        let members: Vec<String> = members.iter().map(|one| crate::config::spelt(one)).collect();
        for raft in &mut node.raft {
            raft.state = "forming".to_owned();
            raft.voters.clear();
            raft.fingerprint = crate::raft::formation::fingerprint(&members);
        }
    }
}

#[test]
fn a_peer_missing_in_one_file() {
    let mut observed = healthy();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    forming(&mut observed);
    let fix = "add h:8002 to PEER_ADDRESSES of lock-3";
    fixed(&observed, Verdict::Failed, "DS-NET-004", Some("lock-3"), fix);
}

/// One whose list was empty is a cluster of one node, and the others wait for it.
#[test]
fn a_node_that_formed_a_cluster_alone() {
    let mut observed = healthy();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), String::new());
    observed.nodes[2].dials.clear();
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        for raft in &mut node.raft {
            let alone = at == 2;
            raft.id = u64::try_from(at).unwrap() + 1;
            raft.voters = if alone { vec![(name(3), address(3))] } else { Vec::new() };
            raft.voter_ids = if alone { vec![3] } else { Vec::new() };
            raft.state = if alone { "leader" } else { "forming" }.to_owned();
            raft.committed = u64::from(alone);
            raft.quorum_ack_age_ms = alone.then_some(5);
        }
    }
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        node.cluster = (at == 2).then_some(ClusterId(3));
    }
    let fix = "add h:8001,h:8002 to PEER_ADDRESSES of lock-3";
    fixed(&observed, Verdict::Failed, "DS-RAFT-014", Some("lock-3"), fix);
    // Its list was completed since, and the cluster still has one member.
    observed.nodes[2] = NodeObservation { raft: observed.nodes[2].raft.clone(), ..node(3) };
    let fix = "dsctl cluster add h:8001 h:8002";
    fixed(&observed, Verdict::Failed, "DS-RAFT-014", Some("lock-3"), fix);
}

/// Three nodes with empty PEER_ADDRESSES: each leads a cluster of its own, in the same term.
#[test]
fn separate_clusters_are_not_one_with_three_leaders() {
    let mut observed = healthy();
    for (node, id) in observed.nodes.iter_mut().zip(1..) {
        node.cluster = Some(ClusterId(id));
        node.settings.insert("PEER_ADDRESSES".to_owned(), String::new());
        node.dials.clear();
        for raft in &mut node.raft {
            *raft = RaftObservation { id, voter_ids: vec![id], ..super::raft(true) };
            raft.voters = vec![(node.node.clone(), node.address.clone())];
        }
    }
    let fix = "name the other nodes in PEER_ADDRESSES";
    fixed(&observed, Verdict::Failed, "DS-NET-008", Some("lock-2"), fix);
    let report = report(&observed);
    let ids: Vec<&str> = findings(&report).iter().map(|(id, _)| *id).collect();
    assert_eq!(ids, ["DS-NET-008", "DS-RAFT-003"], "{report:#?}");
}

/// A member comes back with the data of another cluster, whose log is longer.
#[test]
fn a_member_with_the_data_of_another_cluster() {
    let mut observed = healthy();
    for (node, id) in observed.nodes.iter_mut().zip(1..) {
        for raft in &mut node.raft {
            (raft.id, raft.voter_ids) = (id, vec![1, 2, 3]);
        }
    }
    observed.nodes[2].cluster = Some(ClusterId(2));
    for raft in &mut observed.nodes[2].raft {
        (raft.id, raft.voter_ids) = (9, vec![7, 8, 9]);
        (raft.committed, raft.applied) = (5_000, 5_000);
        (raft.state, raft.term) = ("candidate".to_owned(), 80);
    }
    let fix = "start lock-3 with the right DATA_DIR";
    fixed(&observed, Verdict::Failed, "DS-NET-008", Some("lock-3"), fix);
    let report = report(&observed);
    let found = findings(&report);
    assert_eq!(found, [("DS-NET-008", Some("lock-3")), ("DS-RAFT-002", Some("lock-3"))]);
    // With an empty folder it would only form another one.
    set(&mut observed.nodes[2], "PEER_ADDRESSES", "");
    let fix = "set PEER_ADDRESSES=h:8001,h:8002 for lock-3";
    fixed(&observed, Verdict::Failed, "DS-NET-008", Some("lock-3"), fix);
}

/// The name of a machine was changed, or NODE_ID: the cluster waits for the old one.
#[test]
fn a_member_under_another_name() {
    let mut observed = healthy();
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        for raft in &mut node.raft {
            (raft.id, raft.voter_ids) = (u64::try_from(at).unwrap() + 1, vec![1, 2, 3]);
        }
    }
    let renamed = &mut observed.nodes[1];
    renamed.node = "lock-two".to_owned();
    for raft in &mut renamed.raft {
        (raft.id, raft.state, raft.committed) = (77, "forming".to_owned(), 0);
        raft.voters.clear();
        raft.voter_ids.clear();
    }
    for at in [0, 2] {
        observed.nodes[at].dials.insert(address(2), ok("lock-two"));
    }
    let fix = "NODE_ID=lock-2 for lock-two";
    fixed(&observed, Verdict::Failed, "DS-RAFT-014", Some("lock-two"), fix);
}

/// PEER_ADDRESSES are right, and a node tells another address than they have for it.
#[test]
fn a_node_that_calls_itself_otherwise() {
    let mut observed = healthy();
    observed.nodes[0].address = "4f2a:8001".to_owned();
    forming(&mut observed);
    fixed(
        &observed,
        Verdict::Failed,
        "DS-NET-018",
        Some("lock-1"),
        "NODE_ADVERTISE=h:8001 for lock-1",
    );
}

#[test]
fn packets_that_vanish_and_networks_without_a_way() {
    for (class, id, fix) in [
        (DialClass::Timeout, "DS-NET-012", "firewall"),
        (DialClass::Unreachable, "DS-NET-009", "ip route get"),
    ] {
        let mut observed = healthy();
        without(&mut observed, 3, class);
        fixed(&observed, Verdict::Failed, id, Some("lock-3"), fix);
        assert_eq!(fix_of(&observed, "DS-RAFT-002"), fix_of(&observed, id));
        let root = report(&observed).root_cause.unwrap();
        assert!(!root.fix.contains("kill -CONT") && !root.fix.starts_with("start"), "{root:?}");
    }
    // All that were dialed: it is this machine.
    let mut observed = healthy();
    (observed.nodes, observed.write) = (Vec::new(), None);
    observed.reach.iter_mut().for_each(|one| one.dial = not(DialClass::Unreachable));
    fixed(&observed, Verdict::Failed, "DS-NET-001", None, "network of this machine");
}

fn fix_of(observed: &Observations, id: &str) -> String {
    fix(&report(observed), id)
}

/// After a reboot the firewall of one machine lets nobody in: it is not the others.
#[test]
fn a_firewall_that_lets_nobody_in() {
    let mut observed = healthy();
    for at in [0, 1] {
        observed.nodes[at].dials.insert(address(3), not(DialClass::Timeout));
    }
    fixed(&observed, Verdict::Failed, "DS-NET-009", Some("lock-3"), "firewall of lock-3");
}

/// It greets, so every connection works, and then it answers nothing.
#[test]
fn a_node_that_only_greets() {
    let mut observed = healthy();
    observed.nodes.pop();
    let why = "no answer within 1000 ms".to_owned();
    for (listed, through) in [(AddressSource::Endpoint, None), (AddressSource::Told, Some(name(1)))]
    {
        let silence = Some(Unanswered { through, why: why.clone() });
        observed.reach[2] = DialResult { silence, ..reach(3, listed) };
        fixed(&observed, Verdict::Failed, "DS-NET-012", Some("lock-3"), "kill -CONT");
        assert!(fix_of(&observed, "DS-RAFT-002").contains("kill -CONT"));
    }
    // Who could not be reached through another node does not hang.
    observed.nodes[0].dials.insert(address(3), not(DialClass::Timeout));
    assert!(findings(&report(&observed)).iter().all(|(id, _)| *id != "DS-NET-012"));
    // It is the only one that was asked.
    let mut observed = healthy();
    (observed.nodes, observed.write) = (Vec::new(), None);
    let silence = Some(Unanswered { through: None, why });
    observed.reach = vec![DialResult { silence, ..reach(1, AddressSource::Endpoint) }];
    fixed(&observed, Verdict::Failed, "DS-NET-012", Some("lock-1"), "kill -CONT");
    assert_eq!(findings(&report(&observed)).len(), 1);
}

#[test]
fn one_clock_that_is_days_behind_in_a_closed_cluster() {
    let mut observed = healthy();
    observed.nodes[2].clock_ahead_ms = Some(-864_000_000);
    for at in [0, 1] {
        observed.nodes[at].dials.insert(address(3), not(DialClass::Clock));
        observed.nodes[2].dials.insert(address(at + 1), not(DialClass::Clock));
    }
    fixed(&observed, Verdict::Failed, "DS-SEC-004", Some("lock-3"), "clock");
}

/// Two nodes do not let each other in: the one with another secret is told, whoever is asked first.
#[test]
fn one_node_with_another_secret() {
    for odd in 0..3 {
        let mut observed = healthy();
        for other in (0..3).filter(|other| *other != odd) {
            observed.nodes[other].dials.insert(address(odd + 1), not(DialClass::Secret));
            observed.nodes[odd].dials.insert(address(other + 1), not(DialClass::Secret));
        }
        let secret = "CLUSTER_SECRET_FILE";
        fixed(&observed, Verdict::Failed, "DS-SEC-001", Some(&name(odd + 1)), secret);
        // It does not let dsctl in either, and nobody has ever heard its name.
        observed.nodes.remove(odd);
        observed.nodes.iter_mut().flat_map(|node| &mut node.raft).for_each(|raft| {
            raft.voters.retain(|(node, _)| *node != name(odd + 1));
        });
        fixed(&observed, Verdict::Failed, "DS-SEC-001", Some(&address(odd + 1)), secret);
    }
}

#[test]
fn dsctl_has_the_secret_of_the_odd_node() {
    let mut observed = healthy();
    observed.nodes.truncate(1);
    for other in [2, 3] {
        observed.nodes[0].dials.insert(address(other), not(DialClass::Secret));
    }
    for one in observed.reach.iter_mut().filter(|one| one.address != address(1)) {
        one.dial = not(DialClass::Secret);
    }
    let root =
        root_is(&observed, Verdict::Failed, "DS-SEC-001", Some(&name(1))).root_cause.unwrap();
    assert!(!root.fix.contains(&name(2)) && !root.fix.contains("recovery"), "{root:?}");
}

/// dsctl has the context of a closed cluster, as after `dsctl init`.
#[test]
fn an_open_cluster_is_not_wrong_for_being_open() {
    let mut observed = healthy();
    (observed.nodes, observed.write) = (Vec::new(), None);
    observed.reach.iter_mut().for_each(|one| one.dial = not(DialClass::Plain));
    fixed(&observed, Verdict::Failed, "DS-SEC-003", None, "--context -");
}

/// Nobody wins an election, and no node has a finding of its own but its disk.
#[test]
fn slow_disks_everywhere() {
    let mut observed = healthy();
    leaderless(&mut observed);
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.fsync_p99_us = 900_000;
    }
    let fix = "to its own disk";
    let report = root_is(&observed, Verdict::Failed, "DS-RAFT-008", Some("lock-1"));
    let root = report.root_cause.unwrap();
    assert!(
        root.fix.contains(fix) && root.summary.ends_with("likewise lock-2, lock-3"),
        "{root:?}"
    );
    // One is so slow that it says nothing of its Raft.
    observed.nodes[1].raft.clear();
    root_is(&observed, Verdict::Failed, "DS-RAFT-008", Some("lock-1"));
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.fsync_p99_us = 1_000;
    }
    fixed(&observed, Verdict::Failed, "DS-RAFT-011", Some("lock-2"), "disk and CPU");
}

/// Nodes that name themselves are in no list, and take part all the same.
#[test]
fn a_node_that_no_list_names_stands_still() {
    let mut observed = healthy();
    let at = "h:9004".to_owned();
    observed.nodes[0].dials.insert(at.clone(), not(DialClass::Silent));
    let told = DialResult {
        address: at.clone(),
        node: Some("box-1f".to_owned()),
        ..reach(1, AddressSource::Told)
    };
    observed.reach.push(DialResult { dial: not(DialClass::Silent), ..told });
    fixed(&observed, Verdict::Failed, "DS-NET-012", Some("box-1f"), "kill -CONT");
    // Scaled down.
    observed.nodes[0].dials.insert(at, not(DialClass::Refused));
    assert_eq!(findings(&report(&observed)), []);
}

/// To form the cluster anew would end every lock that it has granted.
#[test]
fn a_fourth_node_is_no_reason_to_wipe_three() {
    let mut observed = healthy();
    let mut fourth = NodeObservation { cluster: None, ..node(4) };
    for raft in &mut fourth.raft {
        (raft.state, raft.committed) = ("forming".to_owned(), 0);
        raft.voters.clear();
    }
    observed.nodes.push(fourth);
    fixed(&observed, Verdict::Failed, "DS-RAFT-014", Some("lock-4"), "stop lock-4");
    assert_eq!(findings(&report(&observed)).len(), 1, "{:#?}", report(&observed));
}

#[test]
fn an_own_certificate_that_has_expired_is_not_blamed_on_a_clock() {
    const DAY: u64 = 86_400;
    let at = |day| Problem::certificate_expiry("n.pem", "DATE", 0, 90 * DAY, day * DAY);
    assert_eq!(at(70), None);
    let mut observed = healthy();
    observed.nodes.iter_mut().for_each(|node| set(node, "TLS_CERT", "n.pem"));
    observed.nodes[2].problems = at(80).into_iter().collect();
    fixed(&observed, Verdict::Degraded, "DS-SEC-004", Some("lock-3"), "renew n.pem");
    observed.nodes[2].problems = at(91).into_iter().collect();
    for other in [0, 1] {
        observed.nodes[other].dials.insert(address(3), not(DialClass::Clock));
    }
    fixed(&observed, Verdict::Failed, "DS-SEC-004", Some("lock-3"), "renew n.pem");
}

#[test]
fn a_fix_has_the_words_of_systemd_or_of_kubernetes() {
    use crate::doctor::Supervisor::{Kubernetes, Systemd};
    for (is_pod, fix) in [(false, "systemctl restart dsd@lock"), (true, "kubectl logs lock-3")] {
        let mut observed = healthy();
        without(&mut observed, 3, DialClass::Refused);
        for node in &mut observed.nodes {
            let pod = node.node.clone();
            let unit = "dsd@lock".to_owned();
            node.supervisor = Some(if is_pod { Kubernetes { pod } } else { Systemd { unit } });
        }
        fixed(&observed, Verdict::Failed, "DS-NET-002", Some("lock-3"), fix);
    }
}
