//! The other nodes of this node's Raft group, where they differ from its PEER_ADDRESSES.

use dsync::api::{AdminReply, Setting};
use dsync_core::Code;
use dsync_core::config::Address;
use dsync_core::doctor::{Condition, ExitReport, Explanation, Fix, PEERS_IN_FORCE, Problem};
use dsync_core::error::Fault;
use dsync_core::node::Hello;
use dsync_core::raft::admission::{NAME_PEERS, NO_PEERS};
use dsync_core::raft::change::MemberRequest;
use dsync_core::raft::formation::PeerAnswer;

use super::NodeService;
use crate::raft::Wanted;
use crate::task::join_few;

/// Maximum number of nodes in one request.
const NODES_MAX: usize = 16;
/// Maximum number of removed members in a report.
const REMOVED_MAX: usize = 32;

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
                let answers =
                    join_few(nodes.iter().map(|node| self.meet_newcomer(node, &me))).await;
                let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
                self.replace_namesakes(&me, &answers).await;
                storage.require_raft()?.change(Wanted::Added(&answers), &me, &peers).await
            }
        };
        list.map(|list| AdminReply::Members(Box::new(list)))
    }

    /// Gives nodes the seats of dead voters of their names: one whose `JOIN` no longer answers cannot come forward.
    async fn replace_namesakes(&self, me: &Hello, answers: &[PeerAnswer]) {
        let Some(raft) = self.parts.storage.raft() else { return };
        for hello in answers.iter().filter_map(|answer| answer.hello.as_ref().ok()) {
            // Whatever this refuses is added, or refused, like any other node.
            drop(raft.replace(hello.node.as_str(), me, answers).await);
        }
    }

    /// Greets a node that has come forward. With `JOIN`, whose machines may all have gone, any address is tried;
    /// but the caller does not learn what else listens there.
    async fn meet_newcomer(&self, given: &str, me: &Hello) -> Result<PeerAnswer, Fault> {
        let (parts, config) = (&*self.parts, &self.parts.me.config);
        if let Some(entry) = parts.nodes.find(given) {
            return Ok(parts.greeter.meet(&entry.address, me).await);
        }
        if let Some(address) = Address::parse(given).ok().filter(|_| config.joins())
            && let Ok(hello) = parts.greeter.meet(&address.to_string(), me).await.hello
        {
            return Ok(parts.greeter.meet(&hello.address, me).await);
        }
        let members = parts.storage.names();
        let others = parts.nodes.of_role(config.role).into_iter();
        let others = others.filter(|entry| members.iter().all(|name| name != entry.node.as_str()));
        let waiting: Vec<_> =
            others.map(|entry| format!("{} at {}", entry.node, entry.address)).collect();
        let hint = if waiting.is_empty() {
            let join =
                if config.joins() { config.join.join(",") } else { config.advertise.clone() };
            format!(
                "start it with an empty DATA_DIR, the cluster's secret, and JOIN={join}; or name its role"
            )
        } else {
            format!("these have: {}", waiting.join(", "))
        };
        let text = format!("no node {given:?} has greeted the {} nodes", config.role);
        Err(Fault::new(Code::NotFound, text).hint(hint))
    }

    /// The addresses of the other members, where the node's file does not say them: it has `JOIN`, or one was added or
    /// removed since. Before there is a cluster, they are those that may become its founders.
    pub(crate) fn peers_in_force(&self) -> Option<Vec<String>> {
        let (parts, config) = (&*self.parts, &self.parts.me.config);
        let raft =
            parts.storage.raft().filter(|raft| config.joins() || raft.roster().is_edited())?;
        let members = raft.addresses();
        if !members.is_empty() {
            let others = members.into_iter().filter(|(node, _)| *node != config.node_id);
            return Some(others.map(|(_, address)| address).collect());
        }
        let voters = parts.nodes.clusters(|all, now| all.voters(now, config.role, None));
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
        let founders = parts.greeter.answers_of(config.seeds()).into_iter().filter(may_found);
        Some(founders.map(|answer| answer.address).collect())
    }

    /// The same for the doctor, which compares the nodes' lists.
    pub(super) fn peers_as_setting(&self) -> Option<Setting> {
        let (key, source) = (PEERS_IN_FORCE.to_owned(), "Raft log".to_owned());
        Some(Setting { key, value: self.peers_in_force()?.join(","), source })
    }

    /// This node's file is from the time when it was alone.
    pub(super) fn outdated_file(&self) -> Option<Problem> {
        let config = &self.parts.me.config;
        let peers = self.peers_in_force().filter(|peers| !peers.is_empty())?;
        let fix = Fix::restart(if config.has_all_roles {
            format!("set JOIN={},{}", config.advertise, peers.join(","))
        } else {
            format!("{NAME_PEERS} (JOIN={})", peers.join(","))
        });
        (config.peers.is_empty() && !config.joins())
            .then(|| Problem::warning("DS-RAFT-017", NO_PEERS).fix(fix))
    }

    /// A process with all roles runs until it is removed from all, because the other groups may need its vote for that.
    pub(super) fn half_removed(&self) -> Option<Problem> {
        let (config, raft) = (&self.parts.me.config, self.parts.storage.raft()?);
        (config.has_all_roles && raft.removal().is_cancelled()).then(|| {
            let what =
                format!("it was removed from the {} nodes, but not from all roles", config.role);
            Problem::failure("DS-RAFT-016", what)
                .fix(format!("dsctl cluster remove {}", config.node_id))
        })
    }

    /// The members that were removed, for the doctor: files may still list them.
    pub(super) fn removed_members(&self) -> Vec<ExitReport> {
        let Some(raft) = self.parts.storage.raft() else { return Vec::new() };
        let (roster, members) = (raft.roster(), raft.addresses());
        let is_in_use = |node: &str, address: &str| {
            members.iter().any(|(name, at)| name == node || at == address)
        };
        let gone = roster.removed().map(|(node, address)| (node, address.unwrap_or_default()));
        let report = |(node, address): (&str, &str)| ExitReport {
            node: node.to_owned(),
            role: self.parts.me.config.role,
            address: address.to_owned(),
            // Any last words from that address are later.
            ms_ago: u64::MAX,
            reason: Explanation::new("it was removed from its cluster").of(Condition::Removed),
        };
        gone.filter(|(node, address)| !is_in_use(node, address))
            .take(REMOVED_MAX)
            .map(report)
            .collect()
    }
}
