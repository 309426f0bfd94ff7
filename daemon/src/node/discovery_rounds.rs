//! Discovery rounds: chooses the nodes to send hellos to, and processes their answers.

use std::collections::BTreeSet;

use dsync_core::node::Hello;
use dsync_core::raft::formation::PeerAnswer;

use super::{RoleService, info};
use crate::raft::RaftGroup;

/// Maximum number of nodes per role that get a hello only because other nodes reported them.
const REPORTED_NODES_MAX: usize = 16;
/// Maximum number of consecutive extra rounds for contacting newly reported nodes.
const EXTRA_ROUNDS_MAX: usize = 2;

impl RoleService {
    /// Runs a discovery round: sends hellos to all nodes, and then acts on their answers.
    pub async fn run_discovery_round(&self) {
        let parts = &*self.parts;
        let first = self.send_hellos().await;
        self.exchange_tokens().await;
        let (me, mut answers) = self.contact_untried_addresses().await.unwrap_or(first);
        if info::guesses_address(&parts.me.settings) {
            let config = &parts.me.config;
            let listed = if config.has_join_addresses() {
                parts.discovery.answers_from(config.seed_addresses())
            } else {
                parts.discovery.answers()
            };
            parts.discovery.learn_address(&me, &listed).await;
        }
        parts.nodes.merge([self.own_directory_entry()]);
        self.follow_other_roles();
        // If the leader's own address has changed, it sends itself a hello there. A member's new
        // address is only recorded after the member has answered at it.
        let has_moved =
            parts.storage.voters().get(&me.raft_id).is_some_and(|it| it.address != me.address);
        if has_moved && parts.storage.raft().is_some_and(RaftGroup::is_leader) {
            answers.push(Box::pin(parts.discovery.exchange_hellos_once(&me.address, &me)).await);
        }
        if let Some(raft) = parts.storage.raft() {
            raft.engine().record_outdated_peers(&parts.discovery.outdated_peers());
        }
        parts.storage.process_discovery_answers(&me, &answers).await;
        parts.storage.advance_redis_format_upgrade(&parts.discovery).await;
    }

    /// Updates the nodes that requests for other roles are forwarded to.
    fn follow_other_roles(&self) {
        let parts = &*self.parts;
        let before = self.other_role_voter_addresses();
        if let Err(error) = self.update_forwarding_targets() {
            tracing::debug!(%error, "cannot save in DATA_DIR which clusters this node serves");
        }
        parts.nodes.keep(self.nodes_exempt_from_expiry());
        // Forget voters that were removed. Otherwise they would count as down for a minute.
        for gone in before
            .difference(&self.other_role_voter_addresses())
            .filter_map(|address| parts.nodes.find(address))
        {
            parts.nodes.forget_departed_node(gone.node.as_str(), &gone.address);
        }
    }

    /// Synchronises access tokens with the other nodes. In a process with several roles, only one
    /// role does this, because they share their tokens.
    async fn exchange_tokens(&self) {
        let parts = &*self.parts;
        if let Some(security) =
            parts.security.as_ref().filter(|_| parts.me.config.runs_process_wide_tasks())
        {
            security.exchange_tokens(&parts.discovery.connections()).await;
        }
    }

    /// Runs up to [`EXTRA_ROUNDS_MAX`] more discovery rounds while some known addresses have not
    /// been tried, because those nodes must be asked before a cluster is founded or chosen.
    ///
    /// Returns the last round's result, or `None` if no round was needed.
    pub(super) async fn contact_untried_addresses(&self) -> Option<(Hello, Vec<PeerAnswer>)> {
        let mut last = None;
        for _ in 0..EXTRA_ROUNDS_MAX {
            let me = self.own_hello().await;
            let cluster = self.parts.me.config.cluster.iter().cloned();
            if self
                .extra_discovery_addresses(&me)
                .into_iter()
                .chain(cluster)
                .all(|address| self.parts.discovery.has_attempted_hello(&address))
            {
                break;
            }
            last = Some(self.send_hellos().await);
        }
        last
    }

    /// Sends a hello to all nodes. Returns this node's hello, and the answers relevant to its role.
    pub(super) async fn send_hellos(&self) -> (Hello, Vec<PeerAnswer>) {
        let parts = &*self.parts;
        let me = self.own_hello().await;
        let members: BTreeSet<String> = parts.storage.member_names().into_iter().collect();
        if let Some((peers, raft)) = self.effective_peers().zip(parts.storage.raft()) {
            let mut gone = parts.discovery.replace_peers(peers);
            let roster = raft.roster();
            // Forget only the former peers that joined the cluster and were then removed. The
            // others may still be running, at a new address or waiting to be added.
            gone.retain(|hello| hello.cluster.is_some() && roster.has_removed_id(hello.raft_id));
            parts.nodes.keep(self.nodes_exempt_from_expiry());
            parts.nodes.forget(&gone);
            parts.nodes.hide_stopped_non_members(roster, members.clone(), me.role);
        }
        parts
            .discovery
            .run_hello_round(
                &me,
                &members,
                self.discovered_addresses(),
                self.extra_discovery_addresses(&me),
            )
            .await;
        // Of the additional nodes, consider only those with this node's role. While this node has
        // no cluster, also ignore those that have none either.
        let matters = |answer: &PeerAnswer| {
            answer
                .hello
                .as_ref()
                .is_ok_and(|it| it.role == me.role && (me.initialized || !it.voters.is_empty()))
        };
        let mut answers = parts.discovery.answers();
        answers.extend(parts.discovery.seed_answers().into_iter().filter(matters));
        (me, answers)
    }

    /// Returns the addresses to contact in addition to the peers. Unlike peers, these nodes are not
    /// reported as missing if they do not answer.
    fn extra_discovery_addresses(&self, me: &Hello) -> BTreeSet<String> {
        let parts = &*self.parts;
        let members = self.parts.storage.member_names();
        let mut seeds: BTreeSet<String> =
            parts.me.config.seed_addresses().cloned().chain(self.former_peers()).collect();
        for role in self.other_roles().chain([me.role]) {
            let reported = parts.nodes.nodes_with_role(role).into_iter().take(REPORTED_NODES_MAX);
            parts.nodes.with_clusters(|all, now| {
                // Skip nodes of another cluster. Sending them hellos would keep the two clusters in
                // contact after the misconfiguration was fixed.
                let is_foreign = |address: &str| {
                    all.at(address)
                        .is_some_and(|it| it.cluster.is_some() && it.cluster != me.cluster)
                };
                if role == me.role && me.initialized {
                    let namesakes = reported
                        .filter(|entry| members.iter().any(|name| name == entry.node.as_str()));
                    seeds.extend(
                        namesakes.map(|entry| entry.address).filter(|address| !is_foreign(address)),
                    );
                    return;
                }
                seeds.extend(all.chosen_cluster_voters(role).cloned());
                if role == me.role || !all.is_reachable(now, role) {
                    seeds.extend(
                        reported.map(|entry| entry.address).chain(all.voters(now, role, None)),
                    );
                }
            });
        }
        seeds.remove(&me.address);
        seeds
    }

    /// Returns the entries of PEER_ADDRESSES that are not a member's recorded address.
    ///
    /// They are still contacted for two reasons. If all members move at the same time, only their
    /// configuration has the new addresses. And a removed node that restarts with no data and its
    /// old configuration must learn of this cluster before it founds another.
    pub(crate) fn former_peers(&self) -> Vec<String> {
        let Some(peers) = self.effective_peers() else { return Vec::new() };
        self.parts.me.config.peers.iter().filter(|it| !peers.contains(it)).cloned().collect()
    }

    /// Returns the addresses of the voters in the clusters that this node forwards requests to.
    fn other_role_voter_addresses(&self) -> BTreeSet<String> {
        self.parts.nodes.with_clusters(|all, _| {
            self.other_roles().flat_map(|role| all.chosen_cluster_voters(role)).cloned().collect()
        })
    }

    /// Returns the nodes that the directory must never forget: the names of the members, and the
    /// addresses of configured nodes and (with `JOIN`) of the other roles' voters.
    fn nodes_exempt_from_expiry(&self) -> BTreeSet<String> {
        let parts = &*self.parts;
        let config = &self.parts.me.config;
        let peers = self.effective_peers().unwrap_or_else(|| config.peers.clone());
        let mut all: BTreeSet<String> =
            parts.storage.member_names().into_iter().chain(peers).collect();
        all.extend(config.cluster.iter().cloned());
        if config.has_join_addresses() {
            all.extend(self.other_role_voter_addresses());
        }
        all
    }
}
