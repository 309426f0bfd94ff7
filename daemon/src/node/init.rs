//! `cluster init`: carries out the plan of [`dsync_core::raft::founding`].
//!
//! The node that receives the request contacts every address in `JOIN`, and asks the first founder
//! of each role to act. That founder repeats the checks, stores a cluster id, initializes Raft with
//! all founders, and waits for a leader.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RequestHeader, RoleRequest};
use dsync_core::compat::format::Format;
use dsync_core::node::{Hello, Role, Standing};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::advertise::is_itself;
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::raft::founding::{self, Founders};
use dsync_core::{Code, Effect};
use tokio::time::{Instant, timeout_at};

use super::RoleService;
use crate::roles::leader::reply_deadline;
use crate::task::join_few;

/// Time between two checks whether the new cluster has a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum uptime before a node founds a cluster. This gives the members of an existing cluster
/// that list the node in `JOIN` time to contact it first.
const FOUNDER_UPTIME_MIN: Duration = Duration::from_millis(3_500);

impl RoleService {
    /// Asks the first founding member of each role to create that role's cluster.
    pub(super) async fn init(&self, until: Instant) -> Result<AdminReply, CausedFault> {
        let (_, plan) = self.choose_founding_members(until).await?;
        let asked = plan.iter().map(|Founders { role, first, .. }| async {
            let head = RequestHeader::default();
            let request = AdminRequest::Found(RoleRequest { role: *role });
            self.parts
                .forwarder
                .ask_node(&first.address, &head, request, reply_deadline(until))
                .await?
                .result
        });
        let mut done = Vec::new();
        let mut failed = None;
        for result in join_few(asked).await {
            match result {
                Ok(AdminReply::Done(text)) => done.push(text),
                other => failed = other.err().or(failed),
            }
        }
        match failed {
            None => Ok(AdminReply::Done(done.join("; "))),
            Some(fault) if done.is_empty() => Err(fault),
            Some(fault) => Err(fault.hint(format!(
                "{}; run the command again for the remaining roles",
                done.join("; ")
            ))),
        }
    }

    /// Founds the cluster of this node's role, and waits until it has a leader.
    pub(super) async fn create_cluster(
        &self,
        role: Role,
        until: Instant,
    ) -> Result<AdminReply, CausedFault> {
        tokio::time::sleep_until(self.parts.me.started + FOUNDER_UPTIME_MIN).await;
        let (me, plan) = self.choose_founding_members(until).await?;
        let is_mine = |founders: &Founders| {
            founders.role == role
                && founders.first.hello.as_ref().is_ok_and(|first| is_itself(&me, first))
        };
        let Founders { first, others, .. } = plan.into_iter().find(is_mine).ok_or_else(|| {
            CausedFault::new(
                Code::Conflict,
                format!("the {role} nodes have changed while their cluster was being founded"),
            )
            .hint("`dsctl cluster status` shows whether another request has founded it")
        })?;
        let raft = self.parts.storage.require_raft()?;
        let cluster = raft.create_cluster(&me, &others).await?;
        let until = reply_deadline(until);
        while !raft.has_leader() && Instant::now() < until {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        let founders = [first].into_iter().chain(others).filter_map(|answer| answer.hello.ok());
        let names: Vec<String> = founders.map(|hello| hello.node.to_string()).collect();
        let text = format!("founded the {role} cluster {cluster} with {}", names.join(", "));
        if !raft.has_leader() {
            let fault =
                CausedFault::new(Code::Timeout, format!("{text}, but it has no leader yet"));
            let hint = "do not initialize the cluster again; run `dsctl doctor cluster health` to \
                        check that the nodes can reach each other";
            return Err(CausedFault { effect: Effect::Done, retryable: false, ..fault.hint(hint) });
        }
        Ok(AdminReply::Done(text))
    }

    /// Fails before `until` if an address is silent. A caller that got no answer could not know that
    /// nothing was founded.
    async fn choose_founding_members(
        &self,
        until: Instant,
    ) -> Result<(Hello, Vec<Founders>), CausedFault> {
        let parts = &*self.parts;
        let me = self.own_hello().await;
        if !parts.me.config.has_join_addresses() {
            let text = format!(
                "{} has no JOIN: its cluster forms automatically from PEER_ADDRESSES",
                me.node
            );
            return Err(CausedFault::new(Code::Conflict, text)
                .hint("`dsctl cluster status` shows whether the cluster has formed"));
        }
        let until = reply_deadline(until);
        let greet = async |address: &String| {
            let answer =
                timeout_at(until, parts.discovery.exchange_hellos_once(address, &me)).await;
            answer.unwrap_or_else(|_| PeerAnswer {
                address: address.clone(),
                hello: Err("no answer in time".to_owned()),
                format: Format::FIRST,
                is_outdated: false,
            })
        };
        let answers = join_few(parts.me.config.join.iter().map(greet)).await;
        // The nodes in `JOIN` may know of members that are not listed, so contact those too.
        let has_asked_all = timeout_at(until, self.contact_untried_addresses()).await.is_ok();
        let member = |role| {
            let (voter, _) = parts
                .nodes
                .running_nodes(role)
                .into_iter()
                .find(|(it, _)| it.standing == Standing::Voter)?;
            Some(format!("{} at {}", voter.node, voter.address))
        };
        let plan = founding::plan_new_clusters(&me, &answers, member)?;
        if !has_asked_all {
            let text = format!("{} had no time to contact all nodes that it has heard of", me.node);
            return Err(CausedFault::unavailable(text).hint("nothing was founded; try again"));
        }
        Ok((me, plan))
    }
}
