//! Uses the messages of the cache service.

use std::sync::Arc;

use dsync::Fault;
use dsync::message::cache::{
    Action, Bytes, CacheReply, CacheRequest, CacheStats, Changed, Condition, GetResult, Inspected,
    KEYS_MAX, Key, KeyView, LineView, LostKey, Outcome, Selector, Size, Source, TAGS_MAX,
    TTL_MAX_MS, Tag, VALUE_MAX, Value, ViewReport,
};
use dsync::message::cache::{
    Edit, EditKind, Expiry, KeyRequest, LoadTurn, LongKey, LongKeyView, Policy, Usage,
};

use crate::public_api::any;

fn use_size_limits(value: &Value) -> bool {
    let limits = [VALUE_MAX, TAGS_MAX, KEYS_MAX];
    limits.contains(&value.bytes.as_slice().len()) && TTL_MAX_MS > 0
}

fn cache_reply() -> [CacheReply; 9] {
    [
        CacheReply::Read(any::<Vec<GetResult>>()),
        CacheReply::Done(any::<Vec<Result<Changed, Fault>>>()),
        CacheReply::Invalidated(any::<u64>()),
        CacheReply::Inspected(any::<Inspected>()),
        CacheReply::Line(any::<LineView>()),
        CacheReply::Keys { items: any::<Vec<KeyView>>(), more: any::<bool>() },
        CacheReply::Stats(any::<Box<CacheStats>>()),
        CacheReply::Lost { items: any::<Vec<LostKey>>(), more: any::<bool>() },
        CacheReply::View(any::<ViewReport>()),
    ]
}

fn cache_request() -> [CacheRequest; 9] {
    [
        CacheRequest::Get { keys: any::<Vec<Key>>(), max_stale_ms: any::<Option<u64>>() },
        CacheRequest::Do { changes: any::<Vec<(Key, Action)>>() },
        CacheRequest::Invalidate { of: any::<Selector>() },
        CacheRequest::Inspect { key: any::<Key>() },
        CacheRequest::Line { key: any::<Key>() },
        CacheRequest::Keys {
            of: any::<Selector>(),
            after: any::<Option<Key>>(),
            limit: any::<u32>(),
        },
        CacheRequest::Stats,
        CacheRequest::Lost { from: any::<u64>() },
        CacheRequest::View,
    ]
}

fn changed() -> Changed {
    Changed { outcome: any::<Outcome>(), version: any::<u64>() }
}

fn get_result() -> GetResult {
    GetResult {
        value: any::<Option<Value>>(),
        version: any::<u64>(),
        from: any::<Source>(),
        ttl_ms: any::<Option<u64>>(),
    }
}

fn action() -> [Action; 3] {
    [
        Action::Set {
            value: any::<Value>(),
            condition: any::<Condition>(),
            ttl_ms: any::<Option<u64>>(),
        },
        Action::Delete { condition: any::<Condition>() },
        Action::Increment { by: any::<i64>() },
    ]
}

fn condition() -> [Condition; 4] {
    [Condition::Always, Condition::Absent, Condition::Present, Condition::Version(any::<u64>())]
}

fn key_view() -> KeyView {
    KeyView {
        key: any::<Key>(),
        version: any::<u64>(),
        bytes: any::<u64>(),
        ttl_ms: any::<Option<u64>>(),
        tags: any::<Arc<[Tag]>>(),
    }
}

fn lost_key() -> LostKey {
    LostKey {
        key: any::<Key>(),
        version: any::<u64>(),
        at_ms: any::<u64>(),
        node: any::<String>(),
        certain: any::<bool>(),
    }
}

fn outcome() -> [Outcome; 7] {
    [
        Outcome::Set,
        Outcome::Deleted(any::<bool>()),
        Outcome::Number(any::<i64>()),
        Outcome::Unmet(any::<Option<u64>>()),
        Outcome::NotANumber,
        Outcome::Overflow,
        Outcome::Full { used: any::<u64>(), limit: any::<u64>() },
    ]
}

fn selector() -> [Selector; 2] {
    [Selector::Prefix(any::<String>()), Selector::Tag(any::<Tag>())]
}

fn size() -> Size {
    Size { keys: any::<u64>(), bytes: any::<u64>(), limit: any::<u64>() }
}

fn value() -> Value {
    Value { bytes: any::<Bytes>(), tags: any::<Arc<[Tag]>>() }
}

fn key_request() -> [KeyRequest; 9] {
    let key = any::<LongKey>;
    [
        KeyRequest::Get { keys: vec![key()], max_stale_ms: any::<Option<u64>>() },
        KeyRequest::Do { changes: vec![(key(), Action::Edit(any::<Box<Edit>>()))] },
        KeyRequest::Inspect { key: key() },
        KeyRequest::Line { key: key() },
        KeyRequest::Keys { of: any::<Selector>(), after: Some(key()), limit: any::<u32>() },
        KeyRequest::Load { key: key(), lease_ms: 1_u64, wait_ms: 1_u64, stale_ms: 1_u64 },
        KeyRequest::RenewLoad { key: key(), ticket: any::<u64>(), lease_ms: any::<u64>() },
        KeyRequest::ClearFence { key: key() },
        KeyRequest::InvalidateExcept { prefix: any::<String>() },
    ]
}

fn messages_added_in_format_3() -> ([CacheRequest; 3], [CacheReply; 4], [Outcome; 3], [LoadTurn; 3])
{
    let _got: Option<(Vec<LongKeyView>, bool)> = any::<CacheReply>().into_page();
    (
        [CacheRequest::Key(any()), CacheRequest::Usage, CacheRequest::SetPolicy(any::<Policy>())],
        [
            CacheReply::LongKeys { items: any::<Vec<LongKeyView>>(), more: any::<bool>() },
            CacheReply::Load(any::<LoadTurn>()),
            CacheReply::Found(any::<bool>()),
            CacheReply::Usage(any::<Usage>()),
        ],
        [Outcome::StaleFence(any::<u64>()), Outcome::Superseded, Outcome::NoRoom(any::<u64>())],
        [LoadTurn::Value(any::<GetResult>()), LoadTurn::Yours(any::<u64>()), LoadTurn::Busy],
    )
}

fn edit() -> (Edit, [EditKind; 6], [Expiry; 4]) {
    (
        Edit { kind: any(), condition: any::<Condition>(), expiry: any(), fence: Some(1_u64) },
        [
            EditKind::Set(any::<Value>()),
            EditKind::Delete,
            EditKind::Increment(any::<i64>()),
            EditKind::Touch,
            EditKind::Fill { value: any::<Value>(), ticket: any::<u64>(), stale_ms: any::<u64>() },
            EditKind::Store(any::<Value>()),
        ],
        [Expiry::Kept, Expiry::Never, Expiry::After(1_u64), Expiry::AfterIfNone(1_u64)],
    )
}
