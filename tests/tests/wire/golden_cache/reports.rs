//! Samples of the replies for operators.

use dsync::api::{CacheStats, Inspected, LineView, ViewMember, ViewReport};

use super::size;

pub(super) fn sample_line_view() -> LineView {
    LineView { state: "S".into(), version: Some(300), lease_ms: Some(400), lapsed: true }
}

pub(super) fn sample_inspection() -> Inspected {
    Inspected {
        partition: 1_023,
        epoch: 3,
        home: Some("n".into()),
        directory: "shared".into(),
        holders: vec!["n".into()],
        waiting: 1,
        memory: Some((300, 2)),
        ttl_ms: Some(400),
        tags: vec!["t".into()],
        lines: vec![("n".into(), Ok(sample_line_view())), ("m".into(), Err("down".into()))],
    }
}

pub(super) fn stats() -> CacheStats {
    CacheStats {
        node: "n".into(),
        states: vec![("S".into(), 1)],
        entries: 2,
        bytes: 3,
        bytes_max: 4,
        entries_max: 5,
        policy: "lru".into(),
        hits: 6,
        misses: 7,
        stale: 8,
        writes: 9,
        executed: 10,
        evictions: 11,
        rejections: 12,
        revoked: 13,
        directory: 14,
        partitions: 15,
        dirty: 16,
        lost: 17,
        memory: Some(size()),
        store: "raft".into(),
    }
}

pub(super) fn report() -> ViewReport {
    let member = ViewMember {
        node: "n".into(),
        address: "a:1".into(),
        incarnation: 7,
        partitions: 512,
        live: true,
    };
    ViewReport {
        epoch: 3,
        members: vec![member],
        silent: vec!["m".into()],
        store: "redis".into(),
        serving: true,
        lease_ms: Some(400),
    }
}
