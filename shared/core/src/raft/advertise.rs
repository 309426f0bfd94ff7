//! Detects the address that other nodes use for this node, if NODE_ADVERTISE is not set.
//!
//! A node that listens on all addresses knows at best its host name, but others may have another
//! name in PEER_ADDRESSES, such as that of a Compose service. No cluster forms until all lists have
//! the same members.

use super::formation::PeerAnswer;
use crate::config::normalize_member_address;
use crate::node::Hello;

/// Returns the address that the peers use for this node, if it differs from the advertised one. A
/// list may be wrong, so the node must reach itself at that address before adopting it.
///
/// Before a cluster exists, every peer must have answered, and all must agree. So two lists with
/// different names for this node cannot both be accepted by all their members.
pub fn observed_address(me: &Hello, peers: &[PeerAnswer]) -> Option<String> {
    let answered = || peers.iter().filter_map(|peer| Some((peer, peer.hello.as_ref().ok()?)));
    // An address in the node's own list that leads back to the node.
    if let Some((peer, _)) = answered().find(|(_, hello)| is_itself(me, hello)) {
        return Some(peer.address.clone());
    }
    if !me.initialized && answered().count() < peers.len() {
        return None;
    }
    let mut names = answered().map(|(_, hello)| address_used_by(me, hello));
    let first = names.next()??;
    names.all(|name| name.as_ref() == Some(&first)).then_some(first)
}

/// Returns whether `hello` came from this very process.
pub fn is_itself(me: &Hello, hello: &Hello) -> bool {
    hello.node == me.node && hello.incarnation == me.incarnation && hello.raft_id == me.raft_id
}

/// Returns the address that `peer` appears to use for this node: the only one in its list that this
/// node does not list. Returns `None` if the peer lists this node's advertised address.
pub fn address_used_by(me: &Hello, peer: &Hello) -> Option<String> {
    let mine = normalize_member_address(&me.address);
    let theirs = normalize_member_address(&peer.address);
    if peer.role != me.role || peer.members.contains(&mine) {
        return None;
    }
    let mut unknown =
        peer.members.iter().filter(|one| **one != theirs && !me.members.contains(one));
    let first = unknown.next()?;
    unknown.next().is_none().then(|| first.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::format::Format;
    use crate::node::Role;
    use crate::protocol::name::Name;
    use crate::raft::formation::{Decision, decide, fingerprint};

    /// Returns the hello of a node that advertises `own` and has these peers.
    fn hello(node: &str, own: &str, peers: &[&str]) -> Hello {
        let members: Vec<String> = [own].iter().chain(peers).map(|one| (*one).to_owned()).collect();
        Hello {
            node: Name::parse("node", node).unwrap(),
            role: Role::Lock,
            address: own.to_owned(),
            incarnation: 1,
            version: String::new(),
            raft_id: xxhash_rust::xxh3::xxh3_64(node.as_bytes()),
            fingerprint: fingerprint(&members),
            members,
            initialized: false,
            cluster: None,
            voters: Vec::new(),
            directory: Vec::new(),
        }
    }

    fn answer(address: &str, hello: &Hello) -> PeerAnswer {
        PeerAnswer {
            address: address.to_owned(),
            hello: Ok(hello.clone()),
            format: Format::LATEST,
            is_outdated: false,
        }
    }

    /// The peer lists use service names that differ from the host names. Each node learns its
    /// service name, and then all lists agree.
    #[test]
    fn three_nodes_learn_their_service_names_from_peers() {
        const SERVICES: [&str; 3] = ["n1:1", "n2:2", "n3:3"];
        let peers = |at: usize| -> Vec<&str> {
            SERVICES.iter().enumerate().filter(|(i, _)| *i != at).map(|(_, one)| *one).collect()
        };
        let mut all: Vec<Hello> = (0..3)
            .map(|at| hello(["a", "b", "c"][at], ["4f:1", "5e:2", "6d:3"][at], &peers(at)))
            .collect();
        for at in [1, 0, 2] {
            let answers: Vec<PeerAnswer> =
                (0..3).filter(|i| *i != at).map(|i| answer(SERVICES[i], &all[i])).collect();
            let Decision::Wait(why) = decide(&all[at], &answers) else { panic!("{at}") };
            assert!(why.contains("NODE_ADVERTISE"), "{why}");
            assert_eq!(observed_address(&all[at], &answers).as_deref(), Some(SERVICES[at]));
            all[at] = hello(all[at].node.as_str(), SERVICES[at], &peers(at));
        }
        let answers = [answer("n2:2", &all[1]), answer("n3:3", &all[2])];
        assert_eq!(decide(&all[0], &answers), Decision::Initialize);
        assert_eq!(observed_address(&all[0], &answers), None, "it is known by what it tells");
    }

    #[test]
    fn ambiguous_or_unconfirmed_address_is_not_adopted() {
        let me = hello("a", "4f:1", &["n2:2", "n3:3"]);
        let second = hello("b", "n2:2", &["n1:1", "n3:3"]);
        let third = |peers: &[&str]| answer("n3:3", &hello("c", "n3:3", peers));
        let with = |other: PeerAnswer| observed_address(&me, &[answer("n2:2", &second), other]);
        assert_eq!(with(third(&["n1:1", "n2:2"])).as_deref(), Some("n1:1"));
        assert_eq!(with(third(&["other:1", "n2:2"])), None, "two names");
        assert_eq!(with(third(&["n1:1", "n2:2", "n4:4"])), None, "a longer list");
        assert_eq!(with(third(&["4f:1", "n2:2"])), None, "it has this one's own");
        let silent = PeerAnswer { hello: Err("refused".to_owned()), ..third(&[]) };
        assert_eq!(with(silent.clone()), None, "one has not said anything");
        let member = Hello { initialized: true, ..me.clone() };
        let known = observed_address(&member, &[answer("n2:2", &second), silent]);
        assert_eq!(known.as_deref(), Some("n1:1"), "the cluster is there: nothing is formed by it");
        let mut queue = second.clone();
        queue.role = Role::Queue;
        assert_eq!(
            observed_address(&me, &[answer("n2:2", &queue), third(&["n1:1", "n2:2"])]),
            None
        );
        // All nodes share one list, which includes this node's own address.
        let listed = hello("a", "4f:1", &["n1:1", "n2:2"]);
        assert_eq!(observed_address(&listed, &[answer("n1:1", &listed)]).as_deref(), Some("n1:1"));
    }
}
