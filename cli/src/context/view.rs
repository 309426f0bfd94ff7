//! The output of the `dsctl context` commands.

use serde_json::{Value, json};

use crate::output::{Cell, Table, View};
use crate::settings::context::{Context, Contexts};

/// Builds the output of `context list`.
pub(crate) fn context_list_view(contexts: &Contexts) -> View {
    let in_use = |name: &String| contexts.current.as_ref() == Some(name);
    let items =
        contexts.contexts.iter().map(|(name, one)| context_to_json(name, one, in_use(name)));
    let view = View::list("ContextList", "Context", items);
    let table = Table::from_documents(view.document.records(), "NAME:name,IN USE,ENDPOINTS")
        .fill("IN USE", contexts.contexts.keys().map(|name| in_use_marker(in_use(name))))
        .fill("ENDPOINTS", contexts.contexts.values().map(endpoints_cell));
    view.table(table).with_name_field("name")
}

/// Builds the output that describes a single context.
pub(crate) fn context_view(name: &str, context: &Context, in_use: bool) -> View {
    let view = View::document("Context", context_to_json(name, context, in_use));
    let table = Table::from_documents(
        view.document.records(),
        "NAME:name,IN USE,ENDPOINTS,TIMEOUT:timeout_ms",
    )
    .fill("IN USE", [in_use_marker(in_use)])
    .fill("ENDPOINTS", [endpoints_cell(context)]);
    view.table(table).with_name_field("name")
}

fn in_use_marker(in_use: bool) -> Cell {
    Cell::text(if in_use { "*" } else { "" })
}

fn endpoints_cell(context: &Context) -> Cell {
    let all: Vec<_> =
        context.endpoints.iter().chain(&context.node_files).map(String::as_str).collect();
    Cell::text(all.join(","))
}

fn context_to_json(name: &str, context: &Context, in_use: bool) -> Value {
    json!({
        "name": name,
        "in_use": in_use,
        "endpoints": context.endpoints,
        "node_files": context.node_files,
        "timeout_ms": context.timeout_ms,
        "closed": context.access.is_some(),
    })
}
