//! Golden encodings of Raft's calls, which must never change. Add new lines at the end of their
//! list.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dsync::peer::*;
use dsync_core::raft::replicas::StateHash;
use dsync_harness::variants;
use dsync_harness::wire::golden::golden;

pub(super) fn vote() -> Vote {
    Vote { term: 300, node: Some(2), committed: true }
}

fn membership() -> Membership {
    let member = Member { node: "n".into(), address: "a:1".into() };
    Membership { configs: vec![BTreeSet::from([1, 2])], nodes: BTreeMap::from([(1, member)]) }
}

#[test]
fn raft_calls() {
    let at = Some(LogId { term: 1, index: 2 });
    let id = LogId { term: 1, index: 3 };
    let extent = LogRange { term: 300, index: 4 };
    let normal = Payload::Normal { t_ms: 4, nonce: 5, data: Bytes::from_static(b"d") };
    let payloads = [Payload::Blank, normal, Payload::Membership(membership())];
    let payload_bytes = golden(&payloads, variants!(Payload: Blank Normal Membership));
    let entries = payloads.into_iter().map(|payload| Entry { id, payload }).collect();
    let known = Acquaintance { changes: 2, kept: extent, is_removed: true };
    let calls = [
        RaftCall::Append { vote: vote(), prev: at, commit: None, entries, t_ms: 6 },
        RaftCall::Vote { vote: vote(), last: at, pre: true, transfer: false },
        RaftCall::Snapshot {
            vote: vote(),
            id: 7,
            last: at,
            membership_at: at,
            membership: membership(),
            offset: 8,
            data: Bytes::from_static(b"d"),
            done: true,
        },
        RaftCall::Transfer { from: vote(), to: 9, last: at },
        RaftCall::Standing { has: extent, kept: extent, short: true },
        RaftCall::Roster(known),
        RaftCall::Committed(Some(Landmark { id, stamp: Some((1, 2)) })),
        RaftCall::Memory,
        RaftCall::Compare(vec![StateHash { index: 300, hash: 5 }]),
        RaftCall::Clock,
    ];
    let replies = [
        RaftReply::Appended,
        RaftReply::AppendedUpTo(at),
        RaftReply::AppendedAndApplied(1),
        RaftReply::Conflict,
        RaftReply::HigherVote(vote()),
        RaftReply::Voted { vote: vote(), granted: true, last: at },
        RaftReply::Received(vote()),
        RaftReply::Transferring,
        RaftReply::Known(extent),
        RaftReply::Hashes(vec![StateHash { index: 300, hash: 5 }]),
        RaftReply::Roster(known),
        RaftReply::Committed { last: None, conflicts: true },
        RaftReply::Memory(300),
        RaftReply::Clock(300),
    ];
    let calls = golden(
        &calls,
        variants!(
            RaftCall: Append Vote Snapshot Transfer Standing Roster Committed Memory Compare Clock
        ),
    );
    let replies = golden(
        &replies,
        variants!(
            RaftReply: Appended AppendedUpTo Conflict HigherVote Voted Received Transferring Known
                Hashes Roster Committed Memory AppendedAndApplied Clock
        ),
    );
    insta::assert_snapshot!(format!("{payload_bytes}{calls}{replies}"));
}
