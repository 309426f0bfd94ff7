//! Results of benchmarks.

use serde_json::{Value, json};

use crate::output::{Cell, Table, View};

use super::counters::Report;

/// Builds the output of `dsctl bench`.
pub(crate) fn report_view(report: &Report, missed: &[String]) -> View {
    let document = json!({
        "what": report.what,
        "clients": report.clients,
        "connections": report.connections,
        "elapsed_ms": report.elapsed_ms,
        "operations": report.operations,
        "rate": round_to_scale(report.rate, 1e1),
        "p50_ms": round_to_scale(report.p50_ms, 1e3),
        "p90_ms": round_to_scale(report.p90_ms, 1e3),
        "p99_ms": round_to_scale(report.p99_ms, 1e3),
        "p999_ms": round_to_scale(report.p999_ms, 1e3),
        "max_ms": round_to_scale(report.max_ms, 1e3),
        "errors": report.errors,
        "error": report.error,
        "missed": missed,
    });
    let view = View::document("Bench", document);
    let columns = "WHAT:what,CLIENTS:clients,RATE/S:rate,P50 MS,P99 MS,MAX MS,ERRORS:errors";
    let table = Table::from_documents(view.document.records(), columns)
        .fill("P50 MS", [Cell::Decimal(report.p50_ms, 3)])
        .fill("P99 MS", [Cell::Decimal(report.p99_ms, 3)])
        .fill("MAX MS", [Cell::Decimal(report.max_ms, 3)]);
    let view = view.table(table).with_name_field("what");
    match &report.error {
        Some(error) => view.note(format!("first error: {error}")),
        None => view,
    }
}

/// Rounds `number` to the nearest multiple of `1 / scale`.
fn round_to_scale(number: f64, scale: f64) -> Value {
    json!((number * scale).round() / scale)
}
