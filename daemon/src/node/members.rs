//! The other nodes of this node's Raft group, where they differ from its PEER_ADDRESSES.

use dsync::api::{AdminReply, Setting};
use dsync_core::Code;
use dsync_core::doctor::{Fix, PEERS_IN_FORCE, Problem};
use dsync_core::error::Fault;
use dsync_core::node::Hello;
use dsync_core::raft::admission::{NAME_PEERS, NO_PEERS};
use dsync_core::raft::change::MemberRequest;
use dsync_core::raft::formation::PeerAnswer;

use super::NodeService;
use crate::raft::{RaftGroup, Wanted};
use crate::task::join_few;

/// Maximum number of nodes in one request, and of strangers that a new node asks.
const NODES_MAX: usize = 16;

impl NodeService {
    /// Answers a request about the members, at the leader.
    pub(super) async fn change_members(&self, request: MemberRequest) -> Result<AdminReply, Fault> {
        let (storage, greeter) = (&self.parts.storage, &self.parts.greeter);
        let (me, peers) = match &request {
            // A newcomer may have greeted only a follower so far.
            MemberRequest::Add(_) => self.greet().await,
            MemberRequest::Show | MemberRequest::Remove(_) => {
                (self.hello_of_mine().await, greeter.answers())
            }
        };
        let list = match request {
            MemberRequest::Add(nodes) | MemberRequest::Remove(nodes)
                if !(1..=NODES_MAX).contains(&nodes.len()) =>
            {
                return Err(Fault::new(
                    Code::InvalidArgument,
                    format!("name 1 to {NODES_MAX} nodes"),
                ));
            }
            MemberRequest::Show => {
                storage.require_raft()?.change(Wanted::Nothing, &me, &peers).await
            }
            MemberRequest::Remove(nodes) => {
                storage.require_raft()?.change(Wanted::Removed(&nodes), &me, &peers).await
            }
            MemberRequest::Add(nodes) => {
                let addresses = nodes.iter().map(|node| self.address_of_newcomer(node));
                let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
                let answers =
                    join_few(addresses.iter().map(|address| greeter.meet(address, &me))).await;
                storage.require_raft()?.change(Wanted::Added(&answers), &me, &peers).await
            }
        };
        list.map(|list| AdminReply::Members(Box::new(list)))
    }

    /// Only a node that has come forward: a request must not make this one connect to other addresses.
    fn address_of_newcomer(&self, given: &str) -> Result<String, Fault> {
        let (parts, config) = (&*self.parts, &self.parts.me.config);
        parts.nodes.find(given).map(|entry| entry.address).ok_or_else(|| {
            let members = parts.storage.names();
            let others = parts.nodes.of_role(config.role).into_iter();
            let others =
                others.filter(|entry| members.iter().all(|name| name != entry.node.as_str()));
            let waiting: Vec<_> =
                others.map(|entry| format!("{} at {}", entry.node, entry.address)).collect();
            let hint = if waiting.is_empty() {
                format!("start it with an empty DATA_DIR, the cluster's secret, and PEER_ADDRESSES={}; or name its role", config.advertise)
            } else {
                format!("these have: {}", waiting.join(", "))
            };
            Fault::new(
                Code::NotFound,
                format!("no node {given:?} has greeted the {} nodes", config.role),
            )
            .hint(hint)
        })
    }

    /// The addresses of the other members, once one was added or removed: the node's file may be older.
    pub(crate) fn peers_in_force(&self) -> Option<Vec<String>> {
        let (members, me) =
            (self.parts.storage.raft()?.edited_members()?, &self.parts.me.config.node_id);
        Some(
            members
                .into_iter()
                .filter(|(node, _)| node != me)
                .map(|(_, address)| address)
                .collect(),
        )
    }

    /// The same for the doctor, which compares the nodes' lists.
    pub(super) fn peers_as_setting(&self) -> Option<Setting> {
        let (key, source) = (PEERS_IN_FORCE.to_owned(), "Raft log".to_owned());
        Some(Setting { key, value: self.peers_in_force()?.join(","), source })
    }

    /// This node's file is from the time when it was alone.
    pub(super) fn outdated_file(&self) -> Option<Problem> {
        let peers = self.peers_in_force().filter(|peers| !peers.is_empty())?;
        let fix = Fix::restart(format!("{NAME_PEERS} (PEER_ADDRESSES={})", peers.join(",")));
        self.parts
            .me
            .config
            .peers
            .is_empty()
            .then(|| Problem::warning("DS-RAFT-017", NO_PEERS).fix(fix))
    }

    /// Further answers for the decisions after a round of greetings.
    pub(super) async fn further_answers(
        &self,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Vec<PeerAnswer> {
        let parts = &*self.parts;
        if me.initialized {
            // A leader that has moved checks its new address, as it does those of others.
            let has_moved =
                parts.storage.voters().get(&me.raft_id).is_some_and(|it| it.address != me.address);
            return if has_moved && parts.storage.raft().is_some_and(RaftGroup::leads) {
                vec![parts.greeter.meet(&me.address, me).await]
            } else {
                Vec::new()
            };
        }
        // A node founds no cluster while anybody that it knows is in one.
        let is_peer = |address: &str| peers.iter().any(|peer| peer.address == address);
        let known = parts.nodes.of_role(me.role).into_iter();
        let others =
            known.filter(|entry| entry.node != me.node && !is_peer(&entry.address)).take(NODES_MAX);
        let mut answers =
            join_few(others.map(async |entry| parts.greeter.meet(&entry.address, me).await)).await;
        answers.retain(|one| {
            one.hello.as_ref().is_ok_and(|hello| hello.role == me.role && !hello.voters.is_empty())
        });
        answers
    }
}
