//! Dispatches each request to the role of this process that handles it. If the process has only one
//! role, that role receives all requests, and forwards those meant for other roles.

use std::sync::Arc;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    NodeInfo, QueueReply, QueueRequest, RequestHeader, TokenNews,
};
use dsync::peer::{CacheAnswer, CacheCall, Destination, RaftCall, RaftReply};
use dsync_core::Code;
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::follow_ups::FollowUpNews;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{Parts, RoleService};
use crate::inbound::LocalCache;
use crate::server::{Call, NodeHandler, PeerHandler};
use crate::task::join_few;

/// The handler of all connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RoleDispatcher(Arc<(RoleService, Vec<RoleService>)>);

impl RoleDispatcher {
    /// Creates the dispatcher. `first` also handles the requests that are for no particular role.
    pub fn new(first: RoleService, others: Vec<RoleService>) -> Self {
        Self(Arc::new((first, others)))
    }

    /// Returns the service for `role`. If no role is given or this process does not run it, returns
    /// the first service in the list.
    pub fn service_for(&self, role: impl Into<Option<Role>>) -> &RoleService {
        let (first, others) = &*self.0;
        let role = role.into();
        others.iter().find(|one| Some(one.parts.me.config.role) == role).unwrap_or(first)
    }

    /// Returns the services of all roles in this process.
    pub fn all(&self) -> impl Iterator<Item = &RoleService> {
        std::iter::once(&self.0.0).chain(&self.0.1)
    }

    /// Returns the combined status of all roles. The process is serving only if every role is.
    async fn info(&self) -> NodeInfo {
        let mut info = self.service_for(None).info().await;
        for other in join_few(self.0.1.iter().map(RoleService::info)).await {
            info.merge_role_info(other);
        }
        info
    }

    /// Founds the cluster of each role that uses Raft. Roles that already have one are ignored if
    /// another role succeeds, so that a second run can complete a partial one.
    async fn init(&self, until: Instant) -> Result<AdminReply, CausedFault> {
        let on_raft = self.all().filter(|one| one.parts.storage.raft().is_some());
        let (mut done, mut failures) = (Vec::new(), Vec::new());
        for result in join_few(on_raft.map(|one| one.init(until))).await {
            match result {
                Ok(AdminReply::Done(text)) => done.push(text),
                other => failures.extend(other.err()),
            }
        }
        failures.sort_by_key(|fault| fault.code == Code::Conflict);
        match failures.into_iter().next() {
            Some(fault) if done.is_empty() => Err(fault),
            Some(fault) if fault.code != Code::Conflict => Err(fault.hint(format!(
                "{}; run the command again for the remaining roles",
                done.join("; ")
            ))),
            _ => Ok(AdminReply::Done(done.join("; "))),
        }
    }

    /// Answers a request that concerns all roles of this process. Returns `None` for other
    /// requests.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a request is for one role unless it is here"
    )]
    async fn answer_for_all_roles(
        &self,
        request: &AdminRequest,
        role: Option<Role>,
        until: Instant,
    ) -> Option<Result<AdminReply, CausedFault>> {
        Some(match request {
            AdminRequest::NodeInfo if role.is_none() => {
                Ok(AdminReply::Node(Box::new(self.info().await)))
            }
            AdminRequest::Directory => {
                self.all().for_each(|one| one.parts.nodes.merge([one.own_directory_entry()]));
                let entries =
                    self.all().flat_map(|one| one.parts.nodes.list_preferring_voter_addresses());
                Ok(AdminReply::Directory(entries.collect()))
            }
            AdminRequest::Init => self.init(until).await,
            AdminRequest::Usage => Ok(self.service_for(Role::Cache).usage()),
            AdminRequest::Accept(_) => Ok(AdminReply::Done(
                "runs all roles, so it does not forward to another cluster".to_owned(),
            )),
            _ => return None,
        })
    }
}

impl NodeHandler for RoleDispatcher {
    fn lock(
        &self,
        call: Call,
        head: RequestHeader,
        request: LockRequest,
    ) -> impl Future<Output = NodeAnswer<LockReply>> {
        self.service_for(Role::Lock).lock(call, head, request)
    }

    fn queue(
        &self,
        call: Call,
        head: RequestHeader,
        request: QueueRequest,
    ) -> impl Future<Output = NodeAnswer<QueueReply>> {
        self.service_for(Role::Queue).queue(call, head, request)
    }

    async fn cache(
        &self,
        call: Call,
        head: RequestHeader,
        request: CacheRequest,
    ) -> NodeAnswer<CacheReply> {
        let service = self.service_for(Role::Cache);
        let Parts { me, storage, forwarder, .. } = &*service.parts;
        // Clients avoid a node whose handshake names no cluster. In a process with all roles, the
        // handshake does not show whether the cache role has one, so check that here.
        if me.config.has_all_roles
            && storage.raft().is_some()
            && storage.cluster().borrow().is_none()
        {
            let text = format!("{} is not a member of a cache cluster yet", me.name);
            return forwarder.wrap_local_result(Err(CausedFault::unavailable(text)));
        }
        NodeHandler::cache(service, call, head, request).await
    }

    async fn admin(
        &self,
        call: Call,
        mut head: RequestHeader,
        request: AdminRequest,
    ) -> NodeAnswer<AdminReply> {
        let role = head.take_role().or(call.caller.role);
        let service = self.service_for(role);
        if service.parts.me.config.has_all_roles
            && head.target.as_deref().is_none_or(|target| service.is_local_target(target))
            && let Some(result) =
                Box::pin(self.answer_for_all_roles(&request, role, call.deadline)).await
        {
            return service.parts.forwarder.wrap_local_result(result);
        }
        service.admin(call, head, request).await
    }

    fn cache_at_once(
        &self,
        head: &RequestHeader,
        request: &CacheRequest,
    ) -> Option<NodeAnswer<CacheReply>> {
        self.service_for(Role::Cache).cache_at_once(head, request)
    }

    fn local_cache(&self) -> &dyn LocalCache {
        self.service_for(Role::Cache)
    }

    fn announce_follow_up(&self, news: FollowUpNews) -> BoxFuture<'_, ()> {
        Box::pin(super::follow_ups::announce(self.service_for(Role::Queue).parts(), news))
    }
}

impl PeerHandler for RoleDispatcher {
    fn hello(&self, call: Call, from: Hello) -> impl Future<Output = Result<Hello, CausedFault>> {
        self.service_for(call.caller.role).hello(call, from)
    }

    fn raft(
        &self,
        call: Call,
        to: Destination,
        request: RaftCall,
    ) -> impl Future<Output = Result<RaftReply, CausedFault>> {
        self.service_for(call.caller.role).raft(call, to, request)
    }

    fn cache(
        &self,
        call: Call,
        cluster: ClusterId,
        request: CacheCall,
    ) -> impl Future<Output = Result<CacheAnswer, CausedFault>> {
        PeerHandler::cache(self.service_for(call.caller.role), call, cluster, request)
    }

    fn tokens(&self, news: TokenNews) -> Result<TokenNews, CausedFault> {
        self.service_for(None).security()?.merge_peer_tokens(&news)
    }

    fn exits(&self, call: Call, exit: ExitReport) -> impl Future<Output = Result<(), CausedFault>> {
        self.service_for(call.caller.role).exits(call, exit)
    }
}
