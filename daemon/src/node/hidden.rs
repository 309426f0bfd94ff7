//! Hides the doctor's probes from users: omits them from listings and events, and reserves their
//! names.

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest, NodeAnswer, QueueReply,
    QueueRequest, ServiceRequest,
};
use dsync_core::Code;
use dsync_core::lock::EventKind;
use dsync_core::problem::is_probe_name;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::{Query, QueryResult};

/// Returns an error if one of `names` is reserved for the doctor's probes, which would take the
/// client's jobs or overwrite its values.
pub(super) fn reserved_name_fault(
    mut names: impl Iterator<Item = impl AsRef<str>>,
) -> Option<CausedFault> {
    let name = names.find(|name| is_probe_name(name.as_ref()))?;
    let name = name.as_ref();
    let text = format!("the name {name} is reserved for `dsctl doctor`");
    Some(CausedFault::new(Code::InvalidArgument, text).hint("use another name"))
}

/// Applies [`reserved_name_fault`] to the keys that a cache request changes.
pub(super) fn reserved_key_fault(request: &CacheRequest) -> Option<CausedFault> {
    let CacheRequest::Key(KeyRequest::Do { changes }) = request else { return None };
    reserved_name_fault(changes.iter().map(|(key, _)| key))
}

/// A request whose reply may show probes.
pub(super) trait Listing: ServiceRequest {
    /// Returns whether the reply to this request may show probes.
    fn is_listing(&self) -> bool;

    /// Removes the probes from `reply`.
    ///
    /// If that empties a page other than the last, advances the request to the next page and
    /// returns true, because a caller could not continue from an empty page.
    fn hide_probes(&mut self, reply: &mut Self::Reply) -> bool;
}

/// Executes a listing request, and removes the probes from its answer.
pub(super) async fn without_probes<R: Listing, F: Future<Output = NodeAnswer<R::Reply>>>(
    mut request: R,
    ask: impl Fn(R) -> F,
) -> NodeAnswer<R::Reply> {
    loop {
        let mut answer = ask(request.clone()).await;
        if !answer.result.as_mut().is_ok_and(|reply| request.hide_probes(reply)) {
            return answer;
        }
    }
}

/// Removes the probes from a page; returns its last item if nothing is left.
fn remove_probes_from_page<T: Clone>(
    items: &mut Vec<T>,
    more: bool,
    name: impl Fn(&T) -> &str,
) -> Option<T> {
    let last = items.last().filter(|last| more && is_probe_name(name(last))).cloned();
    items.retain(|item| !is_probe_name(name(item)));
    last.filter(|_| items.is_empty())
}

fn is_user_event(event: &EventKind) -> bool {
    match event {
        EventKind::Granted { owner, .. }
        | EventKind::Released { owner, .. }
        | EventKind::SessionExpired { owner, .. } => !is_probe_name(owner.as_str()),
        EventKind::Revoke { .. } | EventKind::Deadlock(_) => true,
    }
}

impl Listing for LockRequest {
    fn is_listing(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Sessions { .. } | Self::Events { .. })
    }

    fn hide_probes(&mut self, reply: &mut LockReply) -> bool {
        match (self, reply) {
            (Self::List { after, .. }, LockReply::Locks { items, more }) => {
                let last = remove_probes_from_page(items, *more, |lock| lock.name.as_str());
                last.map(|last| *after = Some(last.name)).is_some()
            }
            (Self::Sessions { after, .. }, LockReply::Sessions { items, more }) => {
                let last = remove_probes_from_page(items, *more, |session| session.owner.as_str());
                last.map(|last| *after = last.session).is_some()
            }
            (_, LockReply::Events(page)) => {
                page.items.retain(|one| is_user_event(&one.event.kind));
                false
            }
            _ => false,
        }
    }
}

impl Listing for QueueRequest {
    fn is_listing(&self) -> bool {
        matches!(self, Self::Read(Query::Queues { .. }))
    }

    fn hide_probes(&mut self, reply: &mut QueueReply) -> bool {
        let (
            Self::Read(Query::Queues { after, .. }),
            QueueReply::Seen { seen: QueryResult::Queues { items, more }, .. },
        ) = (self, reply)
        else {
            return false;
        };
        let last = remove_probes_from_page(items, *more, |stats| stats.queue.as_str());
        last.map(|last| *after = Some(last.queue)).is_some()
    }
}

impl Listing for CacheRequest {
    fn is_listing(&self) -> bool {
        matches!(self, Self::Key(KeyRequest::Keys { .. }))
    }

    fn hide_probes(&mut self, reply: &mut CacheReply) -> bool {
        let (Self::Key(KeyRequest::Keys { after, .. }), CacheReply::Keys { items, more }) =
            (self, reply)
        else {
            return false;
        };
        let last = remove_probes_from_page(items, *more, |view| view.key.as_str());
        last.map(|last| *after = Some(last.key)).is_some()
    }
}
