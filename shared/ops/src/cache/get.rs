//! `cache get` and `cache mget`.

use std::time::Duration;

use clap::Args;
use dsync::api::{CacheReply, KEYS_MAX, KeyRequest};
use dsync::cache::{LongKey as Key, Read, Source};
use dsync_core::Code;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{check_key_count, send_request};
use crate::documents::text_or_base64;
use crate::view::{Cell, Look, Severity, Table, View};
use crate::{
    Answer, Backend, Error, Long, Operation, Parameters, Reason, Result, Route, Served, human,
    parse,
};

/// Maximum total size of the values in one HTTP response. JSON escaping can expand one byte to six.
const TOTAL_BYTES_MAX: usize = 8 << 20;

/// Read a key; with -o plain, print only its value
///
/// The value is current, whichever node is asked. With -o plain it is printed byte for byte; in
/// JSON it is `value`, or `value_base64` if it is not UTF-8. `state` tells where the node got
/// it from: its own replica (shared), or the leader (memory). Exit code 66 if the key does not
/// exist.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl cache get user/17\n  dsctl cache get logo -o plain > logo.png\n  dsctl cache get rates --or-load --ttl 1m -- curl -fsS localhost:3000/rates"
)]
pub struct Get {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    pub key: Key,
    /// If the current value cannot be read, accept one that was current at most this long ago
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    pub max_stale: Option<Duration>,
}

impl Get {
    /// Reads the key, with its value as raw bytes. Fails if the key does not exist.
    pub async fn fetch(&self, backend: &dyn Backend) -> Result<Read> {
        let mut reads =
            read_batch(backend, std::slice::from_ref(&self.key), self.max_stale).await?;
        reads.pop().filter(|read| read.value.is_some()).ok_or_else(|| {
            Error::new(Code::NotFound, format!("there is no key {}", self.key))
                .hint("`dsctl cache keys --prefix TEXT` lists the existing keys")
                .http_hint("GET /v1/cache/keys?prefix=TEXT lists the existing keys")
        })
    }
}

impl Operation for Get {
    const ROUTE: Route = Route::get("/v1/cache/get/{name}").id("cache_get_json");
    type Answer = CacheValue;

    async fn run(self, backend: &dyn Backend) -> Result<CacheValue> {
        Ok(CacheValue::from_read(&self.key, &self.fetch(backend).await?))
    }
}

/// Read several keys, one by one; those that do not exist are shown as missing
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache mget user/17 user/18")]
pub struct Mget {
    /// The keys
    #[arg(required = true, value_name = "KEY", value_parser = parse::key)]
    #[param(about = "The keys, at most 256")]
    keys: Vec<Key>,
}

impl Operation for Mget {
    const ROUTE: Route = Route::post("/v1/cache/mget");
    type Answer = CacheValueList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheValueList> {
        check_key_count(backend, self.keys.len())?;
        let mut all = Vec::with_capacity(self.keys.len());
        let mut bytes = 0;
        // Large values may not fit into one reply, so request the remaining keys until all are
        // read.
        while let Some(rest) = self.keys.get(all.len()..).filter(|rest| !rest.is_empty()) {
            let some = read_batch(backend, rest.get(..KEYS_MAX).unwrap_or(rest), None).await?;
            bytes += some.iter().filter_map(Read::as_bytes).map(<[u8]>::len).sum::<usize>();
            if backend.is_paged() && bytes > TOTAL_BYTES_MAX {
                let text = format!("the requested values total more than {TOTAL_BYTES_MAX} bytes");
                let error = Error::new(Code::LimitReached, text).with_reason(Reason::TooLarge);
                return Err(error.hint("ask for fewer keys at once"));
            }
            all.extend(some);
        }
        Ok(CacheValueList::from_reads(&self.keys, &all))
    }
}

/// Reads as many of the leading `keys` as fit into one reply, and at least one.
async fn read_batch(
    backend: &dyn Backend,
    keys: &[Key],
    max_stale: Option<Duration>,
) -> Result<Vec<Read>> {
    let get = KeyRequest::Get { keys: keys.to_vec(), max_stale_ms: max_stale.map(human::millis) };
    let read = |reply| if let CacheReply::Read(all) = reply { Some(all) } else { None };
    let Served { reply, by } = send_request(backend, get, read).await?;
    if reply.is_empty() || reply.len() > keys.len() {
        return Err(Error::unexpected_reply(&by));
    }
    Ok(reply.into_iter().map(|one| Read::of(one, &by)).collect())
}

/// A key and its value. One that does not exist has the value `null`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CacheValueItem")]
pub struct CacheValue {
    key: String,
    /// The version of the key, which increases with every change.
    version: Option<Long>,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[expect(clippy::option_option, reason = "in JSON it is a string, null, or left out")]
    value: Option<Option<String>>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The source of the value: `shared`, `memory` or `stale`, or `loaded` with `--or-load`.
    state: Option<&'static str>,
    /// The node that answered.
    served_by: String,
    /// Time until the key expires.
    ttl_ms: Option<u64>,
    /// For a stale value: how long ago it was last known to be current.
    stale_ms: Option<u64>,
    tags: Vec<String>,
    #[serde(skip)]
    bytes: usize,
}

impl CacheValue {
    /// Builds the answer from the result of reading `key`.
    pub fn from_read(key: &Key, read: &Read) -> Self {
        let exists = read.value.is_some();
        let (value, value_base64) = match read.as_bytes().map(|bytes| text_or_base64(bytes, false))
        {
            None => (Some(None), None),
            Some(Ok(text)) => (Some(Some(text.to_owned())), None),
            Some(Err(base64)) => (None, Some(base64)),
        };
        Self {
            key: key.to_string(),
            version: exists.then_some(Long(read.version)),
            value,
            value_base64,
            state: exists.then(|| read.source.as_str()),
            served_by: read.served_by.clone(),
            ttl_ms: read.ttl.map(human::millis),
            stale_ms: if let Source::Stale(ms) = read.source { Some(ms) } else { None },
            tags: read.tags.iter().map(ToString::to_string).collect(),
            bytes: read.as_bytes().map_or(0, <[u8]>::len),
        }
    }

    /// Builds the answer for a value that the caller has just loaded. The version is included only
    /// if the value was stored.
    pub fn from_loaded_value(key: &Key, read: &Read, is_stored: bool) -> Self {
        let document = Self::from_read(key, read);
        Self { state: Some("loaded"), version: document.version.filter(|_| is_stored), ..document }
    }

    fn text(&self) -> Option<&str> {
        self.value.as_ref()?.as_deref()
    }

    fn state_cell(&self) -> Cell {
        match (self.state, self.stale_ms) {
            (None, _) => Cell::State("missing".to_owned(), Severity::Bad),
            (Some(state), Some(ms)) => {
                Cell::State(format!("{state} ({} old)", human::ms(ms)), Severity::Bad)
            }
            (Some(state), None) => Cell::text(state),
        }
    }
}

const SOURCE_LABELS: &[(&str, &str)] = &[("shared", "own replica"), ("memory", "leader")];

impl Answer for CacheValue {
    const KIND: &'static str = "CacheValue";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "KEY:key,VALUE,VERSION:version,STATE,TTL:ttl_ms,SERVED BY:served_by";
        let table = Table::from_documents(document.records(), columns)
            .fill("VALUE", [Cell::text_or_base64(self.text(), self.value_base64.as_deref())])
            .fill("STATE", [self.state_cell()])
            .style_columns("STATE", Look::Headed("READ FROM"))
            .style_columns("STATE", Look::Worded(SOURCE_LABELS))
            .style_columns("SERVED BY,STATE", Look::Spare);
        View::from(document).table(table).with_name_field("key")
    }
}

/// Several keys, in the order in which they were asked for. They are not a consistent snapshot.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheValueList {
    items: Vec<CacheValue>,
}

impl CacheValueList {
    /// Builds the answer from the keys and their read results.
    pub fn from_reads(keys: &[Key], reads: &[Read]) -> Self {
        Self {
            items: keys
                .iter()
                .zip(reads)
                .map(|(key, read)| CacheValue::from_read(key, read))
                .collect(),
        }
    }
}

impl Answer for CacheValueList {
    const KIND: &'static str = "CacheValueList";
    const ITEM_KIND: Option<&'static str> = Some(CacheValue::KIND);

    fn view(&self) -> View {
        self.view_with_value_cells(|one| match (one.text(), &one.value_base64) {
            (Some(text), _) => Cell::shortened(text, false),
            (None, Some(_)) => Cell::text(format!("({} bytes)", one.bytes)),
            (None, None) => Cell::None,
        })
    }
}

impl CacheValueList {
    /// Returns a view with untruncated values, for output that programs read.
    pub fn untruncated_view(&self) -> View {
        self.view_with_value_cells(|one| {
            Cell::text_or_base64(one.text(), one.value_base64.as_deref())
        })
    }

    fn view_with_value_cells(&self, value: impl Fn(&CacheValue) -> Cell) -> View {
        let document = self.document();
        let table = Table::from_documents(
            document.records(),
            "KEY:key,VALUE,VERSION:version,STATE,TTL:ttl_ms",
        )
        .fill("VALUE", self.items.iter().map(value))
        .fill("STATE", self.items.iter().map(CacheValue::state_cell));
        let existing = self.items.iter().filter(|one| one.version.is_some());
        View::from(document).table(table).names(existing.map(|one| one.key.clone()))
    }
}
