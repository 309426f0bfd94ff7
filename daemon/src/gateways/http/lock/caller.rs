//! Derives the lock sessions and owners of an HTTP caller from its token and address.

use std::sync::Once;

use dsync_core::lock::{LINE_MAX, SessionView, owner_id};
use dsync_core::protocol::name::Name;
use dsync_ops::{Error, Result};

use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::Context;
use crate::gateways::node::HTTP_SESSION_PREFIX;

/// Headers that proxies add.
const FORWARDED: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// Lists the random ids of the requests whose holders cannot release before this request has ended,
/// outermost first, and then its own. This is a header instead of a parameter, because older nodes
/// reject unknown parameters.
const LOCK_CHAIN: &str = "Dsync-Lock-Chain";

/// The length of an id in [`LOCK_CHAIN`]. A shorter one, such as a process id, would not be unique.
const CHAIN_ID_DIGITS: usize = 32;

/// Returns the metadata of this caller's sessions, by which a prefix-limited token finds its own
/// sessions.
pub(super) fn caller_session_meta(backend: &HttpBackend) -> String {
    backend.node.session_meta()
}

/// Returns whether the ticket routes may use this session.
///
/// Sessions that were not opened over HTTP are renewed and closed by their own clients. A
/// prefix-limited token cannot use the sessions of other tokens, which may cover other names.
pub(super) fn may_use_session(backend: &HttpBackend, session: &SessionView) -> bool {
    if backend.is_prefix_limited() {
        session.meta == caller_session_meta(backend)
    } else {
        session.meta.starts_with(HTTP_SESSION_PREFIX)
    }
}

/// Returns the owner ids of the enclosing requests, followed by that of this request.
///
/// An `id` counts only within its `owner` label, as with `dsctl --id` and `--owner`. A
/// prefix-limited token gets separate owners, so that it can neither re-enter the grants of other
/// callers nor make them wait.
///
/// # Errors
/// Fails if the header is malformed.
pub(super) fn owner_chain(context: &Context, owner: &Name, id: Option<&Name>) -> Result<Vec<u128>> {
    let mut ids = Vec::new();
    for value in context.headers.get_all(LOCK_CHAIN) {
        for id in String::from_utf8_lossy(value.as_bytes()).split(',').map(str::trim) {
            if id.len() != CHAIN_ID_DIGITS || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err(Error::usage(format!(
                    "{LOCK_CHAIN} must list random ids of {CHAIN_ID_DIGITS} hex digits"
                )));
            }
            ids.push(id.to_owned());
        }
    }
    // The separators are unambiguous, because a name cannot contain a line break.
    ids.extend(id.map(|id| format!("{owner}\n\n{id}")));
    let backend = &context.backend;
    let scope = if backend.is_prefix_limited() {
        caller_session_meta(backend) + "\n"
    } else {
        String::new()
    };
    // Deep nesting keeps its innermost levels, as in dsctl.
    let innermost = ids.iter().skip(ids.len().saturating_sub(LINE_MAX));
    Ok(innermost.map(|id| owner_id(&format!("{scope}{id}"))).collect())
}

/// Logs once that hosts behind a proxy may share a grant: the node sees one address for all of them.
pub(super) fn warn_about_shared_key(context: &Context) {
    static WARNED: Once = Once::new();
    if context.backend.has_key
        && FORWARDED.iter().any(|name| context.headers.contains_key(*name))
        && matches!(context.given.text("owner"), Ok(None))
    {
        WARNED.call_once(|| {
            tracing::warn!(
                proxy = %context.backend.caller_name(),
                "a lock was requested through a proxy with an Idempotency-Key and no owner: hosts \
                 that send the same key get the same grant; set a different owner on each host"
            );
        });
    }
}
