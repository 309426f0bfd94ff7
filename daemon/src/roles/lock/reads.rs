//! Reads of the lock service, including long polls. They are linearizable at the leader.

use std::time::Duration;

use dsync::api::{EventPage, LockReply, LockRequest};
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::lock::{AdjustAge, GrantStatus, LockMachine, LockView, Lookup, RequestKey, Token};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::work::explain_lock;
use tokio::time::Instant;

use super::state::PendingReply;
use super::{LockRole, LockState};
use crate::roles::leader::read_fault;
use crate::telemetry::{LockFigures, wall_ms};

/// Maximum wait of one long poll.
const LONG_POLL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of items on one page.
const PAGE_MAX: u32 = 1_000;
/// Maximum number of events on one page.
static EVENTS_PAGE: TunableLimit = TunableLimit::new("lock: events told at once", 1, 1_000);

impl LockRole {
    pub(super) async fn read(
        &self,
        request: &LockRequest,
        until: Instant,
    ) -> Result<LockReply, CausedFault> {
        let within = until.saturating_duration_since(Instant::now());
        // Evaluate the query at the leader's current time instead of the time of the last log
        // entry.
        let now = self.engine().leader_time().map_or(0, |(_, t)| t);
        match request {
            LockRequest::Await { key, wait_ms } => {
                self.wait_for_request_outcome(*key, *wait_ms, within).await
            }
            LockRequest::Events { from_index, wait_ms } => {
                let mut page = self.poll_events(*from_index, *wait_ms, within).await?;
                self.backdate_late_applied_events(&mut page);
                Ok(LockReply::Events(page))
            }
            LockRequest::Holding { lock, token, known, wait_ms } => {
                let slice = LONG_POLL_MAX.min(Duration::from_millis(*wait_ms)).min(within);
                self.engine().read(within, |_| ()).await.map_err(read_fault)?;
                Ok(LockReply::Holding(
                    self.wait_for_grant_change((lock, *token), known, slice).await?,
                ))
            }
            LockRequest::Skipped { lock } => {
                let look = |state: &LockState| {
                    self.diagnose_failed_acquires(&state.machine, now, lock.as_ref())
                };
                self.engine().read(within, look).await.map(LockReply::Skipped).map_err(read_fault)
            }
            LockRequest::Get { .. }
            | LockRequest::List { .. }
            | LockRequest::Validate { .. }
            | LockRequest::Holders { .. }
            | LockRequest::WaitGraph
            | LockRequest::Sessions { .. } => {
                let look = |state: &LockState| query(&state.machine, now, request);
                let seen = self.engine().read(within, look).await;
                seen.map_err(read_fault)?.ok_or_else(not_a_read_fault)
            }
            LockRequest::Do(_) | LockRequest::KeepAlive { .. } => Err(not_a_read_fault()),
        }
    }

    /// Serves a long poll: returns the outcome of the request `key` as soon as it is decided, or
    /// its current status when the wait ends.
    async fn wait_for_request_outcome(
        &self,
        key: RequestKey,
        wait_ms: u64,
        within: Duration,
    ) -> Result<LockReply, CausedFault> {
        let slice = LONG_POLL_MAX.min(Duration::from_millis(wait_ms)).min(within);
        self.engine().read(within, |_| ()).await.map_err(read_fault)?;
        let receiver = match self.engine().peek(|state| state.lookup_or_subscribe(key)) {
            PendingReply::Now(known) => return Ok(LockReply::Lookup(known)),
            PendingReply::Later(receiver) => receiver,
        };
        let waiting = StopWaiting { role: self, key };
        let decided = tokio::time::timeout(slice, receiver).await;
        drop(waiting);
        Ok(LockReply::Lookup(match decided {
            Ok(Ok(outcome)) => Lookup::Done(outcome),
            _ => self
                .engine()
                .read_state_unless_loading(|state| state.machine.lookup(&key))
                .map_err(read_fault)?,
        }))
    }

    /// Corrects the timestamps of events that this node applied late, as when it replays its log.
    /// An event normally has the wall-clock time at which it was applied. If that time is missing
    /// or too late, it is estimated from the event's age in cluster time, which excludes outages.
    fn backdate_late_applied_events(&self, page: &mut EventPage) {
        const SLACK_MS: u64 = 1_000;
        let wall = wall_ms();
        let now = self.engine().leader_time().map_or(0, |(_, t)| t);
        for one in &mut page.items {
            let latest = wall.saturating_sub(now.saturating_sub(one.event.at_ms));
            one.time_ms =
                one.time_ms.filter(|applied| *applied <= latest + SLACK_MS).or(Some(latest));
        }
    }

    /// Computes the lock metrics that depend on the current time, such as the age of the oldest
    /// grant. Returns `None` unless this node is the leader, because only the leader knows the
    /// current cluster time.
    pub fn collect_gauges(&self) -> Option<LockFigures> {
        let (_, now) = self.engine().leader_time()?;
        let (oldest_ms, findings) = self.engine().peek(|LockState { machine, .. }| {
            let age = now.saturating_sub(machine.now_ms());
            let (awaited, _) = machine.list("", true, None, page_size(PAGE_MAX));
            let finding = |lock: LockView| {
                let first = machine.holders(std::slice::from_ref(&lock.name), 1).aged(age);
                explain_lock(&lock.aged(age), first.first())
            };
            let skipped = self
                .diagnose_failed_acquires(machine, now, None)
                .into_iter()
                .map(|(_, finding)| finding);
            let findings: Vec<_> = awaited.into_iter().filter_map(finding).chain(skipped).collect();
            (machine.oldest_grant_age(now).unwrap_or(0), findings)
        });
        Some(LockFigures {
            oldest_ms,
            warnings: findings.iter().map(|one| u64::from(one.is_warning)).sum(),
        })
    }

    async fn poll_events(
        &self,
        from_index: u64,
        wait_ms: u64,
        within: Duration,
    ) -> Result<EventPage, CausedFault> {
        let slice = LONG_POLL_MAX.min(Duration::from_millis(wait_ms)).min(within);
        self.engine().read(within, |_| ()).await.map_err(read_fault)?;
        let mut progress = self.engine().peek(|state| state.subscribe_to_applied_index());
        let from = if from_index == 0 { *progress.borrow() + 1 } else { from_index };
        let until = Instant::now() + slice;
        loop {
            let (items, next_index, gap) =
                self.engine().peek(|state| state.events_page(from, EVENTS_PAGE.get()));
            let quiet = items.is_empty() && !gap;
            if !quiet || Instant::now() >= until {
                return Ok(EventPage { items, next_index, gap });
            }
            // Ignore a timeout: the next iteration then returns an empty page.
            drop(tokio::time::timeout_at(until, progress.changed()).await);
        }
    }

    async fn wait_for_grant_change(
        &self,
        of: (&Name, Token),
        known: &GrantStatus,
        slice: Duration,
    ) -> Result<GrantStatus, CausedFault> {
        let until = Instant::now() + slice;
        // This guard is dropped after the receiver below, so it finds the watcher's channel closed
        // and removes the watcher.
        let _watching = StopWatching { role: self, of };
        let same = |now: &GrantStatus| std::mem::discriminant(now) == std::mem::discriminant(known);
        loop {
            let now = self.engine().leader_time().map_or(0, |(_, t)| t);
            let (status, change) = self
                .engine()
                .read_state_unless_loading(|state| state.watch_grant(of.0, of.1, now))
                .map_err(read_fault)?;
            if !same(&status) || Instant::now() >= until {
                return Ok(status);
            }
            // The wait ends when the grant changes, when the state is restored, or on timeout.
            drop(tokio::time::timeout_at(until, change).await);
        }
    }
}

/// Answers a read that does not wait, as of cluster time `now`. Returns `None` for other requests.
fn query(machine: &LockMachine, now: u64, request: &LockRequest) -> Option<LockReply> {
    let age = now.saturating_sub(machine.now_ms());
    match request {
        LockRequest::Get { lock } => Some(LockReply::Lock(machine.get(lock.as_str()).aged(age))),
        LockRequest::List { prefix, waiting, after, limit } => {
            let (items, more) = machine.list(prefix, *waiting, after.as_ref(), page_size(*limit));
            Some(LockReply::Locks { items: items.aged(age), more })
        }
        LockRequest::Validate { lock, token } => {
            Some(LockReply::Valid(machine.validate(lock.as_str(), *token).aged(age)))
        }
        LockRequest::Sessions { after, limit } => {
            let (items, more) = machine.sessions(*after, page_size(*limit));
            Some(LockReply::Sessions { items: items.aged(age), more })
        }
        LockRequest::Holders { locks, each } => {
            let locks = locks.get(..page_size(PAGE_MAX)).unwrap_or(locks);
            Some(LockReply::Holders(machine.holders(locks, page_size(*each)).aged(age)))
        }
        LockRequest::WaitGraph => {
            let (steps, more) = machine.wait_graph();
            Some(LockReply::WaitGraph { steps, more })
        }
        LockRequest::Do(_)
        | LockRequest::KeepAlive { .. }
        | LockRequest::Await { .. }
        | LockRequest::Events { .. }
        | LockRequest::Skipped { .. }
        | LockRequest::Holding { .. } => None,
    }
}

fn not_a_read_fault() -> CausedFault {
    CausedFault::new(dsync_core::Code::Internal, "a write was handled as a read")
}

fn page_size(limit: u32) -> usize {
    usize::try_from(limit.clamp(1, PAGE_MAX)).unwrap_or(1)
}

/// Unregisters a long poll for a request's outcome when the poll ends, for whatever reason. The
/// request itself stays queued.
struct StopWaiting<'a> {
    role: &'a LockRole,
    key: RequestKey,
}

impl Drop for StopWaiting<'_> {
    fn drop(&mut self) {
        self.role.engine().peek(|state| state.remove_closed_waiters(&self.key));
    }
}

/// Removes the watcher of a grant when its poll ends, for whatever reason.
struct StopWatching<'a> {
    role: &'a LockRole,
    of: (&'a Name, Token),
}

impl Drop for StopWatching<'_> {
    fn drop(&mut self) {
        self.role.engine().peek(|state| state.remove_closed_watchers(self.of.0, self.of.1));
    }
}
