//! Following who holds a lock.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dsync_core::lock::{EventDetails, EventKind, Mode, Token};
use dsync_core::name::Name;
use dsync_core::{Code, Fault};

use super::holders;
use crate::api::{EventPage, LockRequest};
use crate::client::{CallOptions, Client};

/// Maximum wait of one long poll.
const POLL_MS: u64 = 5_000;
/// Pause before a retry during an outage.
const PAUSE: Duration = Duration::from_millis(250);

/// A grant has begun, or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// It has begun.
    pub is_granted: bool,
    /// Who holds it, or has held it.
    pub owner: Name,
    /// Its fencing token.
    pub token: Token,
    /// The note that it was acquired with, such as the address of a leader.
    pub note: Option<String>,
    /// When it happened; `None`: before the watch began, or while it missed events.
    pub time: Option<SystemTime>,
}

/// The changes of one lock: see [`watch`].
#[derive(Debug)]
pub struct Watch {
    client: Client,
    lock: Name,
    /// `None`: the holders must be read first.
    next_index: Option<u64>,
    /// Grants up to this one are in what was read.
    listed: Token,
    held: BTreeMap<Token, Change>,
    ready: VecDeque<Change>,
}

/// Follows a lock: first come its present holders, then each grant and release. This needs no session.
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
/// As for [`holders`](fn@holders).
pub async fn watch(client: &Client, lock: &str) -> Result<Watch, Fault> {
    let (client, lock) = (client.clone(), Name::parse("lock", lock)?);
    let (held, ready) = Default::default();
    let mut watch = Watch { client, lock, next_index: None, listed: Token(0), held, ready };
    watch.fetch().await?;
    Ok(watch)
}

impl Watch {
    /// Waits for the next change, through any outage. If events were missed, it tells how the holders differ since.
    ///
    /// # Errors
    /// Only what a retry cannot mend, such as a revoked token.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Result<Change, Fault> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                return Ok(change);
            }
            match self.fetch().await {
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

    async fn page(&self, from_index: u64, wait_ms: u64) -> Result<EventPage, Fault> {
        let request = LockRequest::Watch { from_index, wait_ms };
        let reply = self.client.lock(request, CallOptions::default()).await?.result?;
        reply.into_events().ok_or_else(|| Fault::new(Code::Internal, "the reply has no events"))
    }

    async fn fetch(&mut self) -> Result<(), Fault> {
        let Some(from) = self.next_index else { return self.read_holders().await };
        let EventPage { items, next_index, gap } = self.page(from, POLL_MS).await?;
        self.next_index = (!gap).then_some(next_index);
        items.into_iter().take_while(|_| !gap).for_each(|event| self.apply(event));
        Ok(())
    }

    async fn read_holders(&mut self) -> Result<(), Fault> {
        // The events begin first, so that none is missed.
        let next_index = self.page(0, 0).await?.next_index;
        let now = holders(&self.client, self.lock.as_str()).await?;
        self.release(|token| now.iter().all(|one| one.holder.token != token), None);
        self.listed = now.last().map_or(Token(0), |one| one.holder.token);
        for one in now {
            let (owner, token) = (one.holder.owner, one.holder.token);
            self.grant(Change { is_granted: true, owner, token, note: one.note, time: None });
        }
        self.next_index = Some(next_index);
        Ok(())
    }

    fn apply(&mut self, EventDetails { event, note, time_ms }: EventDetails) {
        let time = time_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
        if let EventKind::Released { token, .. } = event.kind {
            self.release(|held| held == token, time);
        } else if let EventKind::Granted { grant, owner, .. } = event.kind
            && grant.lock == self.lock
            && grant.token > self.listed
        {
            // A conversion ends its shared grant without an event.
            self.release(|_| grant.mode == Mode::Exclusive, time);
            self.grant(Change { is_granted: true, owner, token: grant.token, note, time });
        }
    }

    fn grant(&mut self, change: Change) {
        if self.held.insert(change.token, change.clone()).is_none() {
            self.ready.push_back(change);
        }
    }

    fn release(&mut self, has_ended: impl Fn(Token) -> bool, time: Option<SystemTime>) {
        let ended = self.held.values().filter(|one| has_ended(one.token));
        self.ready.extend(ended.map(|one| Change { is_granted: false, time, ..one.clone() }));
        self.held.retain(|token, _| !has_ended(*token));
    }
}
