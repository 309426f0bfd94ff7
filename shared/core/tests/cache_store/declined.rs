//! Tests of entries that the shard's owner declines to evict.

use crate::api::{Cause, Config, Limits, Policy, Proposed, Segment, Verdict};
use crate::support::{Small, drain, evict_unpinned};

fn shard(policy: Policy, entries: u64) -> Small {
    let limits = Limits { entries: Some(entries), bytes: None };
    Small::new(Config { policy, limits, seed: 1 })
}

/// Returns a shard that is filled to its limit with the keys from 0 on.
fn full_shard(policy: Policy, entries: u64) -> Small {
    let mut shard = shard(policy, entries);
    for key in 0..entries {
        shard.insert(key, 0, 0).unwrap();
        assert_eq!(drain(&mut shard), []);
    }
    shard
}

fn segment(shard: &Small, key: u64) -> Segment {
    shard.entries_from(0).find(|entry| *entry.key == key).unwrap().segment
}

fn decline_all_proposals(shard: &mut Small) -> Vec<u64> {
    let mut seen = Vec::new();
    let most = shard.len();
    let mut note = |key: u64| {
        seen.push(key);
        assert!(seen.len() as u64 <= most, "more proposals than entries");
        Verdict::Decline
    };
    while shard.propose(|key, _| note(*key)).is_some() {}
    seen
}

#[test]
fn declined_entry_stays_and_the_next_one_is_proposed() {
    let mut shard = full_shard(Policy::Lru, 4);
    shard.insert(4, 0, 0).unwrap();
    assert_eq!(evict_unpinned(&mut shard, |key| key < 2), [2]);
    assert_eq!((shard.len(), shard.is_over_limit()), (4, false));
    // Declining keys 0 and 1 made them the most recently used.
    shard.insert(5, 0, 0).unwrap();
    assert_eq!(drain(&mut shard), [3]);
    assert_eq!(shard.counters().evictions, 2);
    shard.audit().unwrap();
}

#[test]
fn each_entry_is_proposed_once_per_round_if_all_are_declined() {
    for policy in [Policy::Lru, Policy::TinyLfu] {
        let mut shard = full_shard(policy, 50);
        // Put some entries into each segment.
        for key in 0..10 {
            shard.get(&key);
        }
        for key in 50..53 {
            shard.insert(key, 0, 0).unwrap();
        }
        for _ in 0..3 {
            let mut seen = decline_all_proposals(&mut shard);
            seen.sort_unstable();
            assert_eq!(seen, (0..53).collect::<Vec<_>>(), "{policy:?}");
            assert!(shard.is_over_limit());
            shard.audit().unwrap();
        }
        assert_eq!(drain(&mut shard).len(), 3);
        assert!(!shard.is_over_limit());
        shard.audit().unwrap();
    }
}

#[test]
fn declined_entries_stay_in_their_segments() {
    let mut shard = full_shard(Policy::TinyLfu, 100);
    for key in 0..20 {
        shard.get(&key);
    }
    shard.insert(100, 0, 0).unwrap();
    let before: Vec<Segment> = (0..101).map(|key| segment(&shard, key)).collect();
    assert_eq!(decline_all_proposals(&mut shard).len(), 101);
    let after: Vec<Segment> = (0..101).map(|key| segment(&shard, key)).collect();
    assert_eq!(before, after);
    assert_eq!(
        [after[0], after[50], after[100]],
        [Segment::Protected, Segment::Probation, Segment::Window]
    );
}

#[test]
fn next_candidate_is_proposed_if_the_first_is_pinned() {
    // The window has one slot, which holds key 99. No key has been looked up yet.
    let mut shard = full_shard(Policy::TinyLfu, 100);
    shard.insert(100, 0, 0).unwrap();
    // Key 99 is the admission candidate and loses the frequency tie. It is pinned, so key 100
    // becomes the candidate, and loses too.
    let mut seen = Vec::new();
    let mut judge = |key: u64| {
        seen.push(key);
        if key == 99 { Verdict::Decline } else { Verdict::Evict }
    };
    assert_eq!(shard.propose(|key, _| judge(*key)), Some(Proposed::Declined));
    let gone = shard.propose(|key, _| judge(*key));
    let cause = Cause::Rejected;
    assert_eq!(gone, Some(Proposed::Gone { key: 100, value: 0, weight: Small::OVERHEAD, cause }));
    assert_eq!(shard.propose(|key, _| judge(*key)), None);
    assert_eq!(seen, [99, 100]);
    assert_eq!(segment(&shard, 99), Segment::Window);
}

#[test]
fn candidate_is_compared_with_the_next_victim_if_the_first_is_pinned() {
    let mut shard = full_shard(Policy::TinyLfu, 100);
    shard.get(&1);
    shard.get(&1);
    shard.note_access(&100);
    shard.insert(100, 0, 0).unwrap();
    // Key 99 is the first candidate, and was never looked up.
    assert_eq!(drain(&mut shard), [99]);
    // Key 100 was used, so it beats key 0, which is pinned, and then key 2. Key 1 is protected.
    shard.insert(101, 0, 0).unwrap();
    assert_eq!(evict_unpinned(&mut shard, |key| key == 0), [2]);
    assert_eq!(segment(&shard, 100), Segment::Probation);
    assert_eq!(shard.counters().rejections, 1);
}

#[test]
fn the_only_unpinned_entry_is_evicted() {
    for policy in [Policy::Lru, Policy::TinyLfu] {
        for free in [0, 7, 99, 100] {
            let mut shard = full_shard(policy, 100);
            shard.get(&7);
            shard.insert(100, 0, 0).unwrap();
            assert_eq!(evict_unpinned(&mut shard, |key| key != free), [free], "{policy:?}");
        }
    }
}

#[test]
fn eviction_callback_can_modify_the_value() {
    let mut shard = full_shard(Policy::Lru, 2);
    shard.insert(2, 0, 0).unwrap();
    let mark = |_: &u64, value: &mut u64| {
        *value = 9;
        Verdict::Decline
    };
    assert_eq!(shard.propose(mark), Some(Proposed::Declined));
    assert_eq!(shard.peek(&0), Some(&9));
}
