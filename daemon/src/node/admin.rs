//! Handles admin requests, or forwards them to the node that they name or to the leader.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeAnswer, RequestHeader, ServiceRequest as _};
use dsync_core::access::{ClusterTokens, Entry, Right};
use dsync_core::compat::format::{Format, Rule};
use dsync_core::node::same_node;
use dsync_core::problem::{NodeReport, ProbeReport, ProbeRequest};
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::redis::BackupStep;
use dsync_core::work::usage::UsageReport;
use dsync_core::{Code, Effect};
use futures::future::join;
use tokio::time::Instant;

use super::{RoleService, RunningRole, environment};
use crate::raft::{RaftNode, backup};
use crate::roles::cache::CacheRole;
use crate::roles::leader::no_leader_fault;
use crate::security::Security;
use crate::store::redis::RedisLink;
use crate::telemetry::LogFilter;

impl RoleService {
    pub(super) async fn serve_admin(
        &self,
        head: &RequestHeader,
        request: AdminRequest,
        until: Instant,
    ) -> NodeAnswer<AdminReply> {
        let forwarder = &self.parts.forwarder;
        if let Some(target) = head.target.as_deref().filter(|t| !self.is_local_target(t)) {
            return match self.address_of_target(target) {
                // A request about one node must fail fast if that node does not answer.
                Ok(address) => {
                    let mut answer = self.ask_node(&address, head, request, until).await;
                    if let Err(fault) = answer.result.as_mut() {
                        fault.retryable = false;
                    }
                    answer
                }
                Err(fault) => forwarder.wrap_local_result(Err(fault)),
            };
        }
        if needs_leader(&request) {
            if let Some(leader) = self.remote_leader_for(&request) {
                // With the target set, the leader would send the request back.
                let head = RequestHeader { target: None, ..head.clone() };
                let known = forwarder.address_of(&leader);
                let mut sent =
                    forwarder.forward_request(&known, &head, request.clone(), until).await;
                let unsent = |fault: &CausedFault| fault.retryable && fault.effect == Effect::None;
                if leader.address != known && sent.as_ref().is_err_and(unsent) {
                    // The directory may have the address of an earlier process, or of another node
                    // with the same name, so try the address in the Raft membership.
                    sent = forwarder.forward_request(&leader.address, &head, request, until).await;
                }
                return sent.unwrap_or_else(|fault| forwarder.wrap_local_result(Err(fault)));
            }
            // `Formats` is answered even without a leader.
            if !self.parts.storage.is_available() && request != AdminRequest::Formats {
                return forwarder
                    .wrap_local_result(Err(no_leader_fault(self.parts.me.config.role)));
            }
        }
        forwarder.wrap_local_result(self.handle_admin_locally(request, until).await)
    }

    pub(super) async fn ask_node(
        &self,
        address: &str,
        head: &RequestHeader,
        request: AdminRequest,
        until: Instant,
    ) -> NodeAnswer<AdminReply> {
        let forwarder = &self.parts.forwarder;
        let sent = forwarder.ask_node(address, head, request, until).await;
        sent.unwrap_or_else(|fault| forwarder.wrap_local_result(Err(fault)))
    }

    pub(super) fn is_local_target(&self, target: &str) -> bool {
        let config = &self.parts.me.config;
        let is_another =
            || self.parts.nodes.find(target).is_some_and(|it| it.node != self.parts.me.name);
        target == config.node_id
            || target == config.advertise
            || same_node(target, &config.node_id) && !is_another()
    }

    /// Resolves an address or a variant spelling of a name to the node's NODE_ID.
    fn resolve_node_name(&self, node: String) -> String {
        self.parts.nodes.find(&node).map_or(node, |entry| entry.node.to_string())
    }

    /// Returns the address of `target`. Only known nodes are accepted, so that a request cannot
    /// make this node connect to arbitrary addresses.
    pub(super) fn address_of_target(&self, target: &str) -> Result<String, CausedFault> {
        if let Some(entry) = self.parts.nodes.find(target) {
            return Ok(entry.address);
        }
        let config = &self.parts.me.config;
        let configured = config.peers.iter().chain(&config.cluster).any(|a| a == target);
        (configured || self.parts.discovery.has_attempted_hello(target))
            .then(|| target.to_owned())
            .ok_or_else(|| {
                let known = self.parts.nodes.list();
                let names: Vec<&str> = known.iter().map(|entry| entry.node.as_str()).collect();
                CausedFault::new(
                    Code::NotFound,
                    format!(
                        "{} does not know a node {target:?}; it knows {}",
                        config.node_id,
                        names.join(", ")
                    ),
                )
            })
    }

    /// Returns the leader, if it is another node and supports the request's format.
    fn remote_leader_for(&self, request: &AdminRequest) -> Option<RaftNode> {
        let parts = &*self.parts;
        let (id, node) = parts.storage.raft().filter(|raft| !raft.is_leader())?.leader()?;
        // A leader of an earlier version would take its own format for the end of the upgrade.
        let is_upgrade = matches!(request, AdminRequest::Formats | AdminRequest::FinishUpgrade);
        let needed = if is_upgrade { Format::LATEST } else { request.spec().since };
        if needed > Format::OLDEST_SERVED && !self.has_announced(&node, needed)
            || id == parts.me.raft_id
        {
            return None;
        }
        Some(node)
    }

    async fn restore(
        &self,
        piece: backup::Upload,
        within: Duration,
    ) -> Result<AdminReply, CausedFault> {
        let parts = &*self.parts;
        let done = piece.done;
        let until = Instant::now() + within;
        let written = Box::pin(parts.storage.require_raft()?.write_backup(piece, within)).await?;
        if done && let RunningRole::Cache(role) = &parts.role {
            role.wait_for_restore(until.saturating_duration_since(Instant::now())).await?;
        }
        Ok(written.map_or_else(
            || AdminReply::Done("taken".to_owned()),
            |count| AdminReply::Restored { count },
        ))
    }

    async fn check_data_loss(&self) -> Result<AdminReply, CausedFault> {
        if let Some(link) = self.parts.storage.redis()
            && let Some(loss) = link.find_data_loss().await?
        {
            return Err(CausedFault::new(Code::Conflict, loss.message));
        }
        Ok(AdminReply::Done("intact".to_owned()))
    }

    async fn clear_data_loss(&self) -> Result<AdminReply, CausedFault> {
        if let Some(link) = self.parts.storage.redis() {
            link.clear_data_loss().await?;
        }
        Ok(AdminReply::Done("cleared".to_owned()))
    }

    async fn run_backup_step(
        &self,
        backup: u64,
        step: BackupStep,
    ) -> Result<AdminReply, CausedFault> {
        let no_redis = || CausedFault::new(Code::WrongRole, "this node keeps no jobs in Redis");
        self.parts.storage.redis().ok_or_else(no_redis)?.run_backup_step(backup, step).await?;
        Ok(AdminReply::Done("done".to_owned()))
    }

    async fn replace_voter(&self, node: String) -> Result<String, CausedFault> {
        let raft = self.parts.storage.require_raft()?;
        // Run discovery again, because the node's last hello may predate the loss of its data.
        let (me, answers) = self.send_hellos().await;
        raft.replace_voter(&self.resolve_node_name(node), &me, &answers).await
    }

    pub(super) fn security(&self) -> Result<&Arc<Security>, CausedFault> {
        self.parts.security.as_ref().ok_or_else(|| {
            CausedFault::new(
                Code::Conflict,
                format!("{} needs no tokens: it has no CLUSTER_SECRET", self.parts.me.name),
            )
            .hint("create a secret with `dsctl init`")
        })
    }

    async fn update_tokens(&self, list: String) -> Result<AdminReply, CausedFault> {
        // A node of format 7 could not read the list any more.
        let is_monitor = |entry: &Entry| entry.right == Right::Monitor;
        if self.parts.storage.format().is_some_and(|format| !format.has(Rule::MonitorTokens))
            && ClusterTokens::parse(&list).is_ok_and(|list| list.entries().any(is_monitor))
        {
            let text = "the role monitor is available only after the upgrade is finished";
            return Err(CausedFault::new(Code::Incompatible, text)
                .hint("run `dsctl cluster upgrade --finish`"));
        }
        self.security()?.change_tokens(&list).await.map(AdminReply::Tokens)
    }

    async fn inspect_environment(&self, writes: bool) -> AdminReply {
        let disk = self.disk_facts().await.space;
        let parts = &*self.parts;
        let servers = parts.storage.redis().map_or_default(RedisLink::servers);
        AdminReply::Surroundings(Box::new(
            environment::inspect_node_environment(
                &parts.me,
                &servers,
                writes,
                &parts.redis_probes,
                disk,
            )
            .await,
        ))
    }

    pub(super) fn usage(&self) -> AdminReply {
        let of_cache = self.parts.role.cache().map(CacheRole::largest_users);
        let reports = of_cache.into_iter().chain([self.parts.counters.users.report()]);
        AdminReply::Usage(Box::new(UsageReport::combine(reports)))
    }

    async fn report(&self) -> NodeReport {
        let (mut report, peers) = join(self.self_report(), self.peer_reports()).await;
        report.exits.extend(self.removed_members());
        NodeReport { peers, ..report }
    }

    #[expect(clippy::cognitive_complexity, reason = "a table with one arm for each request")]
    async fn handle_admin_locally(
        &self,
        request: AdminRequest,
        until: Instant,
    ) -> Result<AdminReply, CausedFault> {
        let parts = &*self.parts;
        let within = until.saturating_duration_since(Instant::now());
        let raft = || parts.storage.require_raft();
        match request {
            AdminRequest::Ping => Ok(AdminReply::Pong),
            AdminRequest::NodeInfo => Ok(AdminReply::Node(Box::new(self.info().await))),
            AdminRequest::Directory => {
                Ok(AdminReply::Directory(parts.nodes.list_preferring_voter_addresses()))
            }
            AdminRequest::RaftStatus => {
                let me = self.own_hello().await;
                Ok(AdminReply::Raft(Box::new(raft()?.status(&me))))
            }
            AdminRequest::RaftProbe => Box::pin(raft()?.probe(within)).await.map(AdminReply::Probe),
            AdminRequest::RaftTransfer { to } => {
                Box::pin(raft()?.transfer_leadership(&self.resolve_node_name(to), within))
                    .await
                    .map(AdminReply::Done)
            }
            AdminRequest::RaftReplace { node } => {
                Box::pin(self.replace_voter(node)).await.map(AdminReply::Done)
            }
            AdminRequest::SnapshotRead { id, offset } => {
                let reply = Box::pin(raft()?.read_backup(id, offset, within)).await;
                reply.inspect(|reply| self.record_backup_if_complete(offset, reply))
            }
            AdminRequest::SnapshotWrite { id, offset, data, done } => {
                self.restore(backup::Upload { id, offset, data, done }, within).await
            }
            AdminRequest::CheckRestore(backup) => {
                raft()?.check_restore(&backup).map(|()| AdminReply::Done("fits".to_owned()))
            }
            AdminRequest::CheckDataLoss => Box::pin(self.check_data_loss()).await,
            AdminRequest::ClearDataLoss => Box::pin(self.clear_data_loss()).await,
            AdminRequest::RedisBackup { backup, step } => {
                Box::pin(self.run_backup_step(backup, step)).await
            }
            AdminRequest::DialCheck { address } => {
                let address = self.address_of_target(&address)?;
                Ok(AdminReply::Dial(self.dial_check(&address).await))
            }
            AdminRequest::Surroundings { writes } => {
                Ok(Box::pin(self.inspect_environment(writes)).await)
            }
            AdminRequest::Logs { after, level, events_only, limit, wait_ms } => {
                let filter = LogFilter { after, level, events_only, limit };
                Ok(AdminReply::Logs(self.logs(filter, wait_ms, until).await))
            }
            AdminRequest::Report => Ok(AdminReply::Report(Box::pin(self.report()).await.into())),
            AdminRequest::Usage => Ok(self.usage()),
            AdminRequest::ClientProbe(ProbeRequest { role, within_ms }) => {
                let within = within.min(Duration::from_millis(within_ms));
                let fault = Box::pin(self.probe(role, within)).await.err();
                Ok(AdminReply::ClientProbe(Box::new(ProbeReport::new(fault))))
            }
            AdminRequest::Members(request) => Box::pin(self.change_members(request)).await,
            AdminRequest::Init => Box::pin(self.init(until)).await,
            AdminRequest::Found(of) => Box::pin(self.create_cluster(of.role, until)).await,
            AdminRequest::Accept(of) => Box::pin(self.route_role_to_running_cluster(of.role)).await,
            AdminRequest::Tokens(change) => Box::pin(self.update_tokens(change.list)).await,
            AdminRequest::Formats => self.report_upgrade_status().await,
            AdminRequest::FinishUpgrade => self.finish_upgrade(within).await,
        }
    }
}

fn needs_leader(request: &AdminRequest) -> bool {
    matches!(
        request,
        AdminRequest::RaftProbe
            | AdminRequest::RaftTransfer { .. }
            | AdminRequest::RaftReplace { .. }
            // Only the first piece needs the leader. The others are read from the node that served
            // it.
            | AdminRequest::SnapshotRead { id: 0, .. }
            | AdminRequest::SnapshotWrite { .. }
            | AdminRequest::CheckRestore(_)
            | AdminRequest::Members(_)
            | AdminRequest::Formats
            | AdminRequest::FinishUpgrade
    )
}
