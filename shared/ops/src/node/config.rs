//! `node config`.

use clap::Args;
use dsync::api::{NodeInfo, Setting};
use schemars::JsonSchema;
use serde::Serialize;

use super::WhichNode;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Show a node's effective configuration, and where each value comes from
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl node config 127.0.0.1:8001")]
pub struct Config {
    #[command(flatten)]
    node: WhichNode,
}

impl Operation for Config {
    const ROUTE: Route = Route::get("/v1/node/config");
    type Answer = NodeConfig;

    async fn run(self, backend: &dyn Backend) -> Result<NodeConfig> {
        Ok(NodeConfig::from_info(&self.node.fetch_info(backend).await?))
    }
}

/// The effective configuration of a node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeConfig {
    /// One entry for each setting.
    items: Vec<NodeSetting>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct NodeSetting {
    /// The name of the setting, as in a node file.
    key: String,
    /// The value of the setting. Secrets are masked.
    value: String,
    /// `environment`, `default`, a flag as in `flag --node-type`, or a file and its line.
    source: String,
}

impl NodeSetting {
    pub(super) fn from_setting(setting: &Setting) -> Self {
        let Setting { key, value, source } = setting.clone();
        Self { key, value, source }
    }
}

impl NodeConfig {
    /// Builds the answer from the settings that a node reported.
    pub fn from_info(info: &NodeInfo) -> Self {
        Self { items: info.settings.iter().map(NodeSetting::from_setting).collect() }
    }
}

impl Answer for NodeConfig {
    const KIND: &'static str = "NodeConfig";
    const ITEM_KIND: Option<&'static str> = Some("NodeSetting");

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,VALUE:value,SOURCE:source")
            .with_name_field("key")
    }
}
