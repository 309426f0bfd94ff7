//! `dsctl restore --dry-run`: verifies a backup and shows its parts, without contacting a cluster.

use std::fs::File;
use std::path::Path;

use serde_json::json;

use super::origin::Origin;
use super::{is_snapshot, verify_archive};
use crate::error::Result;
use crate::output::{Cell, Table, View, human};
use crate::raft::snapshot::verify_snapshot;

/// One row of the result.
struct Row {
    part: Option<&'static str>,
    origin: Option<Origin>,
    bytes: u64,
    saved_at_s: Option<u64>,
}

/// Verifies a backup or the snapshot of one role, and describes its parts.
pub(super) fn describe(from: &mut File, file: &Path, bytes: u64) -> Result<View> {
    let rows: Vec<Row> = if is_snapshot(from) {
        verify_snapshot(from, file, bytes)?;
        let origin = Origin::read(from, 0..bytes);
        vec![Row { part: origin.map(|it| it.role.as_str()), origin, bytes, saved_at_s: None }]
    } else {
        let rows = verify_archive(from, file)?.0.into_iter().map(|part| Row {
            part: Some(part.kind.as_str()),
            origin: Origin::read_part(from, part.kind, part.range()),
            bytes: part.size,
            saved_at_s: Some(part.saved_at),
        });
        rows.collect()
    };
    let item = |row: &Row| {
        json!({
            "part": row.part,
            "cluster": row.origin.and_then(|it| it.cluster).map(|id| id.to_string()),
            "saved_at": row.saved_at_s.map(|at| human::format_utc(at.saturating_mul(1_000))),
            "bytes": row.bytes,
        })
    };
    let items: Vec<_> = rows.iter().map(item).collect();
    let view = View::document(
        "BackupContents",
        json!({"file": file.display().to_string(), "parts": items}),
    );
    let columns = "PART:part,CLUSTER:cluster,SAVED:saved_at,SIZE";
    let table = Table::from_documents(view.document.array_field("parts"), columns)
        .fill("SIZE", rows.iter().map(|row| Cell::text(human::bytes(row.bytes))));
    Ok(view.table(table).with_name_field("file"))
}
