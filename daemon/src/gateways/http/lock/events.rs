//! Events of locks, as server-sent events that a client can resume.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use dsync::api::{EventPage, LockRequest, RequestHeader};
use dsync_core::lock::{EventDetails, EventKind};
use dsync_ops::human::millis;
use dsync_ops::lock::{Events, LockEvent};
use dsync_ops::{Answer as _, Error, Result, Route};
use futures::stream;
use http::HeaderName;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::openapi::Responses;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};
use crate::gateways::node::scope::NameScope;
use crate::gateways::node::{ANSWER_TIMEOUT, ScopedClient};

/// The header with the id of the last event that a client has seen.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Maximum wait of one request to a node.
const POLL_WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval of keep-alive comments on a quiet stream.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a stream stays open without a leader. This node may be the only one that is cut off, so
/// the client should then try another node.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A position between two events: `INDEX.N` is after the N-th event of that log entry, counted from 0, and `INDEX` before
/// its first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Cursor {
    index: u64,
    /// Number of events of that log entry that the client has already seen.
    known: usize,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let Some((index, number)) = text.split_once('.') else {
            return Some(Self { index: text.parse().ok()?, known: 0 });
        };
        let known = number.parse::<usize>().ok()?.checked_add(1)?;
        Some(Self { index: index.parse().ok()?, known })
    }
}

struct Watch {
    node: ScopedClient,
    head: RequestHeader,
    prefix: String,
    /// The position of the next event. Index 0 means that only new events are wanted.
    next: Cursor,
    last_sent: Instant,
    last_fetched: Instant,
    /// Events that are ready to be sent.
    ready: VecDeque<String>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl OwnEndpoint for Events {
    fn endpoint() -> Endpoint {
        let endpoint = Endpoint::new::<Self>(
            Route::get("/v1/lock/events"),
            Responses::add_event_stream::<LockEvent>,
            |context| Box::pin(watch(context)),
        );
        Endpoint {
            headers: &[("Last-Event-ID", "Continue after the event with this id")],
            ..endpoint
        }
    }
}

/// Streams events until the client disconnects.
async fn watch(mut context: Context) -> Result<Reply> {
    let Events { prefix, from, wait } = context.parameters()?;
    let last =
        context.headers.get(LAST_EVENT_ID).and_then(|last| last.to_str().ok()).map(str::to_owned);
    let from = last.or(from);
    let next = match from.as_deref() {
        None | Some("") => Cursor::default(),
        Some(text) => Cursor::parse(text).ok_or_else(|| {
            Error::usage(format!("{text:?} is not the id of an event, such as 4711.0"))
        })?,
    };
    // Refuse a prefix outside the token's prefixes, because its stream would stay empty forever.
    context.backend.node.check_name_scope(&NameScope::Visible(&prefix))?;
    let permit = context.wait(WAIT_MAX)?;
    let head = RequestHeader { request_id: context.backend.id, ..RequestHeader::default() };
    let mut watch = Watch {
        node: context.backend.node.clone(),
        head,
        prefix,
        next,
        last_sent: Instant::now(),
        last_fetched: Instant::now(),
        ready: VecDeque::from([": events of locks\n\n".to_owned()]),
        _permit: permit,
    };
    // Fetch the first page now, to learn whether events are available and at which index they
    // begin.
    match watch.fetch(Duration::ZERO).await {
        // Ignore retryable errors when a stream is resumed, because a browser stops reconnecting
        // after an error response.
        Err(error) if error.fault.retryable && next.index > 0 && wait.is_none() => {}
        fetched => {
            fetched?;
            watch.wait_for_first_events(wait.unwrap_or_default().min(WAIT_MAX)).await?;
        }
    }
    if wait.is_some() {
        return Ok(Reply::events(stream::iter(watch.ready)));
    }
    let texts =
        stream::unfold(watch, |mut watch| async move { Some((watch.next().await?, watch)) });
    Ok(Reply::events(texts))
}

impl Watch {
    /// Waits up to `wait` for the first events.
    async fn wait_for_first_events(&mut self, wait: Duration) -> Result<()> {
        let until = Instant::now() + wait;
        while self.ready.len() == 1 && Instant::now() < until {
            self.fetch(POLL_WAIT_MAX.min(until.saturating_duration_since(Instant::now()))).await?;
        }
        if self.ready.len() == 1 {
            // Without an id, a client could not resume a stream that ends before its first event.
            self.ready.push_back(format!("id: {}\n\n", self.next.index));
        }
        Ok(())
    }

    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some(text) = self.ready.pop_front() {
                self.last_sent = Instant::now();
                return Some(text);
            }
            if self.node.stop.is_cancelled() {
                return None;
            }
            if let Err(error) = self.fetch(POLL_WAIT_MAX).await {
                if error.fault.retryable && self.last_fetched.elapsed() < OUTAGE_TIMEOUT {
                    tokio::time::sleep(RETRY_DELAY).await;
                    return Some(": unavailable\n\n".to_owned());
                }
                // The client connects again by itself, to this node or to another one.
                tracing::debug!("the lock event stream ended: {}", error.fault);
                return None;
            }
            if self.ready.is_empty() && self.last_sent.elapsed() >= KEEP_ALIVE_INTERVAL {
                self.ready.push_back(": alive\n\n".to_owned());
            }
        }
    }

    /// Waits for the next events.
    async fn fetch(&mut self, wait: Duration) -> Result<()> {
        // The previous page has been sent, so release the memory reserved for it.
        self.node.reply_memory.iter().for_each(|share| share.shrink_to(0));
        let wait_ms = millis(wait);
        let request = LockRequest::Events { from_index: self.next.index, wait_ms };
        let until = Instant::now() + wait + ANSWER_TIMEOUT;
        let served = self.node.ask(request, &self.head, until).await?;
        self.last_fetched = Instant::now();
        let Some(EventPage { items, next_index, gap }) = served.reply.into_events() else {
            return Err(Error::unexpected_reply(&served.by));
        };
        if gap {
            // The client has missed events, and must list the locks again.
            self.ready.push_back("event: gap\ndata: {}\n\n".to_owned());
        }
        self.ready.extend(format_events(&items, self.next, &self.prefix));
        self.next = Cursor { index: next_index, known: 0 };
        Ok(())
    }
}

/// Formats the events that come after `after` and match `prefix` as server-sent events.
fn format_events(items: &[EventDetails], after: Cursor, prefix: &str) -> Vec<String> {
    let (mut index, mut number) = (0, 0);
    let mut texts = Vec::new();
    for details @ EventDetails { event, .. } in items {
        number = if event.index == index { number + 1 } else { 0 };
        index = event.index;
        let is_known = index == after.index && number < after.known;
        if is_known || !matches_prefix(&event.kind, prefix) {
            continue;
        }
        let document = LockEvent::from_details(details);
        let name = document.event;
        let document = document.document().complete_json();
        let mut text = String::new();
        write!(text, "id: {index}.{number}\nevent: {name}\ndata: {document}\n\n")
            .unwrap_or_default();
        texts.push(text);
    }
    texts
}

/// Returns whether an event concerns a lock with this prefix. A session's expiry matches only the
/// empty prefix.
fn matches_prefix(event: &EventKind, prefix: &str) -> bool {
    match event {
        EventKind::Granted { grant, .. } => grant.lock.as_str().starts_with(prefix),
        EventKind::Released { lock, .. } | EventKind::Revoke { lock, .. } => {
            lock.as_str().starts_with(prefix)
        }
        EventKind::SessionExpired { .. } => prefix.is_empty(),
        EventKind::Deadlock(steps) => {
            steps.iter().any(|step| step.lock.as_str().starts_with(prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::Token;
    use dsync_core::protocol::name::Name;

    use super::*;

    fn released_event(index: u64, lock: &str) -> EventDetails {
        let name = |text| Name::parse("name", text).unwrap();
        let lock = name(lock);
        let owner = name("a@x");
        let why = "released".to_owned();
        let kind = EventKind::Released { lock, token: Token(1), owner, why };
        dsync_core::lock::Event { index, at_ms: 5, kind }.into()
    }

    fn ids(texts: &[String]) -> Vec<&str> {
        texts.iter().map(|text| text.lines().next().unwrap()).collect()
    }

    #[test]
    fn event_stream_resumes_after_the_last_seen_event() {
        let items = [
            released_event(7, "a"),
            released_event(7, "b"),
            released_event(7, "a"),
            released_event(9, "a"),
        ];
        let all = format_events(&items, Cursor::default(), "");
        assert_eq!(ids(&all), ["id: 7.0", "id: 7.1", "id: 7.2", "id: 9.0"]);
        assert!(
            all[1].contains("event: released\ndata: {") && all[1].ends_with("}\n\n"),
            "{all:?}"
        );
        let permit = Cursor::parse("7.1").unwrap();
        assert_eq!(ids(&format_events(&items, permit, "")), ["id: 7.2", "id: 9.0"]);
        assert!(format_events(&items, permit, "b").is_empty());
        assert_eq!(
            ids(&format_events(&items, Cursor::default(), "b")),
            ["id: 7.1"],
            "as without a prefix"
        );
        assert_eq!(ids(&format_events(&items, Cursor::parse("7").unwrap(), "")).len(), 4);
        for bad in ["", "x", "7.", "a.b", "-1.0", "1.18446744073709551615"] {
            assert_eq!(Cursor::parse(bad), None, "{bad}");
        }
    }
}
