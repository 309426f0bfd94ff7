use dsync_core::problem::CheckId;

use super::*;

#[test]
fn stopped_peers_explain_why_no_cluster_has_formed() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 2, DialClass::Refused);
    take_node_down(&mut observed, 3, DialClass::Refused);
    remove_leader(&mut observed);
    for raft in &mut observed.nodes[0].raft {
        raft.state = "forming".to_owned();
        raft.voters.clear();
    }
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodesRun, Some("h:8002"));
    assert!(findings(&report).iter().any(|(id, _)| *id == CheckId::ClusterFormed), "{report:#?}");
}

#[test]
fn a_cluster_that_lacks_only_the_group_of_the_cache_is_told_to_run_init() {
    let mut observed = healthy_cluster();
    let mut caches = healthy_cluster();
    remove_leader(&mut caches);
    for node in &mut caches.nodes {
        (node.role, node.cluster) = (Role::Cache, None);
        for raft in &mut node.raft {
            raft.state = "forming".to_owned();
            raft.voters.clear();
        }
    }
    let queues = healthy_cluster().nodes.into_iter();
    observed.nodes.extend(queues.map(|node| NodeObservation { role: Role::Queue, ..node }));
    observed.nodes.extend(caches.nodes);
    for node in &mut observed.nodes {
        set(node, "NODE_TYPE", "all");
        set(node, "JOIN", "h:8001,h:8002,h:8003");
    }
    let root = diagnose(&observed, Scope::Cluster).root_cause.unwrap();
    assert_eq!(root.id, CheckId::ClusterFormed, "{root:?}");
    assert!(root.fix.contains("dsctl cluster init: it founds the cache's group"), "{root:?}");
}

#[test]
fn differing_member_lists_are_reported_as_an_unformed_cluster() {
    let mut observed = healthy_cluster();
    remove_leader(&mut observed);
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        for raft in &mut node.raft {
            raft.state = "forming".to_owned();
            raft.voters.clear();
            raft.fingerprint = u64::try_from(at).unwrap();
        }
    }
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::ClusterFormed, Some("lock-1"));
}

/// All nodes answer, and another check reports why they cannot form a cluster.
#[test]
fn duplicate_node_id_explains_an_unformed_cluster() {
    let mut observed = healthy_cluster();
    observed.nodes[2] = NodeObservation { node: name(2), ..node(3) };
    remove_leader(&mut observed);
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.state = "forming".to_owned();
        raft.voters.clear();
        raft.problems = vec!["two nodes are lock-2".to_owned()];
    }
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::UniqueNodeId, Some("lock-2"));
    let found = report.checks.iter().find(|check| check.id == CheckId::ClusterFormed).unwrap();
    assert_eq!(
        found.fix.as_ref().map(Fix::to_string),
        Some(fix_of_first_finding(&report, CheckId::UniqueNodeId))
    );
}

#[test]
fn repeated_elections_without_a_winner_are_a_failure() {
    let mut observed = healthy_cluster();
    remove_leader(&mut observed);
    for node in &mut observed.nodes {
        node.raft[1].term += 4;
        node.raft[1].elections_last_minute = 30;
    }
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::Elections, Some("lock-3"));
}

/// dsctl reaches all of them, and a node is cut off from the others.
#[test]
fn partition_between_nodes_is_blamed_on_the_network() {
    let mut observed = healthy_cluster();
    remove_leader(&mut observed);
    for number in [2, 3] {
        observed.nodes[0].dials.insert(address(number), failed_dial(DialClass::Timeout));
        observed.nodes[number - 1].dials.insert(address(1), failed_dial(DialClass::Timeout));
    }
    observed.nodes[1].dials.insert(address(3), failed_dial(DialClass::Timeout));
    let report = diagnose_and_validate(&observed);
    let root = report.root_cause.clone().unwrap();
    assert_eq!(root.id, CheckId::NodesReachEachOther, "{report:#?}");
    assert!(findings(&report).iter().any(|(id, _)| *id == CheckId::Partition), "{report:#?}");
}

#[test]
fn two_leaders_warn_in_different_terms_and_fail_in_the_same_term() {
    let mut observed = healthy_cluster();
    for raft in &mut observed.nodes[1].raft {
        *raft = super::raft(true);
        raft.term = 4;
    }
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::SingleLeader, Some("lock-1"));
    for raft in &mut observed.nodes[1].raft {
        raft.term = 3;
    }
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::SingleLeader, Some("lock-1"));
}

#[test]
fn slow_disk_is_a_warning_and_full_disk_is_a_failure() {
    let mut observed = healthy_cluster();
    for raft in &mut observed.nodes[2].raft {
        raft.fsync_p99_us = 240_000;
    }
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::DiskSpeed, Some("lock-3"));
    observed.nodes[2].disk_free = Some(10);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::DiskSpace, Some("lock-3"));
}

/// The slow disk is only a warning, but it is still the root cause of the failed write.
#[test]
fn a_slow_disk_explains_a_write_that_does_not_end() {
    let mut observed = healthy_cluster();
    let failures = vec!["lock-1: no answer within 3000 ms".to_owned()];
    observed.write =
        Some(WriteObservation { failures, timeout_ms: 5_000, ..WriteObservation::default() });
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::WriteCommits, None);
    observed.nodes[0].raft[1].fsync_p99_us = 1_200_000;
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::DiskSpeed, Some("lock-1"));
}

#[test]
fn skipped_test_write_is_not_a_failure() {
    let mut observed = healthy_cluster();
    observed.write = Some(WriteObservation { timeout_ms: 5_000, ..WriteObservation::default() });
    assert_eq!(diagnose_and_validate(&observed).verdict, Verdict::Degraded);
    // A read-only caller cannot run the test write, which is not a problem of the cluster.
    observed.write = Some(WriteObservation { denied: true, ..WriteObservation::default() });
    assert!(diagnose_and_validate(&observed).is_healthy());
    remove_leader(&mut observed);
    let report = diagnose_and_validate(&observed);
    let found = report.checks.iter().find(|check| check.id == CheckId::WriteCommits).unwrap();
    assert_eq!(found.summary, "no write was tried: there is no leader");
}

#[test]
fn member_on_an_outdated_copy_of_its_data_is_reported() {
    let mut observed = healthy_cluster();
    for (node, own) in observed.nodes.iter_mut().zip(1..) {
        for raft in &mut node.raft {
            (raft.id, raft.voter_ids) = (own, vec![1, 2, 3]);
        }
    }
    assert!(diagnose_and_validate(&observed).is_healthy());
    for raft in &mut observed.nodes[2].raft {
        (raft.id, raft.voter_ids, raft.committed) = (9, vec![1, 2, 9], 1);
    }
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::OutdatedMember, Some("lock-3"));
}

#[test]
fn single_voter_is_a_warning() {
    let mut observed = healthy_cluster();
    observed.nodes.truncate(1);
    observed.reach.truncate(1);
    observed.nodes[0].settings.insert("PEER_ADDRESSES".to_owned(), String::new());
    observed.nodes[0].dials.clear();
    for raft in &mut observed.nodes[0].raft {
        raft.voters.truncate(1);
    }
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::VoterCount, Some("lock-1"));
}

#[test]
fn committed_entries_that_are_not_applied_are_a_failure() {
    let mut observed = healthy_cluster();
    observed.nodes[1].raft[0].committed = 150;
    observed.nodes[1].raft[1].committed = 180;
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::EntriesApplied, Some("lock-2"));
}

#[test]
fn slow_writes_are_blamed_on_their_stage() {
    let slow = |change: fn(&mut ProbeObservation)| {
        let mut observed = healthy_cluster();
        let mut probe = ProbeObservation { trip_us: 800_000, ..probe() };
        change(&mut probe);
        observed.write = Some(WriteObservation {
            probes: vec![probe],
            timeout_ms: 5_000,
            ..WriteObservation::default()
        });
        observed
    };
    let disk = slow(|probe| {
        probe.flushed_us = 700_000;
        probe.committed_us = 710_000;
        probe.applied_us = 711_000;
    });
    assert_root_cause_is(&disk, Verdict::Degraded, CheckId::LeaderDisk, Some("lock-1"));
    let quorum = slow(|probe| {
        probe.acked_us = vec![(name(2), 750_000)];
        probe.committed_us = 750_000;
        probe.applied_us = 751_000;
    });
    assert_root_cause_is(&quorum, Verdict::Degraded, CheckId::FollowerAcks, Some("lock-2"));
    let apply = slow(|probe| probe.applied_us = 790_000);
    assert_root_cause_is(&apply, Verdict::Failed, CheckId::EntriesApplied, Some("lock-1"));
    let mut short = slow(|_| {});
    short.write.as_mut().unwrap().timeout_ms = 500;
    let report = assert_root_cause_is(&short, Verdict::Degraded, CheckId::ClientTimeout, None);
    assert!(report.root_cause.unwrap().fix.contains("2400ms"));
}

#[test]
fn slow_or_failed_forwarding_of_writes_is_a_warning() {
    for trip_us in [Ok(900_000), Err("no answer".to_owned())] {
        let mut observed = healthy_cluster();
        let handed = ForwardedWrite { by: name(2), leader: name(1), trip_us };
        observed.write.as_mut().unwrap().handed = vec![handed];
        assert_root_cause_is(&observed, Verdict::Degraded, CheckId::Forwarding, Some("lock-2"));
        // If writes are also slow at the leader itself, slow forwarding is not reported.
        for probe in &mut observed.write.as_mut().unwrap().probes {
            probe.trip_us = 480_000;
        }
        let report = diagnose(&observed, Scope::Write);
        let is_slow = observed.write.unwrap().handed[0].trip_us.is_ok();
        assert_eq!(report.is_healthy(), is_slow, "{report:?}");
    }
}

/// A hung flush takes priority over a stopped follower as the root cause.
#[test]
fn corrupting_disk_is_a_warning_and_hung_disk_is_a_failure() {
    let mut observed = healthy_cluster();
    observed.nodes[0].problems =
        vec![Problem::warning(CheckId::DiskCorruption, "corrupted").fix("replace")];
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::DiskCorruption, Some("lock-1"));
    observed.nodes[0].problems =
        vec![Problem::failure(CheckId::DiskHangs, "it hangs").fix("stop it")];
    take_node_down(&mut observed, 2, DialClass::Refused);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::DiskHangs, Some("lock-1"));
}

/// One node with a new disk can recover from the leader. With two, no leader can be elected.
#[test]
fn lost_data_is_a_warning_on_one_voter_and_a_failure_on_a_majority() {
    let mut observed = healthy_cluster();
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        for raft in &mut node.raft {
            raft.id = u64::try_from(at).unwrap() + 1;
            raft.voter_ids = vec![1, 2, 3];
        }
    }
    let wipe = |node: &mut NodeObservation| {
        for raft in &mut node.raft {
            (raft.id, raft.state) = (raft.id + 90, "forming".to_owned());
            raft.voters.clear();
            raft.voter_ids.clear();
            raft.committed = 0;
        }
    };
    wipe(&mut observed.nodes[2]);
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::LostData, Some("lock-3"));
    wipe(&mut observed.nodes[1]);
    remove_leader(&mut observed);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::LostData, Some("lock-2"));
    let root = report.root_cause.unwrap();
    assert!(root.summary.starts_with("lock-2 and lock-3 lost their data"), "{root:?}");
}

#[test]
fn a_replacement_that_has_the_data_is_reported_until_it_votes() {
    for is_joint in [false, true] {
        let mut observed = healthy_cluster();
        for (node, id) in observed.nodes.iter_mut().zip([1, 2, 93]) {
            for raft in &mut node.raft {
                (raft.id, raft.voter_ids) = (id, vec![1, 2, 3]);
                if is_joint {
                    raft.voters.push(raft.voters[2].clone());
                    raft.voter_ids.push(93);
                }
            }
        }
        assert_root_cause_is(&observed, Verdict::Degraded, CheckId::LostData, Some("lock-3"));
    }
}

/// The reason that a node reported before it exited is the root cause, and provides the fix.
#[test]
fn exit_reason_of_a_node_is_the_root_cause() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 2, DialClass::Refused);
    let words = "the Raft log has stopped: cannot write \
                 /data/log/log-1.seg: No space left on device (os error 28) (free space on that disk, then \
                 start the node again)";
    observed.exits = vec![exit_report(&name(2), &address(2), parse_exit_reason(words))];
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::NodeExited, Some("lock-2"));
    assert_eq!(
        fix_of_first_finding(&report, CheckId::Majority),
        fix_of_first_finding(&report, CheckId::NodeExited)
    );
    let root = report.root_cause.unwrap();
    assert!(root.summary.contains("No space left on device"), "{root:?}");
    assert_eq!(root.fix, "lock-2: free space on that disk, then start the node again");
}

/// Returns a cluster in which the first node of each pair reports that the second one's state
/// differs.
fn with_differing_states(pairs: &[(usize, usize)]) -> Observations {
    let mut observed = healthy_cluster();
    for (one, other) in pairs {
        let what = Explanation::new("differs")
            .with_condition(Condition::StateDiffers { member: name(*other) });
        observed.nodes[one - 1]
            .problems
            .push(Problem::failure(CheckId::ReplicasAgree, what).about(About::Group));
    }
    observed
}

#[test]
fn the_node_that_differs_from_the_majority_is_named() {
    let observed = with_differing_states(&[(1, 2), (2, 1), (2, 3), (3, 2)]);
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::ReplicasAgree, Some("lock-2"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    assert!(
        fix_of_first_finding(&report, CheckId::ReplicasAgree)
            .starts_with("stop lock-2, and save what lock-2 has")
    );
    let mut observed = with_differing_states(&[(1, 2), (3, 2)]);
    take_node_down(&mut observed, 2, DialClass::Refused);
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::ReplicasAgree, Some("lock-2"));
}

#[test]
fn without_a_majority_that_agrees_no_node_is_blamed() {
    for pairs in [&[(1, 2), (2, 1)][..], &[(1, 2), (2, 3), (3, 1)]] {
        let report = assert_root_cause_is(
            &with_differing_states(pairs),
            Verdict::Failed,
            CheckId::ReplicasAgree,
            None,
        );
        assert!(
            fix_of_first_finding(&report, CheckId::ReplicasAgree)
                .contains("choose the state to keep")
        );
    }
}
