//! Samples of the replies for operators.

use dsync::api::{CacheStats, Inspected, LineView, ViewMember, ViewReport};
use dsync_core::cache::collection::{Kind, Score};
use dsync_core::cache::elements::{Contents, Element, Excerpt, Page};

use super::usage;

pub(super) fn sample_line_view() -> LineView {
    LineView { version: Some(300), lease_ms: Some(400) }
}

pub(super) fn sample_inspection() -> Inspected {
    Inspected {
        memory: Some((300, 2)),
        ttl_ms: Some(400),
        tags: vec!["t".into()],
        lines: vec![("n".into(), Ok(sample_line_view())), ("m".into(), Err("down".into()))],
    }
}

pub(super) fn contents() -> Contents {
    let value = Excerpt { bytes: b"v".to_vec().into(), is_truncated: true };
    let element =
        Element { index: Some(300), field: Some(value.clone()), value, score: Score::new(1.5) };
    let elements = vec![element];
    Contents::Collection(Page { kind: Kind::List, length: 2, bytes: 3, elements, next: Some(400) })
}

pub(super) fn stats() -> CacheStats {
    CacheStats {
        node: "n".into(),
        entries: 2,
        bytes: 3,
        bytes_max: 4,
        hits: 5,
        misses: 6,
        local: 7,
        forwarded: 8,
        stale: 9,
        writes: 10,
        lease_ms: Some(400),
        usage: Some(usage()),
    }
}

pub(super) fn report() -> ViewReport {
    let member =
        ViewMember { node: "n".into(), address: "a:1".into(), live: true, lease_ms: Some(400) };
    ViewReport { members: vec![member], serving: true }
}
