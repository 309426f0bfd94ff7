//! Faults with their cause in another place: the report must have the right node and fix.

use dsync_core::problem::CheckId;

use super::*;

/// Asserts the verdict and the root cause, and that its fix contains `fix`.
#[track_caller]
fn assert_root_cause_and_fix(
    observed: &Observations,
    verdict: Verdict,
    id: CheckId,
    node: Option<&str>,
    fix: &str,
) {
    let root = assert_root_cause_is(observed, verdict, id, node).root_cause.unwrap();
    assert!(root.fix.contains(fix), "{root:?}");
}

/// Puts all nodes into the forming state, each with the fingerprint of its own member list.
fn set_forming(observed: &mut Observations) {
    remove_leader(observed);
    for node in &mut observed.nodes {
        let mut members = node.peers();
        members.push(node.address.clone());
        let members: Vec<String> =
            members.iter().map(|one| dsync_core::config::normalize_member_address(one)).collect();
        for raft in &mut node.raft {
            raft.state = "forming".to_owned();
            raft.voters.clear();
            raft.fingerprint = dsync_core::raft::formation::fingerprint(&members);
        }
    }
}

#[test]
fn peer_missing_from_one_list_is_the_root_cause() {
    let mut observed = healthy_cluster();
    observed.nodes[2].settings.insert("PEER_ADDRESSES".to_owned(), "h:8001".to_owned());
    observed.nodes[2].dials.remove("h:8002");
    set_forming(&mut observed);
    let fix = "add h:8002 to PEER_ADDRESSES of lock-3";
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::PeerListsAgree,
        Some("lock-3"),
        fix,
    );
}

/// A node with an empty list formed a cluster of one, and the others wait for it.
#[test]
fn node_that_formed_a_cluster_alone_is_the_root_cause() {
    let mut observed = healthy_cluster();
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
    assert_root_cause_and_fix(&observed, Verdict::Failed, CheckId::Membership, Some("lock-3"), fix);
    // The node's list was completed later, but its cluster still has only one member.
    observed.nodes[2] = NodeObservation { raft: observed.nodes[2].raft.clone(), ..node(3) };
    let fix = "dsctl cluster add h:8001 h:8002";
    assert_root_cause_and_fix(&observed, Verdict::Failed, CheckId::Membership, Some("lock-3"), fix);
}

/// Three nodes with empty PEER_ADDRESSES: each leads a cluster of its own, in the same term.
#[test]
fn separate_clusters_are_not_one_with_three_leaders() {
    let mut observed = healthy_cluster();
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
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::PeerRoleAndCluster,
        Some("lock-2"),
        fix,
    );
    let report = diagnose_and_validate(&observed);
    let ids: Vec<CheckId> = findings(&report).iter().map(|(id, _)| *id).collect();
    assert_eq!(ids, [CheckId::PeerRoleAndCluster, CheckId::VoterCount], "{report:#?}");

    // Nodes with all roles refuse PEER_ADDRESSES.
    observed.nodes.iter_mut().for_each(|node| set(node, "NODE_TYPE", "all"));
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::PeerRoleAndCluster,
        Some("lock-2"),
        "list all nodes in JOIN of each, start them, run `dsctl cluster init`",
    );
}

/// A member comes back with the data of another cluster, whose log is longer.
#[test]
fn member_with_another_clusters_data_is_the_root_cause() {
    let mut observed = healthy_cluster();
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
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::PeerRoleAndCluster,
        Some("lock-3"),
        fix,
    );
    let report = diagnose_and_validate(&observed);
    let found = findings(&report);
    assert_eq!(
        found,
        [(CheckId::PeerRoleAndCluster, Some("lock-3")), (CheckId::Majority, Some("lock-3"))]
    );
    // Without peers, an empty DATA_DIR would only make the node form yet another cluster.
    set(&mut observed.nodes[2], "PEER_ADDRESSES", "");
    let fix = "set PEER_ADDRESSES=h:8001,h:8002 for lock-3";
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::PeerRoleAndCluster,
        Some("lock-3"),
        fix,
    );
}

/// The host name or NODE_ID was changed, and the cluster still expects the old name.
#[test]
fn renamed_member_is_told_to_restore_its_node_id() {
    let mut observed = healthy_cluster();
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
        observed.nodes[at].dials.insert(address(2), successful_dial("lock-two"));
    }
    let fix = "NODE_ID=lock-2 for lock-two";
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::Membership,
        Some("lock-two"),
        fix,
    );
}

/// The peer lists are correct, but one node advertises an address that differs from its entry.
#[test]
fn mismatched_advertised_address_is_the_root_cause() {
    let mut observed = healthy_cluster();
    observed.nodes[0].address = "4f2a:8001".to_owned();
    set_forming(&mut observed);
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::AdvertisedAddress,
        Some("lock-1"),
        "NODE_ADVERTISE=h:8001 for lock-1",
    );
}

#[test]
fn dropped_packets_and_missing_routes_get_network_fixes() {
    for (class, id, fix) in [
        (DialClass::Timeout, CheckId::NodesAnswer, "firewall"),
        (DialClass::Unreachable, CheckId::NodesReachEachOther, "ip route get"),
    ] {
        let mut observed = healthy_cluster();
        take_node_down(&mut observed, 3, class);
        assert_root_cause_and_fix(&observed, Verdict::Failed, id, Some("lock-3"), fix);
        assert_eq!(fix_of(&observed, CheckId::Majority), fix_of(&observed, id));
        let root = diagnose_and_validate(&observed).root_cause.unwrap();
        assert!(!root.fix.contains("kill -CONT") && !root.fix.starts_with("start"), "{root:?}");
    }
    // If every address is unreachable, the network of this machine is at fault.
    let mut observed = healthy_cluster();
    (observed.nodes, observed.write) = (Vec::new(), None);
    observed.reach.iter_mut().for_each(|one| one.dial = failed_dial(DialClass::Unreachable));
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::AnyNodeAnswers,
        None,
        "network of this machine",
    );
}

fn fix_of(observed: &Observations, id: CheckId) -> String {
    fix_of_first_finding(&diagnose_and_validate(observed), id)
}

/// One machine's firewall blocks all incoming connections. The other nodes must not be blamed.
#[test]
fn node_that_no_peer_can_reach_is_blamed_for_its_firewall() {
    let mut observed = healthy_cluster();
    for at in [0, 1] {
        observed.nodes[at].dials.insert(address(3), failed_dial(DialClass::Timeout));
    }
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::NodesReachEachOther,
        Some("lock-3"),
        "firewall of lock-3",
    );
}

/// The node completes every handshake, but answers no request.
#[test]
fn node_that_is_silent_after_the_handshake_is_reported_as_hung() {
    let mut observed = healthy_cluster();
    observed.nodes.pop();
    let why = "no answer within 1000 ms".to_owned();
    for (listed, through) in [(AddressSource::Endpoint, None), (AddressSource::Told, Some(name(1)))]
    {
        let silence = Some(Unanswered { through, why: why.clone() });
        observed.reach[2] = DialResult { silence, ..dial_result(3, listed) };
        assert_root_cause_and_fix(
            &observed,
            Verdict::Failed,
            CheckId::NodesAnswer,
            Some("lock-3"),
            "kill -CONT",
        );
        assert!(fix_of(&observed, CheckId::Majority).contains("kill -CONT"));
    }
    // A node is not reported as hung if the forwarding node could not connect to it.
    observed.nodes[0].dials.insert(address(3), failed_dial(DialClass::Timeout));
    assert!(
        findings(&diagnose_and_validate(&observed))
            .iter()
            .all(|(id, _)| *id != CheckId::NodesAnswer)
    );
    // The hung node is the only endpoint.
    let mut observed = healthy_cluster();
    (observed.nodes, observed.write) = (Vec::new(), None);
    let silence = Some(Unanswered { through: None, why });
    observed.reach = vec![DialResult { silence, ..dial_result(1, AddressSource::Endpoint) }];
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::NodesAnswer,
        Some("lock-1"),
        "kill -CONT",
    );
    assert_eq!(findings(&diagnose_and_validate(&observed)).len(), 1);
}

#[test]
fn clock_skew_that_invalidates_certificates_is_the_root_cause() {
    let mut observed = healthy_cluster();
    observed.nodes[2].clock_ahead_ms = Some(-864_000_000);
    for at in [0, 1] {
        observed.nodes[at].dials.insert(address(3), failed_dial(DialClass::Clock));
        observed.nodes[2].dials.insert(address(at + 1), failed_dial(DialClass::Clock));
    }
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::CertificateValidity,
        Some("lock-3"),
        "clock",
    );
}

/// Nodes reject each other. The one with the different secret is blamed, regardless of its
/// position.
#[test]
fn node_with_a_different_secret_is_the_root_cause() {
    for odd in 0..3 {
        let mut observed = healthy_cluster();
        for other in (0..3).filter(|other| *other != odd) {
            observed.nodes[other].dials.insert(address(odd + 1), failed_dial(DialClass::Secret));
            observed.nodes[odd].dials.insert(address(other + 1), failed_dial(DialClass::Secret));
        }
        let secret = "CLUSTER_SECRET_FILE";
        assert_root_cause_and_fix(
            &observed,
            Verdict::Failed,
            CheckId::SameSecret,
            Some(&name(odd + 1)),
            secret,
        );
        // The node also rejects dsctl, and no other node knows its name.
        observed.nodes.remove(odd);
        observed.nodes.iter_mut().flat_map(|node| &mut node.raft).for_each(|raft| {
            raft.voters.retain(|(node, _)| *node != name(odd + 1));
        });
        assert_root_cause_and_fix(
            &observed,
            Verdict::Failed,
            CheckId::SameSecret,
            Some(&address(odd + 1)),
            secret,
        );
    }
}

#[test]
fn outlier_secret_is_blamed_even_if_dsctl_shares_it() {
    let mut observed = healthy_cluster();
    observed.nodes.truncate(1);
    for other in [2, 3] {
        observed.nodes[0].dials.insert(address(other), failed_dial(DialClass::Secret));
    }
    for one in observed.reach.iter_mut().filter(|one| one.address != address(1)) {
        one.dial = failed_dial(DialClass::Secret);
    }
    let root =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::SameSecret, Some(&name(1)))
            .root_cause
            .unwrap();
    assert!(!root.fix.contains(&name(2)) && !root.fix.contains("recovery"), "{root:?}");
}

/// dsctl has the context of a cluster with TLS, as it does after `dsctl init`.
#[test]
fn tls_context_for_a_plaintext_cluster_is_blamed_on_dsctl() {
    let mut observed = healthy_cluster();
    (observed.nodes, observed.write) = (Vec::new(), None);
    observed.reach.iter_mut().for_each(|one| one.dial = failed_dial(DialClass::Plain));
    assert_root_cause_and_fix(&observed, Verdict::Failed, CheckId::SameTls, None, "--context -");
}

/// No election has a winner, and slow disks are the only finding about individual nodes.
#[test]
fn slow_disks_on_all_nodes_explain_a_missing_leader() {
    let mut observed = healthy_cluster();
    remove_leader(&mut observed);
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.fsync_p99_us = 900_000;
    }
    let fix = "to its own disk";
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::DiskSpeed, Some("lock-1"));
    let root = report.root_cause.unwrap();
    assert!(
        root.fix.contains(fix) && root.summary.ends_with("likewise lock-2, lock-3"),
        "{root:?}"
    );
    // One node is too slow to report its Raft status.
    observed.nodes[1].raft.clear();
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::DiskSpeed, Some("lock-1"));
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.fsync_p99_us = 1_000;
    }
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::DiskHangs,
        Some("lock-2"),
        "disk and CPU",
    );
}

/// Nodes with generated names are in no list, but are still checked.
#[test]
fn unlisted_node_is_reported_if_hung_but_not_if_stopped() {
    let mut observed = healthy_cluster();
    let at = "h:9004".to_owned();
    observed.nodes[0].dials.insert(at.clone(), failed_dial(DialClass::Silent));
    let told = DialResult {
        address: at.clone(),
        node: Some("box-1f".to_owned()),
        ..dial_result(1, AddressSource::Told)
    };
    observed.reach.push(DialResult { dial: failed_dial(DialClass::Silent), ..told });
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::NodesAnswer,
        Some("box-1f"),
        "kill -CONT",
    );
    // A refused connection means that the node was scaled down.
    observed.nodes[0].dials.insert(at, failed_dial(DialClass::Refused));
    assert_eq!(findings(&diagnose_and_validate(&observed)), []);
}

/// Forming the cluster again would lose every lock that it has granted.
#[test]
fn extra_node_is_blamed_instead_of_the_formed_cluster() {
    let mut observed = healthy_cluster();
    let mut fourth = NodeObservation { cluster: None, ..node(4) };
    for raft in &mut fourth.raft {
        (raft.state, raft.committed) = ("forming".to_owned(), 0);
        raft.voters.clear();
    }
    observed.nodes.push(fourth);
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::Membership,
        Some("lock-4"),
        "stop lock-4",
    );
    assert_eq!(
        findings(&diagnose_and_validate(&observed)).len(),
        1,
        "{:#?}",
        diagnose_and_validate(&observed)
    );
}

#[test]
fn an_own_certificate_that_has_expired_is_not_blamed_on_a_clock() {
    const DAY: u64 = 86_400;
    let at = |day| Problem::certificate_expiry("n.pem", "DATE", 0, 90 * DAY, day * DAY);
    assert_eq!(at(70), None);
    let mut observed = healthy_cluster();
    observed.nodes.iter_mut().for_each(|node| set(node, "TLS_CERT", "n.pem"));
    observed.nodes[2].problems = at(80).into_iter().collect();
    assert_root_cause_and_fix(
        &observed,
        Verdict::Degraded,
        CheckId::CertificateValidity,
        Some("lock-3"),
        "renew n.pem",
    );
    observed.nodes[2].problems = at(91).into_iter().collect();
    for other in [0, 1] {
        observed.nodes[other].dials.insert(address(3), failed_dial(DialClass::Clock));
    }
    assert_root_cause_and_fix(
        &observed,
        Verdict::Failed,
        CheckId::CertificateValidity,
        Some("lock-3"),
        "renew n.pem",
    );
}

#[test]
fn fixes_use_systemd_or_kubernetes_commands() {
    use dsync_core::problem::Supervisor::{Kubernetes, Systemd};
    for (is_pod, fix) in [(false, "systemctl restart dsd@lock"), (true, "kubectl logs lock-3")] {
        let mut observed = healthy_cluster();
        take_node_down(&mut observed, 3, DialClass::Refused);
        for node in &mut observed.nodes {
            let pod = node.node.clone();
            let unit = "dsd@lock".to_owned();
            node.supervisor = Some(if is_pod { Kubernetes { pod } } else { Systemd { unit } });
        }
        assert_root_cause_and_fix(
            &observed,
            Verdict::Failed,
            CheckId::NodesRun,
            Some("lock-3"),
            fix,
        );
    }
}
