//! How a request reaches one node.

use dsync::Client;
use dsync::api::{AdminReply, AdminRequest};

use crate::connect;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use dsync_ops::parse;

use super::NodeRef;

/// The route to one node.
#[derive(Debug, Clone)]
pub(crate) struct NodeRoute {
    /// The client that sends the request.
    pub(crate) client: Client,
    /// The node that must answer; `None`: the one that the client is connected to.
    pub(crate) target: Option<String>,
}

impl NodeRoute {
    /// An address is connected to directly, whatever name the node has; a name is reached through
    /// any node.
    pub(crate) fn to(addr: &str, ctx: &Ctx) -> Result<Self> {
        if !addr.contains(':') {
            let name = dsync_core::name::Name::parse("node", addr)?;
            return Ok(Self { client: ctx.client().clone(), target: Some(name.into()) });
        }
        let endpoint = parse::endpoint(addr).map_err(Failure::usage)?;
        Ok(Self {
            client: connect::client(ctx.net(), &[endpoint], ctx.settings.timeout),
            target: None,
        })
    }

    /// An endpoint that the user named is connected to directly, so that an error describes the
    /// connection from this machine. Other addresses may be reachable only inside the cluster's
    /// network, so they are reached through a node.
    pub(crate) fn of(known: &NodeRef, ctx: &Ctx) -> Self {
        let named = ctx.settings.endpoints.contains(&known.address)
            || ctx.settings.expected.iter().any(|one| one.address == known.address);
        if named {
            let address = std::slice::from_ref(&known.address);
            let client = connect::client(ctx.net(), address, connect::GREETING);
            return Self { client, target: None };
        }
        Self { client: ctx.client().clone(), target: Some(known.label().to_owned()) }
    }

    /// Sends a request. Returns the reply, and the node that sent it.
    pub(crate) async fn ask(
        &self,
        request: AdminRequest,
        ctx: &Ctx,
    ) -> Result<(AdminReply, String)> {
        let answer = ctx.admin_by(&self.client, request, self.target.clone()).await?;
        Ok((answer.result?, answer.served_by))
    }

    /// Sends a request, and directs later ones to the node that answered, because it has the state
    /// of the conversation.
    pub(crate) async fn ask_and_stay(
        &mut self,
        request: AdminRequest,
        ctx: &Ctx,
    ) -> Result<(AdminReply, String)> {
        let (reply, served_by) = self.ask(request, ctx).await?;
        self.target = Some(served_by.clone());
        Ok((reply, served_by))
    }
}
