//! The result of `debug bundle`.

use std::path::Path;

use serde_json::json;

use crate::output::{Cell, Table, View, human};

/// Builds the output of `debug bundle`: the file, its size, the nodes it covers, and each missing
/// item with the reason.
pub(crate) fn bundle_view(
    file: &Path,
    bytes: u64,
    nodes: &[String],
    missing: &[(String, String)],
) -> View {
    let count = |n: usize| [Cell::Number(u64::try_from(n).unwrap_or(u64::MAX))];
    let left_out: Vec<_> =
        missing.iter().map(|(what, why)| json!({"what": what, "why": why})).collect();
    let fields = json!({
        "file": file.display().to_string(), "bytes": bytes, "nodes": nodes, "missing": left_out,
    });
    let view = View::document("DebugBundle", fields);
    let table = Table::from_documents(view.document.records(), "FILE:file,SIZE,NODES,MISSING")
        .fill("SIZE", [Cell::text(human::bytes(bytes))])
        .fill("NODES", count(nodes.len()))
        .fill("MISSING", count(missing.len()));
    let view = view.table(table).with_name_field("file");
    missing.iter().fold(view, |view, (what, why)| view.note(format!("missing: {what}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output_snapshots::assert_view_snapshot;

    #[test]
    fn bundle_output_matches_snapshot() {
        let nodes = ["node-lock-1".to_owned()];
        let missing = [("node-lock-2".to_owned(), "connection refused".to_owned())];
        assert_view_snapshot(
            "debug-bundle",
            &bundle_view(Path::new("a.tar.gz"), 20_480, &nodes, &missing),
        );
    }
}
