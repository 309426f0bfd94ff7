//! A round of greetings: whom a node greets, and what it does with the answers.

use std::collections::BTreeSet;

use dsync_core::node::Hello;
use dsync_core::raft::formation::PeerAnswer;

use super::{NodeService, info};
use crate::raft::RaftGroup;

/// Maximum number of nodes of one role that are greeted because others have told of them.
const TOLD_OF_MAX: usize = 16;
/// Maximum number of such greetings in a row.
const STEPS_MAX: usize = 2;

impl NodeService {
    /// Greets all nodes, and then acts on their answers.
    pub async fn greet_round(&self) {
        let parts = &*self.parts;
        let first = self.greet().await;
        self.exchange_tokens().await;
        let (me, mut answers) = self.greet_told_of().await.unwrap_or(first);
        if info::guesses_address(&parts.me.settings) {
            let config = &parts.me.config;
            let listed = if config.joins() {
                parts.greeter.answers_of(config.seeds())
            } else {
                parts.greeter.answers()
            };
            parts.greeter.learn_address(&me, &listed).await;
        }
        parts.nodes.merge([self.entry_of_mine()]);
        let before = self.served_voters();
        if let Err(error) = self.settle_clusters() {
            tracing::debug!(%error, "cannot save in DATA_DIR which clusters this node serves");
        }
        parts.nodes.keep(self.belonging());
        // They were removed, and would count as down for a minute.
        for gone in
            before.difference(&self.served_voters()).filter_map(|address| parts.nodes.find(address))
        {
            parts.nodes.leave(gone.node.as_str(), &gone.address);
        }
        // A leader that has moved checks its new address, as it does those of others.
        let has_moved =
            parts.storage.voters().get(&me.raft_id).is_some_and(|it| it.address != me.address);
        if has_moved && parts.storage.raft().is_some_and(RaftGroup::leads) {
            answers.push(Box::pin(parts.greeter.meet(&me.address, &me)).await);
        }
        parts.storage.step(&me, &answers).await;
        parts.storage.settle(&parts.greeter).await;
    }

    /// The roles of a process share their tokens, so one does this for all.
    async fn exchange_tokens(&self) {
        let parts = &*self.parts;
        if let Some(security) = parts.security.as_ref().filter(|_| parts.me.config.is_first_role())
        {
            security.exchange_tokens(&parts.greeter.connections()).await;
        }
    }

    /// Greets again if others have told of further nodes: no cluster is founded or chosen before those were asked.
    pub(super) async fn greet_told_of(&self) -> Option<(Hello, Vec<PeerAnswer>)> {
        let mut last = None;
        for _ in 0..STEPS_MAX {
            let (me, cluster) =
                (self.hello_of_mine().await, self.parts.me.config.cluster.iter().cloned());
            if self
                .seeds(&me)
                .into_iter()
                .chain(cluster)
                .all(|address| self.parts.greeter.has_tried(&address))
            {
                break;
            }
            last = Some(self.greet().await);
        }
        last
    }

    /// Returns this node's greeting, and the answers that concern its own role.
    pub(super) async fn greet(&self) -> (Hello, Vec<PeerAnswer>) {
        let (parts, me) = (&*self.parts, self.hello_of_mine().await);
        let members: BTreeSet<String> = parts.storage.names().into_iter().collect();
        if let Some((peers, raft)) = self.peers_in_force().zip(parts.storage.raft()) {
            let (mut gone, roster) = (parts.greeter.follow(peers), raft.roster());
            // Others have moved, or wait to be added; and one that has never joined does not ask about its removal.
            gone.retain(|hello| hello.cluster.is_some() && roster.has_removed_id(hello.raft_id));
            parts.nodes.keep(self.belonging());
            parts.nodes.forget(&gone);
            parts.nodes.hide(roster, members.clone(), me.role);
        }
        parts.greeter.round(&me, &members, self.beside(), self.seeds(&me)).await;
        // To a node without a cluster, a stranger matters only if it has one.
        let matters = |answer: &PeerAnswer| {
            answer
                .hello
                .as_ref()
                .is_ok_and(|it| it.role == me.role && (me.initialized || !it.voters.is_empty()))
        };
        let mut answers = parts.greeter.answers();
        answers.extend(parts.greeter.answers_of_seeds().into_iter().filter(matters));
        (me, answers)
    }

    /// The addresses that are greeted although no node is missed there.
    fn seeds(&self, me: &Hello) -> BTreeSet<String> {
        let (parts, members) = (&*self.parts, self.parts.storage.names());
        let mut seeds: BTreeSet<String> =
            parts.me.config.seeds().cloned().chain(self.former_peers()).collect();
        for role in self.other_roles().chain([me.role]) {
            let told_of = parts.nodes.of_role(role).into_iter().take(TOLD_OF_MAX);
            parts.nodes.clusters(|all, now| {
                // Greeting another cluster would keep the two in touch after the mistake was mended.
                let is_foreign = |address: &str| {
                    all.at(address)
                        .is_some_and(|it| it.cluster.is_some() && it.cluster != me.cluster)
                };
                if role == me.role && me.initialized {
                    let namesakes = told_of
                        .filter(|entry| members.iter().any(|name| name == entry.node.as_str()));
                    seeds.extend(
                        namesakes.map(|entry| entry.address).filter(|address| !is_foreign(address)),
                    );
                    return;
                }
                seeds.extend(all.served_voters(role).cloned());
                if role == me.role || !all.is_reached(now, role) {
                    seeds.extend(
                        told_of.map(|entry| entry.address).chain(all.voters(now, role, None)),
                    );
                }
            });
        }
        seeds.remove(&me.address);
        seeds
    }

    /// The addresses of PEER_ADDRESSES at which no member is any more. If all members have moved at once, only their
    /// files know where they are. And a removed node that is started empty, with its old file, must hear of this
    /// cluster before it founds another.
    pub(crate) fn former_peers(&self) -> Vec<String> {
        let Some(peers) = self.peers_in_force() else { return Vec::new() };
        self.parts.me.config.peers.iter().filter(|it| !peers.contains(it)).cloned().collect()
    }

    /// The addresses of the voters of the other roles.
    fn served_voters(&self) -> BTreeSet<String> {
        self.parts.nodes.clusters(|all, _| {
            self.other_roles().flat_map(|role| all.served_voters(role)).cloned().collect()
        })
    }

    /// Nodes that are never forgotten: members by name, configured nodes and the voters of other roles by address.
    fn belonging(&self) -> BTreeSet<String> {
        let (parts, config) = (&*self.parts, &self.parts.me.config);
        let peers = self.peers_in_force().unwrap_or_else(|| config.peers.clone());
        let mut all: BTreeSet<String> = parts.storage.names().into_iter().chain(peers).collect();
        all.extend(config.cluster.iter().cloned());
        if config.joins() {
            all.extend(self.served_voters());
        }
        all
    }
}
