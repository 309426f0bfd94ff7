//! A Raft status fixture for the tests of this crate and of `dsctl`.

use dsync::api::{RaftStatus, Replication};
use dsync_core::node::ClusterId;

/// Returns the status of a follower in a cluster of three nodes.
pub fn sample_status(node: &str) -> RaftStatus {
    let voter = |n: u64| (format!("node-lock-{n}"), format!("127.0.0.1:800{n}"), n << 32 | 1);
    RaftStatus {
        node: node.to_owned(),
        address: "127.0.0.1:8001".to_owned(),
        id: 1 << 32 | 1,
        cluster: Some(ClusterId(0xabc)),
        state: "follower".to_owned(),
        term: 3,
        vote: Some((1 << 32 | 1, true)),
        leader: Some("node-lock-1".to_owned()),
        last_log_index: 10_423,
        flushed: 10_423,
        committed: 10_423,
        applied: 10_423,
        snapshot: 10_000,
        purged: 9_000,
        voters: vec![voter(1), voter(2), voter(3)],
        learners: Vec::new(),
        joint: false,
        quorum_ack_age_ms: None,
        leader_contact_age_ms: Some(34),
        replication: vec![Replication {
            id: 2 << 32 | 1,
            node: "node-lock-2".to_owned(),
            matched: Some(10_423),
            lag: 0,
            heartbeat_age_ms: Some(40),
        }],
        fsync_p50_us: 180,
        fsync_p99_us: 1_250,
        elections_last_minute: 0,
        last_election: Some("leader silent for 512 ms: elected in term 3".to_owned()),
        fingerprint: 0xfeed,
        state_hash: 0xbeef,
        election_timeout_ms: (300, 600),
        problems: Vec::new(),
    }
}
