//! A session whose requests are recorded. Each request is retried with the same key until its
//! outcome is known.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::{CallOptions, Client};
use dsync_core::lock::{Command, Outcome, Request, RequestKey, SessionId};
use dsync_core::protocol::name::Name;
use dsync_core::{Effect, Fault};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::history::{SharedHistory, Us};

/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request with an unknown outcome is retried before it and its session are abandoned.
pub(super) const GIVE_UP: Duration = Duration::from_secs(40);
/// Longest time to open a session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A session with its keep-alives. Dropping it stops them, as a client that dies does.
#[derive(Debug)]
pub struct Session {
    client: Client,
    pub(super) recorder: SharedHistory,
    pub(super) number: u32,
    pub(super) id: SessionId,
    seq: AtomicU64,
    /// Generates request ids. It is seeded so that a simulated run is reproducible.
    random: Mutex<SmallRng>,
    keeping: JoinHandle<()>,
}

impl Session {
    /// Opens a session, retrying for up to a minute. Its request ids are derived from `seed`.
    pub async fn open(
        client: Client,
        recorder: SharedHistory,
        number: u32,
        ttl_ms: u64,
        seed: u64,
    ) -> Option<Self> {
        let mut random = SmallRng::seed_from_u64(seed);
        let key = RequestKey::Detached(random.random());
        let owner = name(&format!("client-{number}"));
        let meta = "recorded".to_owned();
        let command = Command::OpenSession { ttl_ms, owner, meta, ephemeral: false };
        let request = LockRequest::Do(Request { key, first_outstanding: 0, command });
        let sent = recorder.now();
        let reply = send_with_retries(&client, &request, OPEN_TIMEOUT, random.random()).await?;
        let LockReply::Outcome(Outcome::SessionOpened { session, ttl_ms }) = reply else {
            panic!("opening a session was answered by {reply:?}");
        };
        recorder.record_session_opened(number, session.0, ttl_ms, sent);
        let keep = keep_alive(client.clone(), Arc::clone(&recorder), session, ttl_ms);
        let keeping = tokio::spawn(keep);
        let seq = AtomicU64::new(0);
        let random = Mutex::new(random);
        Some(Self { client, recorder, number, id: session, seq, random, keeping })
    }

    /// Returns the session id.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns whether the client has learned that the session expired.
    pub fn has_expired(&self) -> bool {
        self.keeping.is_finished()
    }

    /// Closes the session; everything it holds is free when this returns.
    pub async fn close(self) {
        self.keeping.abort();
        let id = self.id.0;
        self.recorder.lease(id, |lease, now| lease.ended = Some(now));
        let seq = self.next_seq();
        let request = self.request(seq, seq, Command::CloseSession);
        if self.send_with_retries(&request, GIVE_UP).await.is_some() {
            self.recorder.lease(id, |lease, now| lease.closed = Some(now));
        }
    }

    /// Abandons the session without closing it, as a killed process does.
    pub fn abandon(self) {
        self.recorder.lease(self.id.0, |lease, now| {
            lease.ended.get_or_insert(now);
        });
    }

    pub(super) fn record_expiry(&self) {
        self.recorder.lease(self.id.0, |lease, now| {
            lease.told_expired.get_or_insert(now);
        });
    }

    pub(super) fn next_seq(&self) -> u64 {
        self.seq.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Builds request number `seq`. `outstanding` is the first request whose answer the client
    /// still awaits.
    pub(super) fn request(&self, seq: u64, outstanding: u64, command: Command) -> LockRequest {
        let key = self.key(seq);
        LockRequest::Do(Request { key, first_outstanding: outstanding, command })
    }

    pub(super) fn key(&self, seq: u64) -> RequestKey {
        RequestKey::Session { session: self.id, seq }
    }

    pub(super) async fn send_with_retries(
        &self,
        request: &LockRequest,
        patience: Duration,
    ) -> Option<LockReply> {
        let request_id = self.random.lock().random();
        send_with_retries(&self.client, request, patience, request_id).await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keeping.abort();
    }
}

/// Sends a keep-alive three times per TTL, until the session is reported as expired.
async fn keep_alive(client: Client, recorder: SharedHistory, session: SessionId, ttl_ms: u64) {
    let period = Duration::from_millis(ttl_ms / 3);
    let attempt = period.min(ATTEMPT_TIMEOUT);
    loop {
        sleep(period).await;
        let sent: Us = recorder.now();
        recorder.lease(session.0, |lease, now| lease.last_sent = now);
        let options = CallOptions { timeout: attempt, ..CallOptions::default() };
        let answer = client.lock(LockRequest::KeepAlive { session }, options).await;
        // The keep-alive may have been executed at any time until the call returned.
        recorder.lease(session.0, |lease, now| lease.last_sent = now);
        match answer.and_then(|a| a.result) {
            Ok(_) => recorder.lease(session.0, |lease, now| lease.renewals.push((sent, now))),
            Err(fault) if fault.code == dsync_core::Code::SessionExpired => {
                recorder.lease(session.0, |lease, now| {
                    lease.told_expired.get_or_insert(now);
                });
                return;
            }
            Err(_) => {}
        }
    }
}

/// Retries a request until it is answered, for at most `patience`.
async fn send_with_retries(
    client: &Client,
    request: &LockRequest,
    patience: Duration,
    request_id: u128,
) -> Option<LockReply> {
    let deadline = Instant::now() + patience;
    while Instant::now() < deadline {
        let options =
            CallOptions { timeout: ATTEMPT_TIMEOUT, request_id, ..CallOptions::default() };
        let call = timeout_at(deadline, client.lock(request.clone(), options)).await.ok()?;
        match call.and_then(|answer| answer.result) {
            Ok(reply) => return Some(reply),
            Err(Fault { code: dsync_core::Code::SessionExpired, .. }) => {
                return Some(LockReply::Outcome(Outcome::SessionExpired));
            }
            // A full disk is a temporary fault in these tests.
            Err(fault)
                if fault.retryable
                    || fault.effect == Effect::Unknown
                    || fault.code == dsync_core::Code::LimitReached =>
            {
                sleep(Duration::from_millis(50)).await;
            }
            Err(fault) => panic!("{request:?} was refused: {fault:?}"),
        }
    }
    None
}

pub(super) fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a test's own name")
}
