//! Changes the members of this node's Raft group, and handles members that differ from
//! PEER_ADDRESSES.

use dsync::api::{AdminReply, Setting};
use dsync_core::Code;
use dsync_core::config::Address;
use dsync_core::node::Hello;
use dsync_core::problem::{
    CheckId, Condition, ExitReport, Explanation, Fix, PEERS_IN_FORCE, Problem,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::change::MemberRequest;
use dsync_core::raft::formation::PeerAnswer;

use super::RoleService;
use crate::raft::Wanted;
use crate::task::join_few;

/// Maximum number of nodes in one request.
const NODES_MAX: usize = 16;
/// Maximum number of removed members in a report.
const REMOVED_MAX: usize = 32;

impl RoleService {
    /// Handles a request to list, add or remove Raft members. Runs on the leader.
    pub(super) async fn change_members(
        &self,
        request: MemberRequest,
    ) -> Result<AdminReply, CausedFault> {
        let storage = &self.parts.storage;
        let me = match &request {
            // Run discovery first, because a new node may have contacted only a follower so far,
            // and a member may have just restarted with another list.
            MemberRequest::Add(_) | MemberRequest::Remove(_) => self.send_hellos().await.0,
            MemberRequest::Show => self.own_hello().await,
        };
        let peers = self.parts.discovery.last_hellos();
        let list = match request {
            MemberRequest::Add(nodes) | MemberRequest::Remove(nodes)
                if !(1..=NODES_MAX).contains(&nodes.len()) =>
            {
                return Err(CausedFault::new(
                    Code::InvalidArgument,
                    format!("specify 1 to {NODES_MAX} nodes"),
                ));
            }
            MemberRequest::Show => {
                storage.require_raft()?.change_members(Wanted::Nothing, &me, &peers).await
            }
            MemberRequest::Remove(nodes) => {
                storage.require_raft()?.change_members(Wanted::Removed(&nodes), &me, &peers).await
            }
            MemberRequest::Add(nodes) => {
                let answers =
                    join_few(nodes.iter().map(|node| self.contact_new_member(node, &me))).await;
                let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
                self.replace_same_name_voters(&me, &answers).await;
                storage.require_raft()?.change_members(Wanted::Added(&answers), &me, &peers).await
            }
        };
        list.map(|list| AdminReply::Members(Box::new(list)))
    }

    /// Lets each new node replace a dead voter of the same name. The automatic replacement cannot
    /// be relied on here, because a node whose `JOIN` addresses are all down cannot announce
    /// itself.
    async fn replace_same_name_voters(&self, me: &Hello, answers: &[PeerAnswer]) {
        let Some(raft) = self.parts.storage.raft() else { return };
        for hello in answers.iter().filter_map(|answer| answer.hello.as_ref().ok()) {
            // If the replacement is refused, the node goes through the normal steps for adding it.
            drop(raft.replace_voter(hello.node.as_str(), me, answers).await);
        }
    }

    /// Sends a hello to a node that is to be added.
    ///
    /// Normally the node must already be known to this one. If this node uses `JOIN`, an unknown
    /// address is tried too, because all nodes listed in `JOIN` may be gone. The error then does
    /// not reveal whether something else listens at that address.
    async fn contact_new_member(&self, given: &str, me: &Hello) -> Result<PeerAnswer, CausedFault> {
        let parts = &*self.parts;
        let config = &self.parts.me.config;
        if let Some(entry) = parts.nodes.find(given) {
            return Ok(parts.discovery.exchange_hellos_once(&entry.address, me).await);
        }
        if let Some(address) = Address::parse(given).ok().filter(|_| config.has_join_addresses())
            && let Ok(hello) =
                parts.discovery.exchange_hellos_once(&address.to_string(), me).await.hello
        {
            return Ok(parts.discovery.exchange_hellos_once(&hello.address, me).await);
        }
        let members = parts.storage.member_names();
        let others = parts.nodes.nodes_with_role(config.role).into_iter();
        let others = others.filter(|entry| members.iter().all(|name| name != entry.node.as_str()));
        let waiting: Vec<_> =
            others.map(|entry| format!("{} at {}", entry.node, entry.address)).collect();
        let hint = if waiting.is_empty() {
            let join = if config.has_join_addresses() {
                config.join.join(",")
            } else {
                config.advertise.clone()
            };
            format!(
                "start the node with an empty DATA_DIR, the cluster's secret, and JOIN={join}; if the node has a different role, specify that role"
            )
        } else {
            format!("known nodes that are not members: {}", waiting.join(", "))
        };
        let text = format!("no node {given:?} has contacted the {} nodes", config.role);
        Err(CausedFault::new(Code::NotFound, text).hint(hint))
    }

    /// Returns the addresses of the other members if the configuration does not determine them,
    /// because the node uses `JOIN` or the membership has changed. Before a cluster exists, returns
    /// the addresses of its potential founders.
    pub(crate) fn effective_peers(&self) -> Option<Vec<String>> {
        let parts = &*self.parts;
        let config = &self.parts.me.config;
        let raft = parts
            .storage
            .raft()
            .filter(|raft| config.has_join_addresses() || raft.roster().is_edited())?;
        let members = raft.addresses();
        if !members.is_empty() {
            let others = members.into_iter().filter(|(node, _)| *node != config.node_id);
            return Some(others.map(|(_, address)| address).collect());
        }
        let voters = parts.nodes.with_clusters(|all, now| all.voters(now, config.role, None));
        if !voters.is_empty() {
            return Some(
                voters.into_iter().filter(|address| *address != config.advertise).collect(),
            );
        }
        let may_found = |answer: &PeerAnswer| {
            answer
                .hello
                .as_ref()
                .ok()
                .is_none_or(|it| it.role == config.role && it.raft_id != parts.me.raft_id)
        };
        let founders =
            parts.discovery.answers_from(config.seed_addresses()).into_iter().filter(may_found);
        Some(founders.map(|answer| answer.address).collect())
    }

    /// Returns the effective peers as a setting, so that the doctor can compare the nodes' lists.
    pub(super) fn peers_as_setting(&self) -> Option<Setting> {
        let key = PEERS_IN_FORCE.to_owned();
        let source = "Raft log".to_owned();
        Some(Setting { key, value: self.effective_peers()?.join(","), source })
    }

    /// Returns a warning if this node has peers, but its configuration lists none because it was
    /// written for a single node.
    pub(super) fn outdated_config_problem(&self) -> Option<Problem> {
        let config = &self.parts.me.config;
        let peers = self.effective_peers().filter(|peers| !peers.is_empty())?;
        let fix = Fix::restart(if config.has_all_roles {
            format!("set JOIN={},{}", config.advertise, peers.join(","))
        } else {
            format!("replace PEER_ADDRESSES with JOIN={}", peers.join(","))
        });
        let text = "it has no JOIN, and its PEER_ADDRESSES is empty, so if it loses its disk and no \
                    member reaches it, it creates a second cluster";
        (config.peers.is_empty() && !config.has_join_addresses())
            .then(|| Problem::warning(CheckId::PeersConfigured, text).fix(fix))
    }

    /// Returns a problem if a process with all roles was removed from this role's Raft group. The
    /// process keeps running until it is removed from every group, because the other groups may
    /// need its vote to commit the removal.
    pub(super) fn partial_removal_problem(&self) -> Option<Problem> {
        let config = &self.parts.me.config;
        let raft = self.parts.storage.raft()?;
        (config.has_all_roles && raft.removal().is_cancelled()).then(|| {
            let what = format!(
                "this node was removed from the {} nodes, but not from all roles",
                config.role
            );
            Problem::failure(CheckId::MembershipChange, what)
                .fix(format!("dsctl cluster remove {}", config.node_id))
        })
    }

    /// Returns up to [`REMOVED_MAX`] removed members whose names and addresses have not been
    /// reused. The doctor needs them because configuration files may still list them.
    pub(super) fn removed_members(&self) -> Vec<ExitReport> {
        let Some(raft) = self.parts.storage.raft() else { return Vec::new() };
        let roster = raft.roster();
        let members = raft.addresses();
        let is_in_use = |node: &str, address: &str| {
            members.iter().any(|(name, at)| name == node || at == address)
        };
        let gone = roster.removed().map(|(node, address)| (node, address.unwrap_or_default()));
        let report = |(node, address): (&str, &str)| ExitReport {
            node: node.to_owned(),
            role: self.parts.me.config.role,
            address: address.to_owned(),
            // Use the maximum age, so that any real exit report from that address is newer.
            ms_ago: u64::MAX,
            reason: Explanation::new("it was removed from its cluster")
                .with_condition(Condition::Removed),
        };
        gone.filter(|(node, address)| !is_in_use(node, address))
            .take(REMOVED_MAX)
            .map(report)
            .collect()
    }
}
