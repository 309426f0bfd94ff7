//! `cache set` and `cache mset`.

use std::time::Duration;

use clap::Args;
use dsync::cache::{Bytes, LongKey as Key, Tag};
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Condition, Outcome, Value, normalize_tags};
use dsync_core::lock::Token;
use schemars::JsonSchema;
use serde::Serialize;

use super::results::KeyResults;
use super::service::change_one;
use crate::parameters::{Base64, Object};
use crate::parse::Version;
use crate::view::View;
use crate::{
    Answer, Backend, Error, Long, Operation, Parameters, Result, Route, Served, Verdict, human,
    parse,
};

/// Set a key
#[derive(Debug, Args, Parameters)]
pub struct Set {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    pub key: Key,
    /// The value, whatever its type
    #[arg(skip)]
    #[param(body)]
    pub value: Vec<u8>,
    /// When it is set.
    #[command(flatten)]
    pub condition: SetCondition,
    /// Its other properties.
    #[command(flatten)]
    pub fields: ValueFields,
    /// Keep the time to live that the key has
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    /// Its fence.
    #[command(flatten)]
    fence: Fence,
    /// Store the value of the load that has this ticket, unless the key was changed since it began
    #[arg(skip)]
    ticket: Option<Version>,
    /// With ticket and ttl: keep the value this long after it has expired, for callers who wait for its next load
    #[arg(skip)]
    stale_while_loading: Option<Duration>,
}

/// The fencing token of a change.
#[derive(Debug, Clone, Copy, Default, Args, Parameters)]
pub struct Fence {
    /// The token of a lock: refuse the change if the key has seen a larger one
    #[arg(long, value_name = "TOKEN", value_parser = parse::token, allow_negative_numbers = true)]
    fence: Option<Token>,
}

impl Fence {
    /// Attaches this fencing token to `edit`, and converts the edit into an action.
    pub(super) fn apply_to(self, edit: Edit) -> Action {
        Edit { fence: self.fence.map(|Token(token)| token), ..edit }.into()
    }
}

/// Conditions of a change.
#[derive(Debug, Default, Args, Parameters)]
#[group(multiple = false)]
pub struct SetCondition {
    /// Only if the key does not exist
    #[arg(long)]
    nx: bool,
    /// Only if the key exists
    #[arg(long)]
    xx: bool,
    /// Only if the key has this version
    #[arg(long, value_name = "VERSION", value_parser = parse::version, allow_negative_numbers = true)]
    if_version: Option<Version>,
    /// Conditions that were given in another way, such as `If-Match`.
    #[arg(skip)]
    #[param(skip)]
    pub others: Vec<Condition>,
}

impl SetCondition {
    fn into_conditions(self) -> Vec<Condition> {
        let mut all = self.others;
        all.extend(self.nx.then_some(Condition::Absent));
        all.extend(self.xx.then_some(Condition::Present));
        all.extend(self.if_version.map(|Version(version)| Condition::Version(version)));
        all
    }
}

/// Returns the single condition of a change, or `Always` if there is none. Fails if there are
/// several.
pub(super) fn single_condition(all: &[Condition]) -> Result<Condition> {
    match all {
        [] => Ok(Condition::Always),
        [one] => Ok(*one),
        _ => Err(Error::usage("several conditions are given: use one")),
    }
}

/// Options of a new value.
#[derive(Debug, Clone, Args, Parameters)]
pub struct ValueFields {
    /// Time until the key expires [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_key, allow_hyphen_values = true)]
    pub ttl: Option<Duration>,
    /// A tag, to invalidate keys together; may be repeated, up to 16 times
    #[arg(long = "tag", value_name = "TAG", value_parser = parse::name)]
    #[param(name = "tag")]
    pub tags: Vec<Tag>,
}

impl ValueFields {
    fn into_edit(self, bytes: Vec<u8>, kind: impl FnOnce(Value) -> EditKind) -> Edit {
        let value = Value { bytes: Bytes::from(bytes), tags: normalize_tags(self.tags) };
        let expiry = self.ttl.map(human::millis).map_or(Expiry::Never, Expiry::After);
        Edit { expiry, ..Edit::new(kind(value)) }
    }
}

impl Operation for Set {
    const ROUTE: Route = Route::post("/v1/cache/set/{name}").id("cache_set_by_post");
    type Answer = CacheSet;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSet> {
        if self.keep_ttl && self.fields.ttl.is_some() {
            return Err(Error::usage("give ttl or keep_ttl, not both"));
        }
        if self.stale_while_loading.is_some() && self.ticket.is_none() {
            return Err(Error::usage(
                "stale_while_loading requires the ticket that a load request returned",
            ));
        }
        let stale_ms = self.stale_while_loading.map_or(0, human::millis);
        let mut edit = self.fields.into_edit(self.value, |value| match self.ticket {
            Some(Version(ticket)) => EditKind::Fill { value, ticket, stale_ms },
            None => EditKind::Set(value),
        });
        edit.condition = single_condition(&self.condition.into_conditions())?;
        if self.keep_ttl {
            edit.expiry = Expiry::Kept;
        }
        let action = self.fence.apply_to(edit);
        let is_set = |outcome: &Outcome| matches!(outcome, Outcome::Set).then_some(());
        let Served { reply: ((), version), by } =
            change_one(backend, &self.key, action, is_set).await?;
        Ok(CacheSet { key: self.key.into(), version: Long(version), served_by: by })
    }
}

/// A key that was set.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheSet {
    /// The key.
    pub key: String,
    /// The new version of the key.
    pub version: Long,
    /// The node that answered.
    pub served_by: String,
}

impl Answer for CacheSet {
    const KIND: &'static str = "CacheSet";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,VERSION:version,SERVED BY:served_by")
            .with_name_field("key")
    }
}

/// Set several keys, one by one; this is not atomic
#[derive(Debug, Parameters)]
pub struct Mset {
    /// The keys and their values, at most 256
    #[param(required)]
    items: Vec<Object<NewValue>>,
}

/// One of several keys
#[derive(Debug, Parameters)]
struct NewValue {
    /// The key
    key: Key,
    /// The value, as text
    value: Option<String>,
    /// The value, in base64
    value_base64: Option<Base64>,
    /// Time until the key expires [default: never]
    ttl: Option<Duration>,
    /// Tags, to invalidate keys together
    tags: Vec<Tag>,
}

impl Mset {
    /// Creates a request that sets these key-value pairs, all with the same options.
    pub fn from_pairs(pairs: Vec<(Key, Vec<u8>)>, fields: &ValueFields) -> Self {
        let item = |(key, value)| {
            let ValueFields { ttl, tags } = fields.clone();
            Object(NewValue { key, value: None, value_base64: Some(Base64(value)), ttl, tags })
        };
        Self { items: pairs.into_iter().map(item).collect() }
    }
}

impl Operation for Mset {
    const ROUTE: Route = Route::post("/v1/cache/mset");
    type Answer = CacheSetList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSetList> {
        let change = |Object(NewValue { key, value, value_base64, ttl, tags })| {
            let bytes = Base64::decode_or_use_text(value_base64, value, "value")?;
            Ok((key, ValueFields { ttl, tags }.into_edit(bytes, EditKind::Set).into()))
        };
        let changes = self.items.into_iter().map(change).collect::<Result<_>>()?;
        Ok(CacheSetList { results: KeyResults::apply_changes(backend, changes, "set").await? })
    }
}

/// The result for each key, in request order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheSetList {
    /// The results.
    #[serde(flatten)]
    pub results: KeyResults,
}

impl Answer for CacheSetList {
    const KIND: &'static str = "CacheSetList";
    const ITEM_KIND: Option<&'static str> = Some(CacheSet::KIND);

    fn view(&self) -> View {
        self.results.view(self.document())
    }

    fn verdict(&self) -> Verdict {
        self.results.verdict.clone()
    }

    fn batch_error(&self) -> Option<Error> {
        self.results.batch_error()
    }
}
