//! Collects a history from many clients on one clock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Action, Answer, Fence, History, Lease, Op, Us};

/// A shared handle to a recorder, which is cheap to clone.
pub type SharedHistory = Arc<Recorder>;

/// Collects a history.
pub struct Recorder {
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    history: History,
    fence: Fence,
}

/// A handle to a request in flight, used to record its answer.
#[derive(Debug, Clone, Copy)]
pub struct Pending(usize);

/// A request that a client is about to send.
#[derive(Debug)]
pub struct Invocation<'a> {
    /// The number of the client that sends the request.
    pub client: u32,
    /// The id of the session that the request belongs to.
    pub session: u64,
    /// The request id.
    pub request: u64,
    /// The owner label of the request.
    pub owner: &'a str,
    /// The requested action.
    pub action: Action,
}

impl Recorder {
    /// Creates a recorder that takes its timestamps from `clock`, which must be monotonic.
    pub fn new(clock: impl Fn() -> Duration + Send + Sync + 'static) -> SharedHistory {
        Arc::new(Self { clock: Box::new(clock), inner: Mutex::default() })
    }

    /// Creates a recorder that uses this process's clock.
    pub fn on_real_time() -> SharedHistory {
        let begin = tokio::time::Instant::now();
        Self::new(move || begin.elapsed())
    }

    /// Returns the current time on the recorder's clock.
    pub fn now(&self) -> Us {
        u64::try_from((self.clock)().as_micros()).expect("a run shorter than 500 000 years")
    }

    /// Records that a request is about to be sent.
    pub fn record_call(&self, asked: Invocation<'_>) -> Pending {
        let called = self.now();
        let ops = &mut self.inner.lock().history.ops;
        ops.push(Op {
            client: asked.client,
            session: asked.session,
            request: asked.request,
            owner: asked.owner.to_owned(),
            called,
            queued: None,
            withdrawn: None,
            returned: None,
            action: asked.action,
            answer: Answer::NotGranted,
            again: Vec::new(),
        });
        Pending(ops.len() - 1)
    }

    /// Records that the client has learned that its request is queued.
    pub fn queued(&self, pending: Pending) {
        let now = self.now();
        if let Some(op) = self.inner.lock().history.ops.get_mut(pending.0) {
            op.queued.get_or_insert(now);
        }
    }

    /// Records that the client is about to cancel its request.
    pub fn record_withdrawal(&self, pending: Pending) {
        let now = self.now();
        if let Some(op) = self.inner.lock().history.ops.get_mut(pending.0) {
            op.withdrawn.get_or_insert(now);
        }
    }

    /// Records the answer to a request that was repeated after its first answer.
    pub fn record_repeated_answer(&self, pending: Pending, answer: Answer) {
        if let Some(op) = self.inner.lock().history.ops.get_mut(pending.0) {
            op.again.push(answer);
        }
    }

    /// Records what remained after all clients were gone and all leases had expired.
    pub fn record_leftovers(&self, left: Vec<String>) {
        self.inner.lock().history.remains = Some(left);
    }

    /// Records the answer to a request, or [`Answer::Unknown`] if the client gave up.
    pub fn record_answer(&self, pending: Pending, answer: Answer) {
        let now = self.now();
        if let Some(op) = self.inner.lock().history.ops.get_mut(pending.0) {
            op.returned = Some(now);
            op.answer = answer;
        }
    }

    /// Records that a session was opened by a request sent at `sent`.
    pub fn record_session_opened(&self, client: u32, session: u64, ttl_ms: u64, sent: Us) {
        let lease = Lease {
            session,
            client,
            ttl: ttl_ms * 1_000,
            renewals: vec![(sent, self.now())],
            last_sent: sent,
            ..Lease::default()
        };
        self.inner.lock().history.leases.push(lease);
    }

    /// Updates the record of a session's lease. `change` also receives the current time.
    pub fn lease(&self, session: u64, change: impl FnOnce(&mut Lease, Us)) {
        let now = self.now();
        let leases = &mut self.inner.lock().history.leases;
        if let Some(lease) = leases.iter_mut().find(|l| l.session == session) {
            change(lease, now);
        }
    }

    /// Writes to the resource that a lock guards, and returns whether the token was accepted.
    pub fn write(&self, resource: u64, token: u64) -> bool {
        let mut inner = self.inner.lock();
        // Read under the lock, so that the order of writes is the order of their times.
        let write = inner.fence.write(self.now(), resource, token);
        inner.history.writes.push(write);
        write.accepted
    }

    /// Records that a fault was active from `begin` until now.
    pub fn record_outage(&self, begin: Us) {
        let now = self.now();
        self.inner.lock().history.outages.push((begin, now));
    }

    /// Records that a fault or the recovery from it lasted from `begin` to `end`.
    pub fn record_outage_until(&self, begin: Us, end: Us) {
        self.inner.lock().history.outages.push((begin, end));
    }

    /// Declares that this fault must happen. The check fails unless [`Self::fired`] is called for
    /// it.
    pub fn require_fault(&self, fault: &str) {
        self.record_fault_count(fault, 0);
    }

    /// Records that a fault happened.
    pub fn fired(&self, fault: &str) {
        self.record_fault_count(fault, 1);
    }

    /// Records that a fault happened `times` times.
    pub fn record_fault_count(&self, fault: &str, times: u64) {
        *self.inner.lock().history.faults.entry(fault.to_owned()).or_insert(0) += times;
    }

    /// Sets the longest delay between a lost lease and the next grant.
    pub fn set_lock_delay_ms(&self, delay_ms: u64) {
        self.inner.lock().history.lock_delay = delay_ms * 1_000;
    }

    /// Returns a copy of the history so far.
    pub fn history(&self) -> History {
        self.inner.lock().history.clone()
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("inner", &self.inner).finish_non_exhaustive()
    }
}
