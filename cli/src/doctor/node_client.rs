//! Requests to one node. Each has its own time limit: that of the command is the one of the user's
//! clients, and a node that had less time is not a node that hangs.

use std::time::Duration;

use dsync::api::{
    AdminReply, AdminRequest, NodeEnvironment, NodeInfo, QueueReply, QueueRequest, RaftStatus,
    request_target,
};
use dsync::{CallOptions, Client};
use dsync_core::doctor::Dial;
use dsync_core::node::{DirectoryEntry, Role};
use dsync_core::queue::{Query, QueryResult};
use dsync_core::{Code, Fault};
use dsync_ops::doctor::observations as seen;

use crate::connect;
use crate::ctx::{Ctx, unexpected};

use super::observe::EACH;

/// Timeout of a request for which a node may need up to a second to ask another one.
const FROM_INSIDE: Duration = Duration::from_millis(1_300);

/// A node that answered, and the route to it.
pub(super) struct ReachedNode {
    pub(super) route: Route,
    /// The address at which it answered.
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

/// Options of a call that may take this long.
pub(super) fn options(ctx: &Ctx, within: Duration, target: Option<String>) -> CallOptions {
    // Zero would mean the default of the library.
    let timeout = within.max(Duration::from_millis(1));
    CallOptions { timeout, request_id: ctx.request_id, target }
}

impl Route {
    /// The direct route to an address.
    pub(super) fn to(ctx: &Ctx, address: &str) -> Self {
        let client = connect::client(ctx.net(), &[address.to_owned()], connect::GREETING);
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
        let asked = self.client.admin(request, options(ctx, within, self.admin_target()));
        let late = |_| Fault::unavailable(format!("no answer within {} ms", within.as_millis()));
        tokio::time::timeout(within, asked).await.map_err(late)??.result
    }

    pub(super) async fn info(&self, ctx: &Ctx) -> Result<NodeInfo, Fault> {
        match self.ask(ctx, AdminRequest::NodeInfo, EACH).await? {
            AdminReply::Node(info) => Ok(*info),
            _ => Err(unexpected("the node").fault),
        }
    }

    pub(super) async fn raft(&self, ctx: &Ctx) -> Option<RaftStatus> {
        match self.ask(ctx, AdminRequest::RaftStatus, EACH).await {
            Ok(AdminReply::Raft(status)) => Some(*status),
            _ => None,
        }
    }

    /// Requests the node's report. The reply variant depends on the node's version. Returns `None`
    /// if the request fails, as it does before format 3.
    pub(super) async fn report(&self, ctx: &Ctx) -> Option<AdminReply> {
        self.ask(ctx, AdminRequest::Report, FROM_INSIDE).await.ok()
    }

    /// Every node that it knows.
    pub(super) async fn directory(&self, ctx: &Ctx) -> Vec<DirectoryEntry> {
        let route = Self { role: Some(Role::Lock), ..self.clone() };
        match route.ask(ctx, AdminRequest::Directory, EACH).await {
            Ok(AdminReply::Directory(all)) => all,
            _ => Vec::new(),
        }
    }

    pub(super) async fn around(&self, ctx: &Ctx, writes: bool) -> Option<NodeEnvironment> {
        let look = |writes| self.ask(ctx, AdminRequest::Surroundings { writes }, FROM_INSIDE);
        let mut environment = look(writes).await;
        // A reader may look, but not write.
        if writes && environment.as_ref().is_err_and(|fault| fault.code == Code::Denied) {
            environment = look(false).await;
        }
        match environment {
            Ok(AdminReply::Surroundings(environment)) => Some(*environment),
            _ => None,
        }
    }

    /// Sends a query about queues.
    pub(super) async fn queues(
        &self,
        ctx: &Ctx,
        query: Query,
        within: Duration,
    ) -> Option<QueryResult> {
        let options = options(ctx, within, self.target.clone());
        let asked = self.client.queue(QueueRequest::Read(query), options);
        match tokio::time::timeout(within, asked).await.ok()?.ok()?.result.ok()? {
            QueueReply::Seen { seen, .. } => Some(seen),
            _ => None,
        }
    }

    pub(super) async fn dial(&self, ctx: &Ctx, address: &str) -> Option<Dial> {
        let request = AdminRequest::DialCheck { address: address.to_owned() };
        match self.ask(ctx, request, FROM_INSIDE).await {
            Ok(AdminReply::Dial(report)) => seen::dial(report),
            _ => None,
        }
    }
}
