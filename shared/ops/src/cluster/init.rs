//! `cluster init`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use schemars::JsonSchema;
use serde::Serialize;

use crate::node::NodeRoute;
use crate::view::{Section, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Served};

/// Initialize the cluster of the nodes that are configured with JOIN; run it once
///
/// Every address in JOIN must answer. A cluster is created for each role that uses Raft and whose
/// listed nodes are all empty, with those nodes as voters. Exit code 73 if every role already has a
/// cluster.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster init -e 10.0.0.1:8001")]
pub struct Init;

impl Operation for Init {
    const ROUTE: Route = Route::post("/v1/cluster/init").without_idempotency_key();
    type Answer = ClusterInit;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterInit> {
        let Served { reply, by } =
            backend.admin_at(&NodeRoute::default(), AdminRequest::Init).await?;
        let AdminReply::Done(message) = reply else { return Err(Error::unexpected_reply(&by)) };
        Ok(ClusterInit { message, served_by: by })
    }
}

/// The result of `cluster init`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterInit {
    /// A human-readable summary of the roles, ids and voters of the new clusters.
    message: String,
    /// The node whose `JOIN` was used.
    served_by: String,
}

impl Answer for ClusterInit {
    const KIND: &'static str = "ClusterInit";

    fn view(&self) -> View {
        View::from(self.document())
            .with_terminal_sections(vec![Section::Note(self.message.clone())])
            .with_column_table("RESULT:message,SERVED BY:served_by")
            .with_name_field("served_by")
    }
}
