//! Events of locks, as `--watch` prints them and HTTP streams them.

use std::time::Duration;

use dsync::lock::cycle::describe_cycle;
use dsync_core::lock::{Event, EventDetails, EventKind};
use schemars::JsonSchema;
use serde::Serialize;

use super::deadlocks::LockWait;
use crate::documents::ids::format_mode;
use crate::view::{Cell, View};
use crate::{Answer, Long, Parameters, human};

/// Stream what happens to locks, as server-sent events
#[derive(Debug, Parameters)]
pub struct Events {
    /// Only locks whose names begin with this text
    #[param(default = "")]
    pub prefix: String,
    /// Continue after the event with this id, such as 4711.0 [default: from now on]
    pub from: Option<String>,
    /// End the stream with its first events, or after this time, at most 20s [default: it does not end]
    pub wait: Option<Duration>,
}

/// Returns the name of the lock that an event is about, if any.
pub fn lock_of(event: &Event) -> Option<&str> {
    match &event.kind {
        EventKind::Granted { grant, .. } => Some(grant.lock.as_str()),
        EventKind::Released { lock, .. } | EventKind::Revoke { lock, .. } => Some(lock.as_str()),
        EventKind::SessionExpired { .. } | EventKind::Deadlock(_) => None,
    }
}

/// Something that happened to a lock or a session.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockEvent {
    /// `granted`, `released`, `revoke`, `session-expired` or `deadlock`.
    pub event: &'static str,
    /// Index of the log entry.
    index: Long,
    /// When it happened, by the cluster's clock.
    at_ms: u64,
    /// When the event happened, in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    /// For a `granted` event, the note that the lock was acquired with, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(flatten)]
    details: Details,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
enum Details {
    Granted {
        name: String,
        mode: String,
        owner: String,
        session: Long,
        token: Long,
    },
    Released {
        name: String,
        owner: String,
        token: Long,
        why: String,
    },
    Revoke {
        name: String,
        token: Long,
        session: Long,
        by: String,
        grace_ms: u64,
    },
    SessionExpired {
        session: Long,
        owner: String,
    },
    Deadlock {
        cycle: Vec<LockWait>,
        #[serde(skip)]
        text: String,
    },
}

impl LockEvent {
    /// Builds the JSON representation of an event.
    pub fn from_details(EventDetails { event, note, time_ms }: &EventDetails) -> Self {
        let name = lock_of(event).unwrap_or_default().to_owned();
        let (what, details) = match event.kind.clone() {
            EventKind::Granted { grant, owner, session } => {
                let session = Long(session.0);
                let token = Long(grant.token.0);
                let mode = format_mode(grant.mode);
                let owner = owner.into();
                ("granted", Details::Granted { name, mode, owner, session, token })
            }
            EventKind::Released { token, owner, why, .. } => {
                let owner = owner.into();
                let token = Long(token.0);
                ("released", Details::Released { name, owner, token, why })
            }
            EventKind::Revoke { token, session, by, grace_ms, .. } => {
                let token = Long(token.0);
                let session = Long(session.0);
                let by = by.into();
                ("revoke", Details::Revoke { name, token, session, by, grace_ms })
            }
            EventKind::SessionExpired { session, owner } => {
                let session = Long(session.0);
                let owner = owner.into();
                ("session-expired", Details::SessionExpired { session, owner })
            }
            EventKind::Deadlock(steps) => {
                let cycle = steps.iter().map(LockWait::from_step).collect();
                ("deadlock", Details::Deadlock { cycle, text: describe_cycle(&steps) })
            }
        };
        let time = time_ms.map(human::format_utc);
        let note = note.clone();
        Self { event: what, index: Long(event.index), at_ms: event.at_ms, time, note, details }
    }
}

impl Answer for LockEvent {
    const KIND: &'static str = "LockEvent";

    fn view(&self) -> View {
        let line = match &self.details {
            Details::Granted { name, mode, owner, token, .. } => {
                format!("{name}  {mode} to {owner}, token {}", token.0)
            }
            Details::Released { name, owner, token, why } => {
                format!("{name}  by {owner}, token {}: {why}", token.0)
            }
            Details::Revoke { name, token, by, grace_ms, .. } => {
                let within = human::ms(*grace_ms);
                format!("{name}  token {}, wanted by the older {by}, within {within}", token.0)
            }
            Details::SessionExpired { session, owner } => {
                format!("session {} of {owner}", session.0)
            }
            Details::Deadlock { text, .. } => text.clone(),
        };
        let mut cells = vec![Cell::text(format!("{:<15}", self.event)), Cell::text(line)];
        // The time and note come last, so that the other fields of `-o plain` keep their positions.
        cells.extend(self.time.iter().chain(&self.note).map(Cell::text));
        View::from(self.document()).line(cells).with_name_field("name")
    }
}
