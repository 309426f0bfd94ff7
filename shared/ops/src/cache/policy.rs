//! `cache policy` and `cache set-policy`.

use clap::{Args, ValueEnum};
use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::Usage;
use dsync_core::cache::eviction;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::parameters::word_parameters;
use crate::view::{Look, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route};

/// Show how full the cache is, and what it does when it is full
///
/// Two kinds of keys are never evicted: locks, fences and counters without a time to live (PINNED),
/// and all keys of a Redis database that holds a collection without a time to live (EXEMPT).
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache policy")]
pub struct Policy;

impl Policy {
    /// Fetches the usage of the cache from a cache node.
    pub async fn fetch(backend: &dyn Backend) -> Result<Usage> {
        Ok(send_request(backend, CacheRequest::Usage, extract_usage).await?.reply)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is a reader for `request`")]
fn extract_usage(reply: CacheReply) -> Option<Usage> {
    if let CacheReply::Usage(usage) = reply { Some(usage) } else { None }
}

impl Operation for Policy {
    const ROUTE: Route = Route::get("/v1/cache/policy");
    type Answer = CacheUsage;

    async fn run(self, backend: &dyn Backend) -> Result<CacheUsage> {
        Ok(CacheUsage::from_usage(&Self::fetch(backend).await?))
    }
}

/// What a full cache does.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Choice {
    /// Evict the keys that are read least
    Evict,
    /// Refuse writes
    Refuse,
    /// The initial policy of an upgraded cache; it cannot be set again
    Legacy,
}

word_parameters!(Choice);

/// Set what the cache does when it is full
///
/// The policy is stored in the cluster. With evict, keys go at once if they take more than
/// the limit: `dsctl cache policy` shows what they take as COUNTED.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache set-policy evict")]
pub struct SetPolicy {
    /// The policy
    #[arg(value_enum)]
    policy: Choice,
}

impl Operation for SetPolicy {
    const ROUTE: Route = Route::post("/v1/cache/set-policy");
    type Answer = CacheUsage;

    async fn run(self, backend: &dyn Backend) -> Result<CacheUsage> {
        let policy = match self.policy {
            Choice::Evict => eviction::Policy::Evict,
            Choice::Refuse => eviction::Policy::Refuse,
            Choice::Legacy => {
                let usage = Policy::fetch(backend).await?;
                if usage.policy == eviction::Policy::Legacy {
                    return Ok(CacheUsage::from_usage(&usage));
                }
                let error = Error::usage(
                    "cannot set the policy to legacy: it is only the initial policy of an upgraded cache",
                );
                return Err(error.hint("to keep all keys, choose refuse"));
            }
        };
        Ok(CacheUsage::from_usage(
            &send_request(backend, CacheRequest::SetPolicy(policy), extract_usage).await?.reply,
        ))
    }
}

/// How full the cache is.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CacheStoreUsage")]
pub struct CacheUsage {
    /// `evict`, `refuse`, or `legacy` in a cluster that was upgraded.
    policy: &'static str,
    keys: u64,
    /// Bytes that count against the limit.
    bytes: u64,
    /// The size limit in bytes; 0: no limit.
    bytes_max: u64,
    /// Share of the limit that is in use.
    percent: Option<u64>,
    /// Memory used by keys, fences and loads. This differs from `bytes` only with `legacy`.
    counted_bytes: u64,
    /// Memory that cannot be evicted: fences, loads in progress, and small expiring keys that a
    /// client may be using as locks.
    pinned_bytes: u64,
    /// Memory of the other keys that cannot be evicted, because their Redis database holds a
    /// collection without a time to live.
    exempt_bytes: u64,
    /// The numbers of those databases.
    exempt_databases: Vec<u8>,
    /// Number of keys that were evicted so far.
    evicted: u64,
}

impl CacheUsage {
    /// Builds the answer from the usage that a node reported.
    pub fn from_usage(usage: &Usage) -> Self {
        Self {
            policy: usage.policy.as_str(),
            keys: usage.size.keys,
            bytes: usage.size.bytes,
            bytes_max: usage.size.limit,
            percent: usage.percent(),
            counted_bytes: usage.counted_bytes,
            pinned_bytes: usage.pinned_bytes,
            exempt_bytes: usage.exempt_bytes,
            exempt_databases: usage.exempt().collect(),
            evicted: usage.evicted,
        }
    }
}

impl Answer for CacheUsage {
    const KIND: &'static str = "CacheUsage";

    fn view(&self) -> View {
        let columns = "POLICY:policy,KEYS:keys,BYTES:bytes,LIMIT:bytes_max,FULL %:percent,\
                       COUNTED:counted_bytes,PINNED:pinned_bytes,EVICTED:evicted,\
                       EXEMPT:exempt_bytes";
        let view = View::from(self.document()).with_column_table(columns).with_name_field("policy");
        if self.exempt_databases.is_empty() {
            return view.style_columns("EXEMPT", Look::Hidden);
        }
        let numbers: Vec<_> = self.exempt_databases.iter().map(u8::to_string).collect();
        view.note(format!(
            "nothing is evicted from the Redis databases that hold a collection without a time to \
             live: {}",
            numbers.join(", ")
        ))
    }
}
