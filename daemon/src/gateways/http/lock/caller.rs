//! Derives the lock sessions and owners of an HTTP caller from its token and address.

use std::sync::Once;

use dsync_core::lock::{SessionView, owner_id};
use dsync_core::protocol::name::Name;

use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::Context;
use crate::gateways::node::HTTP_SESSION_PREFIX;

/// Headers that proxies add.
const FORWARDED: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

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

/// Returns the owner for an `id`, which is the same as for `dsctl --id`.
///
/// A prefix-limited token gets separate owners, so that it can neither re-enter the grants of other
/// callers nor make them wait.
pub(super) fn owner_id_for_caller(backend: &HttpBackend, id: &Name) -> u128 {
    if backend.is_prefix_limited() {
        // The separator is unambiguous, because a name cannot contain a line break.
        return owner_id(&format!("{}\n{id}", caller_session_meta(backend)));
    }
    owner_id(id.as_str())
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
