//! `cache policy` and `cache set-policy`.

use clap::{Args, ValueEnum};
use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::Usage;
use dsync_core::Code;
use dsync_core::cache::eviction;
use dsync_core::cache::places::Places;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::parameters::word_parameters;
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route};

/// Show how full the cache is, and what it does when it is full
///
/// Only cached values are evicted: those of a plain `cache set` or a load, and all keys in the
/// databases and prefixes that `cache set-policy` has declared. All other keys are data.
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
        let usage = CacheUsage::from_usage(&Self::fetch(backend).await?);
        let read =
            |it| if let CacheReply::Places(all, limit) = it { Some((all, limit)) } else { None };
        match send_request(backend, CacheRequest::Places, read).await.map(|served| served.reply) {
            Ok((places, limit)) => {
                Ok(CacheUsage { cached_bytes_max: Some(limit), ..usage.with_places(places) })
            }
            // A token with a prefix may not see them, and a node of format 7 has none.
            Err(error) if matches!(error.fault.code, Code::Denied | Code::Incompatible) => {
                Ok(usage)
            }
            Err(error) => Err(error),
        }
    }
}

/// What a full cache does.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Choice {
    /// Evict the cached values that are read least
    Evict,
    /// Evict nothing
    Refuse,
    /// The initial policy of an upgraded cache; it cannot be set again
    Legacy,
}

word_parameters!(Choice);

/// Set what the cache does when it is full
///
/// The policy is stored in the cluster. With evict, --db and --prefix declare where every key is a
/// cached value, also a lock or a list of jobs. They replace the earlier declaration and `CACHE_EVICT`.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache set-policy evict --db 1 --prefix pages/")]
pub struct SetPolicy {
    /// The policy
    #[arg(value_enum)]
    policy: Choice,
    /// A Redis database that holds only a cache; can be repeated
    #[arg(long, value_name = "N")]
    db: Vec<String>,
    /// A prefix that only cached values have; can be repeated
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
}

impl SetPolicy {
    /// Returns the places that the verb declares.
    ///
    /// # Errors
    /// A place is invalid, or the policy is not evict.
    pub fn places(&self) -> Result<Places> {
        let number = |text: &String| {
            text.parse()
                .map_err(|_| Error::usage(format!("{text:?} is not the number of a database")))
        };
        let databases = self.db.iter().map(number).collect::<Result<_>>()?;
        let places = Places { databases, prefixes: self.prefix.iter().cloned().collect() };
        if !places.is_empty() && !matches!(self.policy, Choice::Evict) {
            return Err(Error::usage("only the policy evict takes databases and prefixes"));
        }
        places.check().map_err(Error::usage).and(Ok(places))
    }
}

impl Operation for SetPolicy {
    const ROUTE: Route = Route::post("/v1/cache/set-policy");
    type Answer = CacheUsage;

    async fn run(self, backend: &dyn Backend) -> Result<CacheUsage> {
        let places = self.places()?;
        if !places.is_empty() {
            let request = CacheRequest::Declare(places.clone());
            let usage = send_request(backend, request, extract_usage).await?.reply;
            return Ok(CacheUsage::from_usage(&usage).with_places(places));
        }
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
    /// The part of `counted_bytes` that is never evicted.
    data_bytes: u64,
    /// The part of `counted_bytes` that cached values take.
    cached_bytes: u64,
    /// The limit of the cached values. Only `cache policy` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cached_bytes_max: Option<u64>,
    /// The Redis databases in which every key is a cached value.
    #[serde(skip_serializing_if = "Option::is_none")]
    databases: Option<Vec<u8>>,
    /// The prefixes with which every key is a cached value.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefixes: Option<Vec<String>>,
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
            data_bytes: usage.kept_bytes(),
            cached_bytes: usage.cached_bytes(),
            cached_bytes_max: None,
            databases: None,
            prefixes: None,
            evicted: usage.evicted,
        }
    }

    fn with_places(self, Places { databases, prefixes }: Places) -> Self {
        Self {
            databases: Some(Vec::from_iter(databases)),
            prefixes: Some(Vec::from_iter(prefixes)),
            ..self
        }
    }
}

impl Answer for CacheUsage {
    const KIND: &'static str = "CacheUsage";

    fn view(&self) -> View {
        let columns = "POLICY:policy,KEYS:keys,BYTES:bytes,LIMIT:bytes_max,FULL %:percent,\
                       COUNTED:counted_bytes,DATA:data_bytes,EVICTED:evicted,CACHED:cached_bytes";
        let view = View::from(self.document()).with_column_table(columns).with_name_field("policy");
        let databases = self.databases.iter().flatten().map(|db| format!("database {db}"));
        let prefixes = self.prefixes.iter().flatten().map(|prefix| format!("prefix {prefix:?}"));
        let places: Vec<_> = databases.chain(prefixes).collect();
        if places.is_empty() {
            return view;
        }
        view.note(format!("every key is a cached value in {}", places.join(", ")))
    }
}
