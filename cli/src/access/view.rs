//! Results of `init` and `token`.

use std::path::Path;

use dsync::secure::{Fingerprint, Token};
use dsync_core::access::{ClusterTokens, Entry, Right, TokenList};
use dsync_ops::view::Section;
use serde_json::json;

use crate::output::{Cell, Table, View};

/// Builds the output of `dsctl init`.
pub(crate) fn init_view(secret: &Path, authority: Fingerprint, context: Option<&str>) -> View {
    let file = secret.display().to_string();
    let authority = authority.to_string();
    let fields = json!({"secret_file": file, "authority": authority, "context": context});
    View::document("Init", fields)
        .with_column_table("SECRET:secret_file,AUTHORITY:authority,CONTEXT:context")
        .with_name_field("secret_file")
        .note(format!("each node needs CLUSTER_SECRET_FILE={file}, or a copy of that file"))
}

/// Builds the output of `token create` and `token show`, which includes the token's value.
pub(crate) fn token(name: &str, right: Right, token: &Token, ends_s: Option<u64>) -> View {
    let role = right.as_str();
    let token = token.expose();
    let fields = json!({"name": name, "role": role, "token": token, "expires_s": ends_s});
    View::document("Token", fields)
        .with_column_table("NAME:name,ROLE:role,TOKEN:token")
        .with_name_field("token")
}

/// Builds the output of `dsctl token list`, which omits the secret token values.
pub(crate) fn token_list_view(list: &TokenList, stored: &ClusterTokens, now_s: u64) -> View {
    let items = list.entries.iter().map(|entry| {
        json!({
            "name": entry.name,
            "role": entry.right.as_str(),
            "expires_s": entry.ends_s,
            "prefixes": entry.prefixes,
            "valid": entry.ends_s.is_none_or(|end| now_s < end),
            "created_s": stored.creation(entry).map(|it| it.at_s),
            "created_by": stored.creation(entry).map(|it| it.by.as_deref().unwrap_or("(secret)")),
        })
    });
    let expires = |entry: &Entry| match entry.ends_s {
        None => Cell::text("never"),
        Some(end) if end <= now_s => Cell::text("over"),
        Some(end) => Cell::Ms(end.saturating_sub(now_s) * 1_000),
    };
    let view = View::list("TokenList", "Token", items);
    let table = Table::from_documents(view.document.records(), "NAME:name,ROLE:role,EXPIRES")
        .fill("EXPIRES", list.entries.iter().map(expires));
    let age = |entry| {
        Cell::from_option(stored.creation(entry), |it| {
            Cell::Ms(now_s.saturating_sub(it.at_s) * 1_000)
        })
    };
    let prefixes = |entry: &Entry| {
        Cell::text(if entry.prefixes.is_empty() {
            "(all)".to_owned()
        } else {
            entry.prefixes.join(",")
        })
    };
    let details =
        Table::from_documents(view.document.records(), "CREATED BY:created_by,AGE,PREFIXES")
            .fill("AGE", list.entries.iter().map(age))
            .fill("PREFIXES", list.entries.iter().map(prefixes));
    view.table(table.clone())
        .with_terminal_sections(vec![Section::Table(table.with_columns_from(details))])
        .with_name_field("name")
}
