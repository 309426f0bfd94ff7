//! Helpers to hold and wait for many locks, and to summarize the locks for comparison.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::{CallOptions, Client};
use dsync_core::lock::{
    Acquire, Command, LockSpec, LockView, Mode, Outcome, Request, RequestKey, Requester, SessionId,
};
use dsync_core::protocol::name::Name;
use futures::StreamExt;

/// Number of concurrent requests.
const AT_ONCE: usize = 64;

/// One lock without its times: name, holders as (owner, session, token), waiters in order.
pub type LockSummary = (String, Vec<(String, u64, u64)>, Vec<(String, u64)>);

/// Sends one request with a generous timeout, and panics on any failure.
pub async fn call(client: &Client, request: LockRequest) -> LockReply {
    let options = CallOptions { timeout: Duration::from_secs(60), ..CallOptions::default() };
    let answer = client.lock(request.clone(), options).await;
    answer.and_then(|a| a.result).unwrap_or_else(|fault| panic!("{request:?}: {fault:?}"))
}

/// Parses a name that is known to be valid.
pub fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a test's own name")
}

/// Opens a session that needs no keep-alive for the length of a test.
pub async fn open(client: &Client, owner: &str, ttl_ms: u64) -> SessionId {
    let command =
        Command::OpenSession { ttl_ms, owner: name(owner), meta: String::new(), ephemeral: false };
    let key = RequestKey::Detached(rand::random());
    let request = LockRequest::Do(Request { key, first_outstanding: 0, command });
    match call(client, request).await {
        LockReply::Outcome(Outcome::SessionOpened { session, .. }) => session,
        other => panic!("opening a session was answered by {other:?}"),
    }
}

/// Builds request number `seq` of a session.
pub fn request(session: SessionId, seq: u64, command: Command) -> LockRequest {
    let key = RequestKey::Session { session, seq };
    LockRequest::Do(Request { key, first_outstanding: 1, command })
}

/// Builds an exclusive acquire for the given owner label.
pub fn acquire(lock: &str, owner: &str, wait_ms: u64) -> Command {
    Command::from(Acquire {
        wait_ms,
        ..Acquire::new(
            vec![LockSpec { lock: name(lock), mode: Mode::Exclusive }],
            Requester::Owner { owner: name(owner), age: 0 },
        )
    })
}

/// Acquires `count` locks, named `prefix-0` and so on, in one session. Each lock has a different
/// owner.
pub async fn acquire_many_locks(client: &Client, session: SessionId, prefix: &str, count: u64) {
    let calls = (0..count).map(|i| async move {
        let lock = format!("{prefix}-{i}");
        let command = acquire(&lock, &format!("holder-{i}"), 0);
        let reply = call(client, request(session, i + 1, command)).await;
        assert!(matches!(reply, LockReply::Outcome(Outcome::Granted(_))), "{lock}: {reply:?}");
    });
    futures::stream::iter(calls).buffer_unordered(AT_ONCE).collect::<()>().await;
}

/// Queues `count` owners on one lock, with a wait of one hour. Returns their request keys in queue
/// order.
pub async fn queue(client: &Client, session: SessionId, lock: &str, count: u64) -> Vec<RequestKey> {
    for i in 0..count {
        let command = acquire(lock, &format!("waiter-{i}"), 3_600_000);
        let reply = call(client, request(session, i + 1, command)).await;
        assert!(matches!(reply, LockReply::Outcome(Outcome::Queued { .. })), "{lock}: {reply:?}");
    }
    (1..=count).map(|seq| RequestKey::Session { session, seq }).collect()
}

/// Lists all locks, sorted by name.
pub async fn list(client: &Client) -> Vec<LockView> {
    let mut all: Vec<LockView> = Vec::new();
    loop {
        let after = all.last().map(|view| view.name.clone());
        let request =
            LockRequest::List { prefix: String::new(), waiting: false, after, limit: 1_000 };
        let LockReply::Locks { items, more } = call(client, request).await else {
            panic!("a listing was answered by something else");
        };
        all.extend(items);
        if !more {
            return all;
        }
    }
}

/// Returns the holders and waiters of every lock, without the times, which keep changing.
pub async fn lock_summaries(client: &Client) -> Vec<LockSummary> {
    list(client)
        .await
        .into_iter()
        .map(|view| {
            let holders = view
                .holders
                .iter()
                .map(|h| (h.owner.to_string(), h.session.0, h.token.0))
                .collect();
            let waiters = view.waiters.iter().map(|w| (w.owner.to_string(), w.session.0)).collect();
            (view.name.to_string(), holders, waiters)
        })
        .collect()
}
