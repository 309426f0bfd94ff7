use super::*;

#[test]
fn one_node_of_three_that_never_met() {
    let mut observed = healthy();
    without(&mut observed, 2, DialClass::Refused);
    without(&mut observed, 3, DialClass::Refused);
    leaderless(&mut observed);
    for raft in &mut observed.nodes[0].raft {
        raft.state = "forming".to_owned();
        raft.voters.clear();
    }
    let report = root_is(&observed, Verdict::Failed, "DS-NET-002", Some("h:8002"));
    assert!(findings(&report).iter().any(|(id, _)| *id == "DS-RAFT-004"), "{report:#?}");
}

#[test]
fn lists_that_differ_form_no_cluster() {
    let mut observed = healthy();
    leaderless(&mut observed);
    for (at, node) in observed.nodes.iter_mut().enumerate() {
        for raft in &mut node.raft {
            raft.state = "forming".to_owned();
            raft.voters.clear();
            raft.fingerprint = u64::try_from(at).unwrap();
        }
    }
    root_is(&observed, Verdict::Failed, "DS-RAFT-004", Some("lock-1"));
}

/// All have been heard, and what keeps them apart is told by another check.
#[test]
fn two_nodes_of_one_name_form_no_cluster() {
    let mut observed = healthy();
    observed.nodes[2] = NodeObservation { node: name(2), ..node(3) };
    leaderless(&mut observed);
    for raft in observed.nodes.iter_mut().flat_map(|node| &mut node.raft) {
        raft.state = "forming".to_owned();
        raft.voters.clear();
        raft.problems = vec!["two nodes are lock-2".to_owned()];
    }
    let report = root_is(&observed, Verdict::Failed, "DS-NET-006", Some("lock-2"));
    let found = report.checks.iter().find(|check| check.id == "DS-RAFT-004").unwrap();
    assert_eq!(found.fix.as_ref().map(Fix::to_string), Some(fix(&report, "DS-NET-006")));
}

#[test]
fn elections_without_an_end() {
    let mut observed = healthy();
    leaderless(&mut observed);
    for node in &mut observed.nodes {
        node.raft[1].term += 4;
        node.raft[1].elections_last_minute = 30;
    }
    root_is(&observed, Verdict::Failed, "DS-RAFT-005", Some("lock-3"));
}

/// dsctl reaches all of them, and a node is cut off from the others.
#[test]
fn a_partition_between_the_nodes() {
    let mut observed = healthy();
    leaderless(&mut observed);
    for number in [2, 3] {
        observed.nodes[0].dials.insert(address(number), not(DialClass::Timeout));
        observed.nodes[number - 1].dials.insert(address(1), not(DialClass::Timeout));
    }
    observed.nodes[1].dials.insert(address(3), not(DialClass::Timeout));
    let report = report(&observed);
    let root = report.root_cause.clone().unwrap();
    assert_eq!(root.id, "DS-NET-009", "{report:#?}");
    assert!(findings(&report).iter().any(|(id, _)| *id == "DS-RAFT-006"), "{report:#?}");
}

#[test]
fn two_leaders() {
    let mut observed = healthy();
    for raft in &mut observed.nodes[1].raft {
        *raft = super::raft(true);
        raft.term = 4;
    }
    root_is(&observed, Verdict::Degraded, "DS-RAFT-007", Some("lock-1"));
    for raft in &mut observed.nodes[1].raft {
        raft.term = 3;
    }
    root_is(&observed, Verdict::Failed, "DS-RAFT-007", Some("lock-1"));
}

#[test]
fn a_slow_disk_and_a_full_one() {
    let mut observed = healthy();
    for raft in &mut observed.nodes[2].raft {
        raft.fsync_p99_us = 240_000;
    }
    root_is(&observed, Verdict::Degraded, "DS-RAFT-008", Some("lock-3"));
    observed.nodes[2].disk_free = Some(10);
    root_is(&observed, Verdict::Failed, "DS-RAFT-009", Some("lock-3"));
}

/// The write is what does not work, and the disk is why, though it only is slow.
#[test]
fn a_slow_disk_explains_a_write_that_does_not_end() {
    let mut observed = healthy();
    let failures = vec!["lock-1: no answer within 3000 ms".to_owned()];
    observed.write =
        Some(WriteObservation { failures, timeout_ms: 5_000, ..WriteObservation::default() });
    root_is(&observed, Verdict::Failed, "DS-WRITE-001", None);
    observed.nodes[0].raft[1].fsync_p99_us = 1_200_000;
    root_is(&observed, Verdict::Failed, "DS-RAFT-008", Some("lock-1"));
}

#[test]
fn a_write_that_was_not_tried_is_not_one_that_failed() {
    let mut observed = healthy();
    observed.write = Some(WriteObservation { timeout_ms: 5_000, ..WriteObservation::default() });
    assert!(report(&observed).is_healthy());
    // Whoever only looks hears of no fault that is none.
    observed.write = Some(WriteObservation { denied: true, ..WriteObservation::default() });
    assert!(report(&observed).is_healthy());
    leaderless(&mut observed);
    let report = report(&observed);
    let found = report.checks.iter().find(|check| check.id == "DS-WRITE-001").unwrap();
    assert_eq!(found.summary, "no write was tried: there is no leader");
}

#[test]
fn a_member_on_an_older_copy_of_its_data_does_not_count() {
    let mut observed = healthy();
    for (node, own) in observed.nodes.iter_mut().zip(1..) {
        for raft in &mut node.raft {
            (raft.id, raft.voter_ids) = (own, vec![1, 2, 3]);
        }
    }
    assert!(report(&observed).is_healthy());
    for raft in &mut observed.nodes[2].raft {
        (raft.id, raft.voter_ids, raft.committed) = (9, vec![1, 2, 9], 1);
    }
    root_is(&observed, Verdict::Degraded, "DS-RAFT-010", Some("lock-3"));
}

#[test]
fn one_voter_alone() {
    let mut observed = healthy();
    observed.nodes.truncate(1);
    observed.reach.truncate(1);
    observed.nodes[0].settings.insert("PEER_ADDRESSES".to_owned(), String::new());
    observed.nodes[0].dials.clear();
    for raft in &mut observed.nodes[0].raft {
        raft.voters.truncate(1);
    }
    root_is(&observed, Verdict::Degraded, "DS-RAFT-003", Some("lock-1"));
}

#[test]
fn what_is_committed_is_not_applied() {
    let mut observed = healthy();
    observed.nodes[1].raft[0].committed = 150;
    observed.nodes[1].raft[1].committed = 180;
    root_is(&observed, Verdict::Failed, "DS-WRITE-004", Some("lock-2"));
}

#[test]
fn slow_writes_are_blamed_on_their_stage() {
    let slow = |change: fn(&mut ProbeObservation)| {
        let mut observed = healthy();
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
    root_is(&disk, Verdict::Degraded, "DS-WRITE-002", Some("lock-1"));
    let quorum = slow(|probe| {
        probe.acked_us = vec![(name(2), 750_000)];
        probe.committed_us = 750_000;
        probe.applied_us = 751_000;
    });
    root_is(&quorum, Verdict::Degraded, "DS-WRITE-003", Some("lock-2"));
    let apply = slow(|probe| probe.applied_us = 790_000);
    root_is(&apply, Verdict::Failed, "DS-WRITE-004", Some("lock-1"));
    let mut short = slow(|_| {});
    short.write.as_mut().unwrap().timeout_ms = 500;
    let report = root_is(&short, Verdict::Degraded, "DS-WRITE-005", None);
    assert!(report.root_cause.unwrap().fix.contains("2400ms"));
}

#[test]
fn a_node_that_hands_writes_on_late_or_never() {
    for trip_us in [Ok(900_000), Err("no answer".to_owned())] {
        let mut observed = healthy();
        let handed = ForwardedWrite { by: name(2), leader: name(1), trip_us };
        observed.write.as_mut().unwrap().handed = vec![handed];
        root_is(&observed, Verdict::Degraded, "DS-WRITE-006", Some("lock-2"));
        // Where the leader itself is as slow, it is not the way that is to blame.
        for probe in &mut observed.write.as_mut().unwrap().probes {
            probe.trip_us = 480_000;
        }
        let report = diagnose(&observed, Scope::Write);
        let is_slow = observed.write.unwrap().handed[0].trip_us.is_ok();
        assert_eq!(report.is_healthy(), is_slow, "{report:?}");
    }
}

/// A flush that does not end is told before the follower that was stopped.
#[test]
fn a_disk_that_hangs_and_one_that_gives_back_other_bytes() {
    let mut observed = healthy();
    observed.nodes[0].problems = vec![Problem::warning("DS-RAFT-012", "corrupted").fix("replace")];
    root_is(&observed, Verdict::Degraded, "DS-RAFT-012", Some("lock-1"));
    observed.nodes[0].problems = vec![Problem::failure("DS-RAFT-011", "it hangs").fix("stop it")];
    without(&mut observed, 2, DialClass::Refused);
    root_is(&observed, Verdict::Failed, "DS-RAFT-011", Some("lock-1"));
}

/// Two nodes came back with new disks: the third one alone cannot give them back what they had.
#[test]
fn voters_that_lost_their_data() {
    let mut observed = healthy();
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
    root_is(&observed, Verdict::Degraded, "DS-RAFT-013", Some("lock-3"));
    wipe(&mut observed.nodes[1]);
    leaderless(&mut observed);
    let report = root_is(&observed, Verdict::Failed, "DS-RAFT-013", Some("lock-2"));
    let root = report.root_cause.unwrap();
    assert!(root.summary.starts_with("lock-2 and lock-3 lost their data"), "{root:?}");
}

#[test]
fn a_replacement_that_has_the_data_is_reported_until_it_votes() {
    for is_joint in [false, true] {
        let mut observed = healthy();
        for (node, id) in observed.nodes.iter_mut().zip([1, 2, 93]) {
            for raft in &mut node.raft {
                (raft.id, raft.voter_ids) = (id, vec![1, 2, 3]);
                if is_joint {
                    raft.voters.push(raft.voters[2].clone());
                    raft.voter_ids.push(93);
                }
            }
        }
        root_is(&observed, Verdict::Degraded, "DS-RAFT-013", Some("lock-3"));
    }
}

/// What a node said before it ended is the cause, with the fix that it named.
#[test]
fn the_last_words_of_a_node_are_told() {
    let mut observed = healthy();
    without(&mut observed, 2, DialClass::Refused);
    let words = "the Raft log has stopped: cannot write \
                 /data/log/log-1.seg: No space left on device (os error 28) (free space on that disk, then \
                 start the node again)";
    observed.exits = vec![exit(&name(2), &address(2), released::exit_reason(words))];
    let report = root_is(&observed, Verdict::Failed, "DS-NET-017", Some("lock-2"));
    assert_eq!(fix(&report, "DS-RAFT-002"), fix(&report, "DS-NET-017"));
    let root = report.root_cause.unwrap();
    assert!(root.summary.contains("No space left on device"), "{root:?}");
    assert_eq!(root.fix, "lock-2: free space on that disk, then start the node again");
}

/// Each pair of nodes has found a difference; the first of them tells.
fn differing(pairs: &[(usize, usize)]) -> Observations {
    let mut observed = healthy();
    for (one, other) in pairs {
        let what = Explanation::new("differs").of(Condition::StateDiffers { member: name(*other) });
        observed.nodes[one - 1]
            .problems
            .push(Problem::failure("DS-RAFT-015", what).about(About::Group));
    }
    observed
}

#[test]
fn the_node_that_differs_from_the_majority_is_named() {
    let observed = differing(&[(1, 2), (2, 1), (2, 3), (3, 2)]);
    let report = root_is(&observed, Verdict::Failed, "DS-RAFT-015", Some("lock-2"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    assert!(fix(&report, "DS-RAFT-015").starts_with("stop lock-2, and save what lock-2 has"));
    let mut observed = differing(&[(1, 2), (3, 2)]);
    without(&mut observed, 2, DialClass::Refused);
    root_is(&observed, Verdict::Failed, "DS-RAFT-015", Some("lock-2"));
}

#[test]
fn without_a_majority_that_agrees_no_node_is_blamed() {
    for pairs in [&[(1, 2), (2, 1)][..], &[(1, 2), (2, 3), (3, 1)]] {
        let report = root_is(&differing(pairs), Verdict::Failed, "DS-RAFT-015", None);
        assert!(fix(&report, "DS-RAFT-015").contains("choose the state to keep"));
    }
}
