//! Decides whether to form a cluster, based only on the hellos of the configured peers.
//!
//! Two nodes that initialise a cluster from their own lists would form two clusters without any
//! error. So:
//! - F1 A node with a membership in its log uses that; its configured lists no longer matter.
//! - F2 No node initialises a cluster while any peer does not answer, is already initialised, has
//!   another role, has the same name, or lists other members: all nodes must agree.
//! - F3 If all agree, the node with the smallest name initialises the cluster with all of them.
//! - F4 A node with `JOIN` does none of this: it waits for [`founding`](super::founding), or for a
//!   member.
//!
//! So two nodes could both initialise only with the same list, and then only one of them has the
//! smallest name.

use std::collections::{BTreeMap, BTreeSet};

use super::advertise::{address_used_by, is_itself};
use crate::collections::vec_map::VecSet;
use crate::compat::format::Format;
use crate::node::{Hello, RaftId, Role};
use crate::protocol::fault::{Code, Fault};

/// The answer of a configured peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAnswer {
    /// The peer's address, as configured.
    pub address: String,
    /// The peer's hello, or the reason why it did not answer.
    pub hello: Result<Hello, String>,
    /// The format that the peer last announced, or the first format if it never announced one.
    pub format: Format,
    /// Whether the peer runs a version that does not work with this one.
    pub is_outdated: bool,
}

/// The next step of a node that is not yet a member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The node must try again later, for the given reason.
    Wait(String),
    /// Initialise the cluster with this node and all peers.
    Initialize,
    /// The named peer will initialise the cluster, because its name sorts before this node's.
    LeaveTo(String),
    /// The cluster already exists, so the node waits to be admitted. The string names one of the
    /// members.
    Join(String),
}

/// Returns a fingerprint of a member list that does not depend on its order.
pub fn fingerprint(members: &[String]) -> u64 {
    let sorted: VecSet<&str> = members.iter().map(String::as_str).collect();
    let joined = sorted.into_iter().collect::<Vec<_>>().join("\n");
    xxhash_rust::xxh3::xxh3_64(joined.as_bytes())
}

/// Returns the format of a new cluster of this node and these peers: the highest one that all
/// support.
pub fn common_format(peers: &[PeerAnswer]) -> Format {
    peers.iter().map(|peer| peer.format).fold(Format::LATEST, Format::min)
}

/// Decides the next step for a node that has no membership in its log.
pub fn decide(me: &Hello, peers: &[PeerAnswer]) -> Decision {
    if let Some(member) = find_initialized_peer(me.role, peers) {
        return Decision::Join(member);
    }
    let outdated: Vec<_> =
        peers.iter().filter(|it| it.is_outdated).map(|it| &*it.address).collect();
    if !outdated.is_empty() {
        return Decision::Wait(format!(
            "this node has no data, and cannot copy it from the older version at {}: upgrade the \
             nodes there, and keep their DATA_DIR",
            outdated.join(", ")
        ));
    }
    if me.uses_join_list() {
        let silent = peers
            .iter()
            .filter_map(|it| Some(format!("; {}: {}", it.address, it.hello.as_ref().err()?)));
        return Decision::Wait(format!(
            "no {} cluster answers at the addresses of JOIN: this node waits for `dsctl cluster init`, or, if \
             the cluster runs elsewhere, for `dsctl cluster add {}` there{}",
            me.role,
            me.address,
            silent.collect::<String>()
        ));
    }
    let obstacles: Vec<String> =
        peers.iter().filter_map(|peer| formation_obstacle(me, peer)).collect();
    if !obstacles.is_empty() {
        let ready = peers.len() - obstacles.len();
        return Decision::Wait(format!(
            "{ready} of {} peers are ready to form the cluster; {}",
            peers.len(),
            obstacles.join("; ")
        ));
    }
    let hellos: Vec<&Hello> = peers.iter().filter_map(|p| p.hello.as_ref().ok()).collect();
    let names: VecSet<&str> = hellos.iter().map(|h| h.node.as_str()).collect();
    let hashes: VecSet<u64> = hellos.iter().map(|h| h.raft_id).chain([me.raft_id]).collect();
    if names.len() != hellos.len() {
        return Decision::Wait("two peers have the same NODE_ID: give each its own".to_owned());
    }
    if hashes.len() != hellos.len() + 1 {
        return Decision::Wait(
            "two nodes have the same raft id: rename one of them, or empty its DATA_DIR".to_owned(),
        );
    }
    match names.first() {
        Some(first) if *first < me.node.as_str() => Decision::LeaveTo((*first).to_owned()),
        _ => Decision::Initialize,
    }
}

/// The members recorded in the log, as maps from Raft id to NODE_ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters.
    pub voters: BTreeMap<RaftId, String>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeMap<RaftId, String>,
}

/// Finds voters that now answer with another Raft id. Such a node has lost its data, and its new
/// instance must replace the old one. Returns the old id and the new hello of each.
///
/// The new instance is empty, or has already joined this cluster: then a leader died after adding
/// it as a learner and before making it a voter, perhaps before anybody else knew about it. The
/// next leader continues from there.
pub fn find_wiped_voters<'a>(
    me: &Hello,
    members: &Members,
    peers: &'a [PeerAnswer],
) -> Vec<(RaftId, &'a Hello)> {
    let answered = peers.iter().filter_map(|peer| peer.hello.as_ref().ok());
    let new_self = |hello: &&Hello| {
        // If this instance was a voter before, it has its data, and was replaced on purpose.
        let voted = || hello.voters.iter().any(|(_, id)| *id == hello.raft_id);
        let ours = hello.cluster.is_some() && hello.cluster == me.cluster;
        let half_way = members.learners.contains_key(&hello.raft_id) || ours && !voted();
        // A node of another cluster would refuse every call and remain a learner forever.
        (hello.cluster.is_none() || ours)
            && hello.role == me.role
            && !members.voters.contains_key(&hello.raft_id)
            && (!hello.initialized || half_way)
    };
    answered
        .filter(new_self)
        .filter_map(|hello| {
            let mut voters = members.voters.iter();
            voters.find(|(_, name)| *name == hello.node.as_str()).map(|(old, _)| (*old, hello))
        })
        .collect()
}

/// Finds the node that should replace the voter with name `node` and raft id `id`.
///
/// # Errors
/// `Unavailable` if no node with that name answers. `Conflict` if the voter itself answers, if
/// several nodes do, or if the node belongs to another cluster.
pub fn find_replacement<'a>(
    me: &'a Hello,
    node: &str,
    id: RaftId,
    peers: &'a [PeerAnswer],
) -> Result<&'a Hello, Fault> {
    let answered = peers.iter().filter_map(|peer| peer.hello.as_ref().ok()).chain([me]);
    let named = answered.filter(|hello| hello.node.as_str() == node && hello.role == me.role);
    let named: BTreeMap<RaftId, &Hello> = named.map(|hello| (hello.raft_id, hello)).collect();
    let why = match named.values().copied().collect::<Vec<_>>()[..] {
        _ if named.contains_key(&id) => {
            format!("{node} still has its data (raft id {id:016x}): nothing to replace")
        }
        [] => {
            // Not retryable: the operator should see this immediately, and start the node before
            // trying again.
            return Err(Fault {
                retryable: false,
                ..Fault::unavailable(format!("{node} does not answer the leader"))
            });
        }
        [only] => match only.cluster.filter(|cluster| Some(*cluster) != me.cluster) {
            None => return Ok(only),
            Some(other) => format!(
                "{node} at {} has data of another cluster, {other}, and cannot replace the lost member: stop it, move \
                 its DATA_DIR away and start it again; then it joins automatically",
                only.address
            ),
        },
        [one, other, ..] => {
            format!(
                "both {} and {} have the NODE_ID {node}: stop one of them",
                one.address, other.address
            )
        }
    };
    Err(Fault::new(Code::Conflict, why))
}

/// Returns the learners named `node` other than `kept`. They are old instances of a node that lost
/// its data again.
pub fn stale_learners(members: &Members, node: &str, kept: RaftId) -> BTreeSet<RaftId> {
    let of_node = members.learners.iter().filter(|(id, name)| **id != kept && *name == node);
    of_node.map(|(id, _)| *id).collect()
}

/// Returns the learners that are old instances of a node whose current instance is a voter. They
/// remain if a leader died before removing them.
pub fn find_leftover_learners<'a>(
    members: &Members,
    answered: impl IntoIterator<Item = &'a Hello>,
) -> BTreeSet<RaftId> {
    let votes = |hello: &&Hello| members.voters.contains_key(&hello.raft_id);
    let voters = answered.into_iter().filter(votes);
    voters.flat_map(|hello| stale_learners(members, hello.node.as_str(), hello.raft_id)).collect()
}

fn find_initialized_peer(role: Role, peers: &[PeerAnswer]) -> Option<String> {
    peers
        .iter()
        .filter_map(|peer| peer.hello.as_ref().ok().map(|hello| (peer, hello)))
        .find(|(_, hello)| hello.initialized && hello.role == role)
        .map(|(peer, hello)| format!("{} at {}", hello.node, peer.address))
}

/// Returns why this peer prevents the formation of the cluster, if it does.
fn formation_obstacle(me: &Hello, peer: &PeerAnswer) -> Option<String> {
    let at = &peer.address;
    let hello = match &peer.hello {
        Err(why) => return Some(format!("{at}: {why}")),
        Ok(hello) => hello,
    };
    let who = &hello.node;
    if hello.node == me.node {
        return Some(if is_itself(me, hello) {
            format!("{at} is this node itself: remove it from PEER_ADDRESSES")
        } else {
            format!("{at} has this node's own NODE_ID {who}: give each node its own")
        });
    }
    if hello.role != me.role {
        return Some(format!(
            "{who} at {at} is a {} node: PEER_ADDRESSES of a {} node must list only {} nodes",
            hello.role, me.role, me.role
        ));
    }
    if hello.uses_join_list() {
        return Some(format!(
            "{who} at {at} has JOIN set, but this node does not: give all nodes the same JOIN, and run `dsctl cluster init`"
        ));
    }
    if hello.fingerprint != me.fingerprint {
        let meant = address_used_by(me, hello).map_or(String::new(), |name| {
            format!(" (if {name} is this node, set NODE_ADVERTISE={name} here)")
        });
        return Some(format!(
            "{who} at {at} lists other members: it has [{}], this node has [{}]{meant}",
            join_sorted(&hello.members),
            join_sorted(&me.members)
        ));
    }
    None
}

fn join_sorted(members: &[String]) -> String {
    let set: VecSet<&str> = members.iter().map(String::as_str).collect();
    set.into_iter().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::ClusterId;
    use crate::protocol::name::Name;

    fn hello(node: &str, members: &[&str]) -> Hello {
        let members: Vec<String> = members.iter().map(|m| (*m).to_owned()).collect();
        Hello {
            node: Name::parse("node", node).unwrap(),
            role: Role::Lock,
            address: format!("{node}:1"),
            incarnation: 1,
            version: "0".into(),
            raft_id: xxhash_rust::xxh3::xxh3_64(node.as_bytes()),
            fingerprint: fingerprint(&members),
            members,
            initialized: false,
            cluster: None,
            voters: Vec::new(),
            directory: Vec::new(),
        }
    }

    const ALL: [&str; 3] = ["a:1", "b:1", "c:1"];

    fn answer(node: &str, hello: Hello) -> PeerAnswer {
        PeerAnswer {
            address: format!("{node}:1"),
            hello: Ok(hello),
            format: Format::LATEST,
            is_outdated: false,
        }
    }

    fn two_agreeing_peers() -> Vec<PeerAnswer> {
        vec![answer("b", hello("b", &ALL)), answer("c", hello("c", &["c:1", "a:1", "b:1"]))]
    }

    fn wait_reason(peers: &[PeerAnswer]) -> String {
        let decision = decide(&hello("a", &ALL), peers);
        let Decision::Wait(why) = decision else { panic!("{decision:?}") };
        why
    }

    #[test]
    fn the_smallest_name_initializes_when_all_agree() {
        assert_eq!(decide(&hello("a", &ALL), &two_agreeing_peers()), Decision::Initialize);
        let peers = [answer("a", hello("a", &ALL)), answer("c", hello("c", &ALL))];
        assert_eq!(decide(&hello("b", &ALL), &peers), Decision::LeaveTo("a".into()));
    }

    #[test]
    fn a_node_without_peers_is_a_cluster_of_one() {
        assert_eq!(decide(&hello("a", &["a:1"]), &[]), Decision::Initialize);
    }

    #[test]
    fn cluster_forms_at_the_highest_format_that_all_nodes_support() {
        assert_eq!(common_format(&[]), Format::LATEST);
        let mut peers = two_agreeing_peers();
        assert_eq!(common_format(&peers), Format::LATEST);
        peers[1].format = Format::FIRST;
        assert_eq!(common_format(&peers), Format::FIRST);
        peers[1].format = Format(Format::LATEST.0 + 1);
        assert_eq!(
            common_format(&peers),
            Format::LATEST,
            "this node does not know that of a later one"
        );
    }

    #[test]
    fn no_node_initializes_if_it_or_a_peer_has_join_set() {
        let joining = |node| Hello {
            fingerprint: !fingerprint(&hello(node, &ALL).members),
            ..hello(node, &ALL)
        };
        let peers = [answer("b", joining("b")), answer("c", joining("c"))];
        assert!(
            matches!(decide(&joining("a"), &peers), Decision::Wait(why) if why.contains("cluster init"))
        );
        assert!(matches!(decide(&joining("a"), &[]), Decision::Wait(_)));
        assert!(wait_reason(&peers).contains("b at b:1 has JOIN"));
    }

    #[test]
    fn one_unreachable_peer_blocks_formation_and_is_named() {
        let mut peers = two_agreeing_peers();
        peers[1].hello = Err("connection refused".into());
        let why = wait_reason(&peers);
        assert_eq!(why, "1 of 2 peers are ready to form the cluster; c:1: connection refused");
    }

    #[test]
    fn node_joins_an_initialized_peer_even_if_others_are_unreachable() {
        let mut peers = two_agreeing_peers();
        peers[0].hello = Err("timed out".into());
        peers[1].hello.as_mut().unwrap().initialized = true;
        assert_eq!(decide(&hello("a", &ALL), &peers), Decision::Join("c at c:1".into()));
    }

    #[test]
    fn each_kind_of_peer_misconfiguration_has_its_own_message() {
        let mut peers = two_agreeing_peers();
        peers[0] = answer("b", hello("b", &["b:1", "c:1", "d:1"]));
        assert!(
            wait_reason(&peers).contains("it has [b:1, c:1, d:1], this node has [a:1, b:1, c:1]")
        );
        let mut queue = hello("b", &ALL);
        queue.role = Role::Queue;
        peers[0] = answer("b", queue);
        assert!(wait_reason(&peers).contains("is a queue node"));
        let mut twin = hello("a", &ALL);
        twin.raft_id = 5;
        peers[0] = answer("b", twin);
        assert!(wait_reason(&peers).contains("own NODE_ID a"));
        peers[0] = answer("b", hello("a", &ALL));
        assert!(wait_reason(&peers).contains("this node itself"));
    }

    #[test]
    fn wiped_voter_is_detected_only_when_empty_or_partly_rejoined() {
        let b = || hello("b", &ALL);
        let named = |pairs: &[(RaftId, &str)]| -> BTreeMap<RaftId, String> {
            pairs.iter().map(|(id, name)| (*id, (*name).to_owned())).collect()
        };
        let mut members =
            Members { voters: named(&[(1, "a"), (2, "b"), (3, "c")]), ..Members::default() };
        let ours = Some(ClusterId(7));
        let me = Hello { cluster: ours, ..hello("a", &ALL) };
        let found = |members: &Members, hello: Hello| {
            let peers = [answer("b", hello)];
            find_wiped_voters(&me, members, &peers)
                .into_iter()
                .map(|(old, _)| old)
                .collect::<Vec<_>>()
        };
        let of = |raft_id, initialized| Hello { raft_id, initialized, ..b() };
        assert_eq!(found(&members, of(20, false)), [2], "empty");
        assert_eq!(found(&members, of(20, true)), [0; 0], "of another cluster");
        assert_eq!(found(&members, of(2, true)), [0; 0], "itself");
        let joined = Hello { cluster: ours, ..of(20, true) };
        assert_eq!(found(&members, joined.clone()), [2], "known to a leader that died alone");
        let other = Hello { cluster: Some(ClusterId(8)), ..of(20, false) };
        assert_eq!(found(&members, other), [0; 0], "another cluster's");
        let replaced = Hello { voters: vec![("b".to_owned(), 20)], ..joined };
        assert_eq!(found(&members, replaced), [0; 0], "a voter of before");
        assert_eq!(found(&members, Hello { role: Role::Queue, ..of(20, false) }), [0; 0]);
        members.learners = named(&[(20, "b"), (21, "b"), (30, "c")]);
        assert_eq!(found(&members, of(20, true)), [2], "half way");
        assert_eq!(stale_learners(&members, "b", 20), BTreeSet::from([21]));
        // A stale learner is removed only after the node's current instance has become a voter.
        let mut now = hello("b", &ALL);
        now.raft_id = 20;
        assert_eq!(find_leftover_learners(&members, [&now]), BTreeSet::new());
        members.voters = BTreeMap::from([(20, "b".to_owned())]);
        assert_eq!(find_leftover_learners(&members, [&now]), BTreeSet::from([21]));
    }

    #[test]
    fn nodes_with_overlapping_peer_lists_never_both_initialize() {
        // Every way to give three of four nodes a list of two peers each.
        let names = ["a", "b", "c", "d"];
        for lists in 0..(1 << 12) {
            let list_of = |i: usize| -> BTreeSet<usize> {
                (0..4).filter(|j| *j == i || lists >> (i * 3 + j % 3) & 1 == 1).collect()
            };
            let greet = |i: usize| {
                let members: Vec<String> =
                    list_of(i).iter().map(|j| format!("{}:1", names[*j])).collect();
                hello(names[i], &members.iter().map(String::as_str).collect::<Vec<_>>())
            };
            let winners: Vec<usize> = (0..4)
                .filter(|&i| {
                    let peers: Vec<PeerAnswer> = list_of(i)
                        .into_iter()
                        .filter(|j| *j != i)
                        .map(|j| answer(names[j], greet(j)))
                        .collect();
                    decide(&greet(i), &peers) == Decision::Initialize
                })
                .collect();
            for pair in winners.windows(2) {
                assert!(list_of(pair[0]).is_disjoint(&list_of(pair[1])), "{lists:b} {winners:?}");
            }
        }
    }
}
