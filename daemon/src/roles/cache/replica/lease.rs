//! Renews this node's read lease, and asks the leader for the stable index.
//! [`dsync_core::cache::readers`] specifies the protocol, and its [`Reader`] decides.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::NodeAnswer;
use dsync_core::cache::command::{Command, StoreReply, StoreRequest, Task};
use dsync_core::cache::readers::{
    DEFAULT_LEASE_MS, Reader, Report, ReportReply, SentRequest, Wish, renewal_interval_ms,
};
use dsync_core::cache::stream::SenderId;
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{RETRY_PAUSE, Replica};
use crate::roles::leader::LeaderCall;

/// Timeout for the leader's reply to a lease request or a report.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping node tries to release its lease. Waiting longer than a lease would gain
/// nothing.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);

/// For how long a node counts as available after a reply of the leader. It outlasts an election.
const HEARD_FOR_MS: u64 = 2_000;

/// The node's lease for reading from its replica.
#[derive(Debug)]
pub(super) struct Lease {
    /// Read the clock while holding this lock, so that no read uses a lease that was released.
    pub(super) reader: Mutex<Reader>,
    holder: SenderId,
    length_ms: u64,
    /// Until when the leader's last reply counts as recent, by the node's clock.
    heard_until_ms: AtomicU64,
    /// Cancelled when the node gives up its lease for good.
    pub(super) renewals: CancellationToken,
}

impl Lease {
    pub(super) fn new(sender: SenderId, lease_ms: u64, stop: &CancellationToken) -> Self {
        let reader = Mutex::new(Reader::new(sender));
        Self {
            reader,
            holder: sender,
            length_ms: lease_ms,
            heard_until_ms: AtomicU64::new(0),
            renewals: stop.child_token(),
        }
    }
}

impl Replica {
    /// Returns for how much longer this node may read its replica.
    pub(crate) fn lease_left_ms(&self) -> Option<u64> {
        self.0.lease.reader.lock().lease_left(self.0.backing.now_ms())
    }

    /// Returns whether the leader of an open store has answered this node recently.
    pub(crate) fn hears_leader(&self) -> bool {
        self.0.backing.now_ms() < self.0.lease.heard_until_ms.load(Ordering::Relaxed)
    }

    /// Waits until [`Self::hears_leader`] has been false for `patience`, counted from now at the
    /// earliest. It wakes about once per `patience`, so that thousands of callers are cheap.
    pub(crate) async fn wait_until_cut_off(&self, patience: Duration) {
        let mut left = patience;
        while !left.is_zero() {
            sleep(left).await;
            let heard_until_ms = self.0.lease.heard_until_ms.load(Ordering::Relaxed);
            let silent_ms = self.0.backing.now_ms().saturating_sub(heard_until_ms);
            left = patience.saturating_sub(Duration::from_millis(silent_ms));
        }
    }

    /// Returns the time since the sending of the last request that a leader has answered.
    pub(crate) fn leaderless_ms(&self) -> u64 {
        let lease = &self.0.lease;
        let until_ms = lease.heard_until_ms.load(Ordering::Relaxed);
        let heard_ms = until_ms.saturating_sub(lease.length_ms.max(HEARD_FOR_MS));
        self.0.backing.now_ms().saturating_sub(heard_ms)
    }

    /// Gives up the lease for good, so that writes do not wait for this node after it has stopped.
    pub(crate) async fn give_up_lease(&self) {
        let lease = &self.0.lease;
        let until = Instant::now() + RELEASE_TIMEOUT;
        lease.renewals.cancel();
        if !self.0.backing.published.is_open() {
            return;
        }
        let is_released = matches!(timeout_at(until, self.release(until)).await, Ok(Ok(())));
        if is_released && lease.length_ms > DEFAULT_LEASE_MS {
            // Otherwise every later leader would wait for the long lease while this node is down.
            let forget = StoreRequest::Do(Task::Log(Command::RecordLease {
                holder: lease.holder,
                lease_ms: 0,
            }));
            drop(self.0.backing.ask(&forget, Instant::now() + CALL_TIMEOUT).await);
        }
    }

    pub(super) async fn renew_lease(self) {
        let interval = Duration::from_millis(renewal_interval_ms(self.0.lease.length_ms));
        let mut had_lease = true;
        loop {
            let next = Instant::now() + interval;
            let Ok(has_lease) = self.request_lease(next).await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            if std::mem::replace(&mut had_lease, has_lease) != has_lease {
                log_lease_change(has_lease);
            }
            sleep_until(next).await;
        }
    }

    /// Asks for a lease, and waits until it is usable or `next`. Returns whether it was granted.
    async fn request_lease(&self, next: Instant) -> Result<bool, CausedFault> {
        let lease = &self.0.lease;
        let backing = &self.0.backing;
        let until = Instant::now() + CALL_TIMEOUT;
        let sent_ms = AtomicU64::new(0);
        let request = |reader: &mut Reader, applied| {
            let now_ms = backing.now_ms();
            sent_ms.store(now_ms, Ordering::Relaxed);
            let (report, sent) = reader.request_lease(applied, lease.length_ms, now_ms);
            Some((report, Some(sent)))
        };
        let reply = self.send_report(request, until).await?;
        let heard_until_ms = sent_ms.into_inner() + lease.length_ms.max(HEARD_FOR_MS);
        lease.heard_until_ms.store(heard_until_ms, Ordering::Relaxed);
        let Some(grant) = reply.and_then(|(_, reply)| reply.grant) else {
            // Release the lease, because the leader waits for this node as long as it may hold one.
            drop(self.release(until).await);
            return Ok(false);
        };
        let mut applied = backing.engine().watch_applied();
        let is_applied = applied.wait_for(|it| it.last.is_some_and(|id| id.index() >= grant.index));
        drop(timeout_at(next, is_applied).await);
        lease.reader.lock().record_applied(self.applied_index());
        Ok(true)
    }

    /// Gives up the current lease. A leader accepts that for the leases of earlier leaders only if
    /// the node knows its term, so this may take two calls.
    async fn release(&self, until: Instant) -> Result<(), CausedFault> {
        let backing = &self.0.backing;
        let release =
            |reader: &mut Reader, applied| Some((reader.release(applied, backing.now_ms()), None));
        while let Some((report, reply)) = self.send_report(release, until).await?
            && matches!(report.wish, Wish::Release { term, .. } if term < reply.term)
        {}
        Ok(())
    }

    /// Asks the leader for the stable index whenever a caller waits for it.
    pub(super) async fn send_reports(self) {
        let backing = &self.0.backing;
        let stable = &self.0.backing.stable;
        let mut leadership = backing.leader_client().leadership();
        let is_awaited = || stable.awaited() > stable.known();
        let report = |reader: &mut Reader, applied| {
            is_awaited().then(|| (reader.stable_index_request(applied, stable.awaited()), None))
        };
        loop {
            // The leader computes the stable index itself.
            if !leadership.borrow_and_update().mine && is_awaited() {
                if self.send_report(report, Instant::now() + CALL_TIMEOUT).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
                continue;
            }
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = stable.demand.notified() => {}
            }
        }
    }

    async fn send_report(
        &self,
        build: impl Build,
        until: Instant,
    ) -> Result<Option<(Report, ReportReply)>, CausedFault> {
        let call = ReportCall { replica: self, build };
        self.0.backing.leader_client().call(&call, until).await.result
    }

    fn applied_index(&self) -> u64 {
        self.0.backing.engine().applied_index()
    }
}

fn log_lease_change(has_lease: bool) {
    let text = if has_lease {
        "this node answers cache reads from its replica again"
    } else {
        "this node sends cache reads to the leader, which has refused it a lease: usually its disk, \
         CPU or network has made it fall behind"
    };
    tracing::info!("{text}");
}

/// Builds a report from the reader and the applied index, or returns `None` if none is due.
trait Build: Fn(&mut Reader, u64) -> Option<(Report, Option<SentRequest>)> + Sync {}

impl<F: Fn(&mut Reader, u64) -> Option<(Report, Option<SentRequest>)> + Sync> Build for F {}

/// Sends a report. Each attempt builds a new report, because one from before an election would make
/// the node look as if it lagged.
struct ReportCall<'a, B> {
    replica: &'a Replica,
    build: B,
}

impl<B: Build> ReportCall<'_, B> {
    async fn send<F: Future<Output = Result<StoreReply, CausedFault>>>(
        &self,
        deliver: impl FnOnce(StoreRequest) -> F,
    ) -> Result<Option<(Report, ReportReply)>, CausedFault> {
        let reader = &self.replica.0.lease.reader;
        let applied = self.replica.applied_index();
        let Some((report, sent)) = (self.build)(&mut reader.lock(), applied) else {
            return Ok(None);
        };
        let StoreReply::Reported(reply) = deliver(StoreRequest::Report(report)).await? else {
            return Err(CausedFault::unknown("the leader sent an unexpected reply"));
        };
        reader.lock().record_reply(sent, &reply);
        self.replica.0.backing.stable.advance(reply.stable);
        Ok(Some((report, reply)))
    }
}

impl<B: Build> LeaderCall for ReportCall<'_, B> {
    type Reply = Option<(Report, ReportReply)>;

    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        false
    }

    async fn serve_locally(&self, until: Instant) -> Result<Self::Reply, CausedFault> {
        self.send(
            |request| async move { self.replica.0.backing.serve_locally(&request, until).await },
        )
        .await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<Self::Reply>, CausedFault> {
        let backing = &self.replica.0.backing;
        let result = self.send(|request| backing.send_to(address, request, 0, until)).await?;
        Ok(backing.leader_client().forwarder().wrap_local_result(Ok(result)))
    }
}
