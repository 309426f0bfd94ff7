//! The individual steps of get-or-load, for HTTP callers. `dsctl cache get --or-load` performs
//! these steps automatically.

use std::time::Duration;

use dsync::api::{CacheReply, KeyRequest, LoadTurn};
use dsync::cache::{LongKey as Key, Read, Source};
use dsync_core::Code;
use schemars::JsonSchema;
use serde::Serialize;

use super::get::CacheValue;
use super::service::{extract_found, send_request};
use crate::parse::Version;
use crate::view::View;
use crate::{
    Answer, Backend, Error, Long, Operation, Parameters, Reason, Result, Route, Served, human,
};

/// Maximum time that one request may wait for another loader.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Read a key; if it is missing, become its only loader, or wait for the current loader
#[derive(Debug, Parameters)]
pub struct Load {
    /// The key
    #[param(path)]
    key: Key,
    /// How long you remain the loader, unless you renew the lease
    #[param(default = "30s")]
    lease: Duration,
    /// Maximum time to wait for another loader, at most 20s
    #[param(default = "10s")]
    wait: Duration,
    /// While another caller loads, accept a value that has expired at most this long ago
    stale_while_loading: Option<Duration>,
}

impl Load {
    /// Returns how long the request may wait for another loader. Fails if that exceeds the limit.
    pub fn wait(&self) -> Result<Duration> {
        if self.wait > WAIT_MAX {
            return Err(
                Error::usage("wait is at most 20s").hint("repeat the request to wait longer")
            );
        }
        Ok(self.wait)
    }
}

impl Operation for Load {
    const ROUTE: Route = Route::post("/v1/cache/load/{name}");
    type Answer = CacheLoad;

    async fn run(self, backend: &dyn Backend) -> Result<CacheLoad> {
        let load = KeyRequest::Load {
            key: self.key.clone(),
            lease_ms: human::millis(self.lease),
            wait_ms: human::millis(self.wait()?),
            stale_ms: self.stale_while_loading.map_or(0, human::millis),
        };
        let read = |reply| if let CacheReply::Load(turn) = reply { Some(turn) } else { None };
        let Served { reply, by } = send_request(backend, load, read).await?;
        let (result, ticket, item) = match reply {
            LoadTurn::Value(got) => {
                let result = if matches!(got.from, Source::Stale(_)) { "stale" } else { "hit" };
                (result, None, Some(CacheValue::from_read(&self.key, &Read::of(got, &by))))
            }
            LoadTurn::Yours(ticket) => ("load", Some(Long(ticket)), None),
            LoadTurn::Busy => ("busy", None, None),
        };
        Ok(CacheLoad { key: self.key.into(), result, ticket, item })
    }
}

/// Renew the lease for loading a key, or abandon the load with a lease of 0
#[derive(Debug, Parameters)]
pub struct RenewLoad {
    /// The key
    #[param(path)]
    key: Key,
    /// The ticket of the load
    ticket: Version,
    /// New length of the lease, counted from now
    #[param(default = "30s")]
    lease: Duration,
}

impl Operation for RenewLoad {
    const ROUTE: Route = Route::post("/v1/cache/renew-load/{name}");
    type Answer = CacheLoad;

    async fn run(self, backend: &dyn Backend) -> Result<CacheLoad> {
        let Version(ticket) = self.ticket;
        let lease_ms = human::millis(self.lease);
        let renewal = KeyRequest::RenewLoad { key: self.key.clone(), ticket, lease_ms };
        if !send_request(backend, renewal, extract_found).await?.reply {
            let text = format!("this load of {} has ended", self.key);
            return Err(Error::new(Code::Conflict, text).with_reason(Reason::Superseded).hint(
                "the key was changed, or the lease has expired: the value cannot be stored",
            ));
        }
        let (result, ticket) =
            if lease_ms == 0 { ("ended", None) } else { ("load", Some(Long(ticket))) };
        Ok(CacheLoad { key: self.key.into(), result, ticket, item: None })
    }
}

/// The result of a load request, which tells the caller what to do next.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheLoad {
    key: String,
    /// `hit` or `stale`: use `item`. `load`: load the value, and set the key with `ticket`. `busy`: ask again.
    /// `ended`: you have given up.
    result: &'static str,
    /// Identifies the load.
    ticket: Option<Long>,
    item: Option<CacheValue>,
}

impl Answer for CacheLoad {
    const KIND: &'static str = "CacheLoad";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,RESULT:result,TICKET:ticket")
            .with_name_field("key")
    }
}
