//! What a caller's token and address mean for its locks.

use std::sync::Once;

use dsync_core::lock::{SessionView, owner_id};
use dsync_core::protocol::name::Name;

use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::Context;
use crate::gateways::node::BY_HTTP;

/// Headers that proxies add.
const FORWARDED: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The description of the sessions of a caller. By it a limited token finds its own.
pub(super) fn meta(backend: &HttpBackend) -> String {
    backend.node.session_meta()
}

/// True if the routes of tickets may use this session. Those of other clients are renewed and closed by
/// these; a limited token does not see those of other tokens, which may be for other names.
pub(super) fn may_use(backend: &HttpBackend, session: &SessionView) -> bool {
    if backend.is_limited() {
        session.meta == meta(backend)
    } else {
        session.meta.starts_with(BY_HTTP)
    }
}

/// The owner that a caller means by an `id`: the one that `dsctl --id` means. A limited token has owners of
/// its own, so that it cannot enter the grants of others, nor make them wait.
pub(super) fn owner(backend: &HttpBackend, id: &Name) -> u128 {
    if backend.is_limited() {
        // No name has a line break.
        return owner_id(&format!("{}\n{id}", meta(backend)));
    }
    owner_id(id.as_str())
}

/// Logs once that hosts behind a proxy may share a grant: the node sees one address for all of them.
pub(super) fn warn_of_shared_key(context: &Context) {
    static WARNED: Once = Once::new();
    if context.backend.has_key
        && FORWARDED.iter().any(|name| context.headers.contains_key(*name))
        && matches!(context.given.text("owner"), Ok(None))
    {
        WARNED.call_once(|| {
            tracing::warn!(
                proxy = %context.backend.caller(),
                "a lock was requested through a proxy with an Idempotency-Key and no owner: hosts \
                 that send the same key get the same grant; set a different owner on each host"
            );
        });
    }
}
