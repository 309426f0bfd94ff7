//! `node version`.

use clap::Args;
use dsync::api::NodeInfo;
use schemars::JsonSchema;
use serde::Serialize;

use super::WhichNode;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Show which version a node runs
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl node version 127.0.0.1:8001")]
pub struct Version {
    #[command(flatten)]
    node: WhichNode,
}

impl Operation for Version {
    const ROUTE: Route = Route::get("/v1/node/version");
    type Answer = NodeVersion;

    async fn run(self, backend: &dyn Backend) -> Result<NodeVersion> {
        Ok(NodeVersion::from_info(&self.node.fetch_info(backend).await?))
    }
}

/// The version that a node runs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeVersion {
    /// NODE_ID of the node.
    node: String,
    /// Version of the program.
    version: String,
}

impl NodeVersion {
    /// Builds the answer from the information that a node reported.
    pub fn from_info(info: &NodeInfo) -> Self {
        Self { node: info.node.clone(), version: info.version.clone() }
    }
}

impl Answer for NodeVersion {
    const KIND: &'static str = "NodeVersion";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("NODE:node,VERSION:version")
            .with_name_field("version")
    }
}
