//! Sends the doctor's requests to one node. Each has its own timeout, independent of the command's,
//! so that a node is not reported as hung only because little time was left.

use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{AdminReply, AdminRequest, NodeInfo, QueueReply, QueueRequest, request_target};
use dsync::{CallOptions, Client};
use dsync_core::Fault;
use dsync_core::node::{DirectoryEntry, Role};
use dsync_core::queue::{Query, QueryResult};
use dsync_ops::doctor::collect::Examinee;

use crate::connect;
use crate::ctx::{Ctx, unexpected_reply_failure};

use super::observe::EACH;

/// A node that answered, and the route to it.
pub(super) struct ReachedNode {
    pub(super) route: Route,
    /// The address at which the node answered.
    pub(super) reached: String,
    pub(super) info: NodeInfo,
}

/// The route to a node.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) client: Client,
    pub(super) target: Option<String>,
    /// The role to address, if the node runs all roles.
    pub(super) role: Option<Role>,
}

/// Returns call options with the timeout `within`, regardless of the command's deadline.
pub(super) fn call_options(ctx: &Ctx, within: Duration, target: Option<String>) -> CallOptions {
    // A timeout of zero would select the library's default.
    let timeout = within.max(Duration::from_millis(1));
    CallOptions { timeout, request_id: ctx.request_id, target }
}

impl Route {
    /// Returns the direct route to an address.
    pub(super) fn direct(ctx: &Ctx, address: &str) -> Self {
        let client =
            connect::fail_fast_client(ctx.net(), &[address.to_owned()], connect::HANDSHAKE_TIMEOUT);
        Self { client, target: None, role: None }
    }

    /// Returns a route on which this node forwards requests to the node at `address`.
    pub(super) fn forwarding_to(self, address: &str) -> Self {
        Self { target: Some(address.to_owned()), ..self }
    }

    /// Returns the target for admin requests, which combines the forwarding address and the role.
    pub(super) fn admin_target(&self) -> Option<String> {
        request_target(self.target.as_deref(), self.role)
    }

    pub(super) async fn ask(
        &self,
        ctx: &Ctx,
        request: AdminRequest,
        within: Duration,
    ) -> Result<AdminReply, Fault> {
        let asked = self.client.admin(request, call_options(ctx, within, self.admin_target()));
        let late = |_| Fault::unavailable(format!("no answer within {} ms", within.as_millis()));
        tokio::time::timeout(within, asked).await.map_err(late)??.result
    }

    pub(super) async fn info(&self, ctx: &Ctx) -> Result<NodeInfo, Fault> {
        match self.ask(ctx, AdminRequest::NodeInfo, EACH).await? {
            AdminReply::Node(info) => Ok(*info),
            _ => Err(unexpected_reply_failure("the node").fault),
        }
    }

    /// Returns every node that this node knows, or nothing if the request fails.
    pub(super) async fn directory(&self, ctx: &Ctx) -> Vec<DirectoryEntry> {
        match self.ask(ctx, AdminRequest::Directory, EACH).await {
            Ok(AdminReply::Directory(all)) => all,
            _ => Vec::new(),
        }
    }
}

/// Adapts a reached node to the `Examinee` trait of the shared collector.
pub(super) struct RemoteNode<'a>(pub(super) &'a Ctx, pub(super) &'a ReachedNode);

#[async_trait]
impl Examinee for RemoteNode<'_> {
    fn info(&self) -> &NodeInfo {
        &self.1.info
    }

    fn address(&self) -> &str {
        &self.1.reached
    }

    async fn ask(&self, request: AdminRequest, timeout: Duration) -> Result<AdminReply, Fault> {
        self.1.route.ask(self.0, request, timeout).await
    }

    async fn query(&self, query: Query, timeout: Duration) -> Option<QueryResult> {
        let Self(ctx, ReachedNode { route, .. }) = self;
        let options = call_options(ctx, timeout, route.target.clone());
        let asked = route.client.queue(QueueRequest::Read(query), options);
        match tokio::time::timeout(timeout, asked).await.ok()?.ok()?.result.ok()? {
            QueueReply::Seen { seen, .. } => Some(seen),
            _ => None,
        }
    }
}
