//! `cache clear-fence`.

use clap::Args;
use dsync::api::KeyRequest;
use dsync::cache::LongKey as Key;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{extract_found, send_request};
use crate::view::{Look, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, parse};

/// Make a key forget the fencing tokens that it has seen
///
/// Use it after a write with a wrong, too large --fence. The value stays.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache clear-fence report/daily")]
pub struct ClearFence {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    key: Key,
}

impl Operation for ClearFence {
    const ROUTE: Route = Route::post("/v1/cache/clear-fence/{name}").without_idempotency_key();
    type Answer = CacheFence;

    async fn run(self, backend: &dyn Backend) -> Result<CacheFence> {
        let had =
            send_request(backend, KeyRequest::ClearFence { key: self.key.clone() }, extract_found)
                .await?;
        Ok(CacheFence { key: self.key.into(), result: if had.reply { "cleared" } else { "none" } })
    }
}

/// The result of clearing the fence of a key.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheFence {
    key: String,
    /// `cleared`, or `none` if it had no fence.
    result: &'static str,
}

impl Answer for CacheFence {
    const KIND: &'static str = "CacheFence";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,RESULT:result")
            .style_columns("RESULT", Look::Worded(&[("none", "there was no fence")]))
            .with_name_field("key")
    }
}
