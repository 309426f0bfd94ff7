//! Watches the holders of a lock for changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dsync_core::lock::{EventDetails, EventKind, Mode, Token};
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Fault};

use super::holders;
use crate::api::{EventPage, LockRequest};
use crate::client::{CallOptions, Client};

/// How long one long poll for lock events may wait.
const POLL_MS: u64 = 5_000;
/// Pause before a retry during an outage.
const PAUSE: Duration = Duration::from_millis(250);

/// The start or the end of a grant of a watched lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// True if the lock was granted, and false if the grant ended.
    pub is_granted: bool,
    /// The owner of the grant.
    pub owner: Name,
    /// The fencing token of the grant.
    pub token: Token,
    /// The note that the lock was acquired with, such as the address of a leader.
    pub note: Option<String>,
    /// When the change happened. `None` if it happened before the watch started or while the watch
    /// was missing events.
    pub time: Option<SystemTime>,
}

/// A stream of changes to one lock, created by [`watch`].
#[derive(Debug)]
pub struct Watch {
    client: Client,
    lock: Name,
    /// The index of the next event to fetch, or `None` if the holders must be listed first.
    next_index: Option<u64>,
    /// The newest token in the last listing of holders. Grant events up to this token are ignored,
    /// because the listing already reflects them.
    listed: Token,
    held: BTreeMap<Token, Change>,
    ready: VecDeque<Change>,
}

/// Watches a lock. The watch reports the current holders first, and then every grant and release.
/// No session is needed.
///
/// ```no_run
/// # async fn follow(client: dsync::Client) -> Result<(), dsync::Fault> {
/// let mut leader = dsync::lock::watch(&client, "leader").await?;
/// loop {
///     let change = leader.next().await?;
///     println!("the leader is at {:?}", change.note.filter(|_| change.is_granted));
/// }
/// # }
/// ```
///
/// # Errors
/// Same as [`holders`](fn@holders).
pub async fn watch(client: &Client, lock: &str) -> Result<Watch, Fault> {
    let client = client.clone();
    let lock = Name::parse("lock", lock)?;
    let (held, ready) = Default::default();
    let mut watch = Watch { client, lock, next_index: None, listed: Token(0), held, ready };
    watch.fetch_changes().await?;
    Ok(watch)
}

impl Watch {
    /// Waits for the next change, retrying during outages. If events were missed, reports the
    /// difference between the previous and the current holders.
    ///
    /// # Errors
    /// Returns only errors that a retry cannot fix, such as a revoked access token.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Result<Change, Fault> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                return Ok(change);
            }
            match self.fetch_changes().await {
                Err(fault)
                    if fault.retryable
                        || matches!(fault.code, Code::Timeout | Code::Unavailable) =>
                {
                    tokio::time::sleep(PAUSE).await;
                }
                other => other?,
            }
        }
    }

    async fn fetch_events(&self, from_index: u64, wait_ms: u64) -> Result<EventPage, Fault> {
        let request = LockRequest::Events { from_index, wait_ms };
        let reply = self.client.lock(request, CallOptions::default()).await?.result?;
        reply.into_events().ok_or_else(|| {
            Fault::new(Code::Internal, "unexpected reply to a request for lock events")
        })
    }

    async fn fetch_changes(&mut self) -> Result<(), Fault> {
        let Some(from) = self.next_index else { return self.resync_holders().await };
        let EventPage { items, next_index, gap } = self.fetch_events(from, POLL_MS).await?;
        self.next_index = (!gap).then_some(next_index);
        items.into_iter().take_while(|_| !gap).for_each(|event| self.apply_event(event));
        Ok(())
    }

    async fn resync_holders(&mut self) -> Result<(), Fault> {
        // Get the event index before listing the holders, so that no change in between is missed.
        let next_index = self.fetch_events(0, 0).await?.next_index;
        let now = holders(&self.client, self.lock.as_str()).await?;
        self.record_releases(|token| now.iter().all(|one| one.holder.token != token), None);
        self.listed = now.last().map_or(Token(0), |one| one.holder.token);
        for one in now {
            let owner = one.holder.owner;
            let token = one.holder.token;
            self.record_grant(Change {
                is_granted: true,
                owner,
                token,
                note: one.note,
                time: None,
            });
        }
        self.next_index = Some(next_index);
        Ok(())
    }

    fn apply_event(&mut self, EventDetails { event, note, time_ms }: EventDetails) {
        let time = time_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
        if let EventKind::Released { token, .. } = event.kind {
            self.record_releases(|held| held == token, time);
        } else if let EventKind::Granted { grant, owner, .. } = event.kind
            && grant.lock == self.lock
            && grant.token > self.listed
        {
            // Converting a shared grant to an exclusive one emits no release event, so end the old
            // grant here.
            self.record_releases(|_| grant.mode == Mode::Exclusive, time);
            self.record_grant(Change { is_granted: true, owner, token: grant.token, note, time });
        }
    }

    fn record_grant(&mut self, change: Change) {
        if self.held.insert(change.token, change.clone()).is_none() {
            self.ready.push_back(change);
        }
    }

    fn record_releases(&mut self, has_ended: impl Fn(Token) -> bool, time: Option<SystemTime>) {
        let ended = self.held.values().filter(|one| has_ended(one.token));
        self.ready.extend(ended.map(|one| Change { is_granted: false, time, ..one.clone() }));
        self.held.retain(|token, _| !has_ended(*token));
    }
}
