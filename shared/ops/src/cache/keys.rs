//! `cache keys`.

use clap::Args;
use dsync::api::{CacheReply, KeyRequest};
use dsync::cache::{LongKey as Key, LongKeyView as KeyView, Selector, Tag};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{Look, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, parse};

/// List keys with their types and sizes, sorted by name
#[derive(Debug, Clone, Args, Parameters)]
pub struct Keys {
    /// Only keys that begin with this text
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true,
        conflicts_with = "tag"
    )]
    prefix: String,
    /// Only keys that have this tag; not together with --prefix
    #[arg(long, value_name = "TAG", value_parser = parse::name)]
    tag: Option<Tag>,
    /// Only keys after this one: the last key of the previous page
    #[arg(skip)]
    pub after: Option<Key>,
    /// Maximum number of keys; a page may have fewer although more follow
    #[arg(skip)]
    #[param(name = "limit", default = "100")]
    pub page_size: u32,
}

impl Keys {
    /// Fetches one page of keys, and returns whether more follow.
    pub async fn fetch_page(&self, backend: &dyn Backend) -> Result<(Vec<KeyView>, bool)> {
        let of = match &self.tag {
            None => Selector::Prefix(self.prefix.clone()),
            Some(tag) if self.prefix.is_empty() => Selector::Tag(tag.clone()),
            Some(_) => return Err(Error::usage("give prefix or tag, not both")),
        };
        let page = KeyRequest::Keys { of, after: self.after.clone(), limit: self.page_size };
        Ok(send_request(backend, page, CacheReply::into_page).await?.reply)
    }
}

impl Operation for Keys {
    const ROUTE: Route = Route::get("/v1/cache/keys");
    type Answer = CacheKeyList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheKeyList> {
        let (keys, more) = self.fetch_page(backend).await?;
        Ok(CacheKeyList::from_page(&keys, more))
    }
}

/// Keys without their values, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheKeyList {
    items: Vec<CacheKey>,
    /// More keys follow: ask again with `after`.
    more: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CacheKey {
    key: String,
    version: Long,
    /// Size of the value, or of the elements of a collection.
    bytes: u64,
    /// Time until the key expires.
    ttl_ms: Option<u64>,
    tags: Vec<String>,
    /// `string`, or the type of a Redis collection: `hash`, `set`, `zset` or `list`.
    #[serde(rename = "type")]
    type_name: &'static str,
    /// Number of elements, if the key holds a collection.
    length: Option<usize>,
}

impl CacheKeyList {
    /// Builds the answer from one page of keys.
    pub fn from_page(keys: &[KeyView], more: bool) -> Self {
        let item = |one: &KeyView| CacheKey {
            key: one.key.to_string(),
            version: Long(one.version),
            bytes: one.bytes,
            ttl_ms: one.ttl_ms,
            tags: one.tags.iter().map(ToString::to_string).collect(),
            type_name: one.collection.map_or("string", |(kind, _)| kind.as_str()),
            length: one.collection.map(|(_, length)| length),
        };
        Self { items: keys.iter().map(item).collect(), more }
    }
}

impl Answer for CacheKeyList {
    const KIND: &'static str = "CacheKeyList";
    const ITEM_KIND: Option<&'static str> = Some("CacheKey");

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table(
                "KEY:key,VERSION:version,BYTES:bytes,TTL:ttl_ms,TAGS:tags,TYPE:type,LENGTH:length",
            )
            .style_columns("LENGTH", Look::IfAny)
            .with_name_field("key")
    }
}
