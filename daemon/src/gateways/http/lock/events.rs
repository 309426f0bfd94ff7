//! Events of locks, as server-sent events that go on where a client has stopped.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use dsync::api::{LockReply, LockRequest, RequestHeader};
use dsync::documents::lock as document;
use dsync_core::lock::{Event, EventKind};
use futures::stream;
use http::HeaderName;
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::gateways::http::context::{Asked, Node, PATIENCE, WAIT_MAX};
use crate::gateways::http::parameters::{Kind, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::scope::About;

/// The parameters.
pub(super) const TAKES: Takes = &[("prefix", Kind::Text), ("from", Kind::Text)];
/// The last event that a client has seen.
const LAST: HeaderName = HeaderName::from_static("last-event-id");
/// Maximum wait of one request to a node.
const SLICE: Duration = Duration::from_secs(5);
/// How often a quiet stream shows that it lives.
const ALIVE: Duration = Duration::from_secs(15);

/// A place between two events: `INDEX.N` is after the N-th event of that log entry, counted from 0, and `INDEX` before
/// its first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Place {
    index: u64,
    /// Number of events of that entry that are known.
    known: usize,
}

impl Place {
    fn parse(text: &str) -> Option<Self> {
        let Some((index, number)) = text.split_once('.') else {
            return Some(Self { index: text.parse().ok()?, known: 0 });
        };
        let known = number.parse::<usize>().ok()?.checked_add(1)?;
        Some(Self { index: index.parse().ok()?, known })
    }
}

struct Watch {
    node: Node,
    head: RequestHeader,
    prefix: String,
    /// Where to go on; index 0: from now on.
    next: Place,
    told: Instant,
    /// Texts that are ready.
    ready: VecDeque<String>,
    _place: Option<OwnedSemaphorePermit>,
}

/// Tells events until the client goes away.
pub(super) async fn watch(mut asked: Asked) -> Result<Reply> {
    let given = &asked.parameters;
    let last = asked.headers.get(LAST).and_then(|last| last.to_str().ok()).map(str::to_owned);
    let from = last.or(given.text("from")?);
    let next = match from.as_deref() {
        None | Some("") => Place::default(),
        Some(text) => Place::parse(text).ok_or_else(|| {
            Problem::usage(format!("{text:?} is not the id of an event, such as 4711.0"))
        })?,
    };
    let prefix = given.text("prefix")?.unwrap_or_default();
    // The node tells of all locks, and this door only of those.
    asked.node.permit(&About::All(&prefix))?;
    let place = asked.wait(WAIT_MAX)?;
    let head = RequestHeader { request_id: asked.id, hops: 0, target: None };
    let mut watch = Watch {
        node: asked.node.clone(),
        head,
        prefix,
        next,
        told: Instant::now(),
        ready: VecDeque::from([": events of locks\n\n".to_owned()]),
        _place: place,
    };
    // The first page shows whether events can be told at all, and where they begin.
    watch.look(Duration::ZERO).await?;
    if watch.ready.len() == 1 {
        // Without an id, a client would not know where to go on if the stream ends before the first event.
        watch.ready.push_back(format!("id: {}\n\n", watch.next.index));
    }
    let texts = stream::unfold(watch, |mut watch| async move {
        let text = watch.next().await?;
        Some((Ok(Frame::data(Bytes::from(text))), watch))
    });
    Ok(Reply::events(StreamBody::new(texts)))
}

impl Watch {
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some(text) = self.ready.pop_front() {
                self.told = Instant::now();
                return Some(text);
            }
            if self.node.stop.is_cancelled() || !self.node.is_authorized() {
                return None;
            }
            if let Err(problem) = self.look(SLICE).await {
                // The client connects again by itself, to this node or to another one.
                tracing::debug!("events of locks ended: {}", problem.fault);
                return None;
            }
            if self.ready.is_empty() && self.told.elapsed() >= ALIVE {
                self.ready.push_back(": alive\n\n".to_owned());
            }
        }
    }

    /// Waits for the next events.
    async fn look(&mut self, wait: Duration) -> Result<()> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(0);
        let request = LockRequest::Events { from_index: self.next.index, wait_ms };
        let until = Instant::now() + wait + PATIENCE;
        let said = self.node.send(request, &self.head, until).await?;
        let LockReply::Events { items, next_index, gap } = said.reply else {
            return Err(Problem::unexpected(&said.by));
        };
        if gap {
            // Whoever follows locks by events has to list them anew.
            self.ready.push_back("event: gap\ndata: {}\n\n".to_owned());
        }
        self.ready.extend(texts(&items, self.next, &self.prefix));
        self.next = Place { index: next_index, known: 0 };
        Ok(())
    }
}

/// The new events that are wanted, as text.
fn texts(items: &[Event], after: Place, prefix: &str) -> Vec<String> {
    let (mut index, mut number) = (0, 0);
    let mut texts = Vec::new();
    for event in items {
        number = if event.index == index { number + 1 } else { 0 };
        index = event.index;
        let is_known = index == after.index && number < after.known;
        if is_known || !concerns(&event.kind, prefix) {
            continue;
        }
        let document = document::event(event).whole();
        let name = document.get("event").and_then(|name| name.as_str()).unwrap_or("event");
        let mut text = String::new();
        write!(text, "id: {index}.{number}\nevent: {name}\ndata: {document}\n\n")
            .unwrap_or_default();
        texts.push(text);
    }
    texts
}

/// Whether an event is about a lock with that prefix, or about no single lock.
fn concerns(event: &EventKind, prefix: &str) -> bool {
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
    use dsync_core::name::Name;

    use super::*;

    fn released(index: u64, lock: &str) -> Event {
        let name = |text| Name::parse("name", text).unwrap();
        let (lock, owner) = (name(lock), name("a@x"));
        let why = "released".to_owned();
        let kind = EventKind::Released { lock, token: Token(1), owner, why };
        Event { index, at_ms: 5, kind }
    }

    fn ids(texts: &[String]) -> Vec<&str> {
        texts.iter().map(|text| text.lines().next().unwrap()).collect()
    }

    #[test]
    fn a_client_goes_on_after_the_last_event_that_it_has_seen() {
        let items = [released(7, "a"), released(7, "b"), released(7, "a"), released(9, "a")];
        let all = texts(&items, Place::default(), "");
        assert_eq!(ids(&all), ["id: 7.0", "id: 7.1", "id: 7.2", "id: 9.0"]);
        assert!(
            all[1].contains("event: released\ndata: {") && all[1].ends_with("}\n\n"),
            "{all:?}"
        );
        let place = Place::parse("7.1").unwrap();
        assert_eq!(ids(&texts(&items, place, "")), ["id: 7.2", "id: 9.0"]);
        assert!(texts(&items, place, "b").is_empty());
        assert_eq!(ids(&texts(&items, Place::default(), "b")), ["id: 7.1"], "as without a prefix");
        assert_eq!(ids(&texts(&items, Place::parse("7").unwrap(), "")).len(), 4);
        for bad in ["", "x", "7.", "a.b", "-1.0", "1.18446744073709551615"] {
            assert_eq!(Place::parse(bad), None, "{bad}");
        }
    }
}
