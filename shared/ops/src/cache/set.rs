//! `cache set` and `cache mset`.

use std::time::Duration;

use clap::Args;
use dsync::cache::{Bytes, Key, Tag};
use dsync_core::cache::op::{Action, Condition, Outcome, Value, tags_of};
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
    #[arg(value_parser = parse::name)]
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
    fn all(self) -> Vec<Condition> {
        let mut all = self.others;
        all.extend(self.nx.then_some(Condition::Absent));
        all.extend(self.xx.then_some(Condition::Present));
        all.extend(self.if_version.map(|Version(version)| Condition::Version(version)));
        all
    }
}

/// A change has at most one condition.
pub(super) fn only_condition(all: &[Condition]) -> Result<Condition> {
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
    ttl: Option<Duration>,
    /// A tag, to invalidate keys together; may be repeated, up to 16 times
    #[arg(long = "tag", value_name = "TAG", value_parser = parse::name)]
    #[param(name = "tag")]
    tags: Vec<Tag>,
}

impl ValueFields {
    fn action(self, bytes: Vec<u8>, condition: Condition) -> Action {
        let value = Value { bytes: Bytes::from(bytes), tags: tags_of(self.tags) };
        Action::Set { value, condition, ttl_ms: self.ttl.map(human::millis) }
    }
}

impl Operation for Set {
    const ROUTE: Route = Route::post("/v1/cache/set/{name}").id("cache_set_by_post");
    type Answer = CacheSet;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSet> {
        let action = self.fields.action(self.value, only_condition(&self.condition.all())?);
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
    /// Its new version.
    pub version: Long,
    /// The node that answered.
    pub served_by: String,
}

impl Answer for CacheSet {
    const KIND: &'static str = "CacheSet";

    fn view(&self) -> View {
        View::from(self.document())
            .columns("KEY:key,VERSION:version,SERVED BY:served_by")
            .named("key")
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
    /// Keys with these texts, all with the same options.
    pub fn of(pairs: Vec<(Key, String)>, fields: &ValueFields) -> Self {
        let item = |(key, value)| {
            let ValueFields { ttl, tags } = fields.clone();
            Object(NewValue { key, value: Some(value), value_base64: None, ttl, tags })
        };
        Self { items: pairs.into_iter().map(item).collect() }
    }
}

impl Operation for Mset {
    const ROUTE: Route = Route::post("/v1/cache/mset");
    type Answer = CacheSetList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSetList> {
        let change = |Object(NewValue { key, value, value_base64, ttl, tags })| {
            let bytes = Base64::or_text(value_base64, value, "value")?;
            Ok((key, ValueFields { ttl, tags }.action(bytes, Condition::Always)))
        };
        let changes = self.items.into_iter().map(change).collect::<Result<_>>()?;
        Ok(CacheSetList { results: KeyResults::change(backend, changes, "set").await? })
    }
}

/// The result for each key, in their order.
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
