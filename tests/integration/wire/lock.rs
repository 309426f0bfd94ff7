//! Sessions and guards of the client library, over real sockets and a small lock service.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use dsd::server::Limits;
use dsync::lock::{Acquire, LockError, Mode, Session, SessionOptions};
use dsync::net::{Net, Network, TcpNetwork};
use dsync::{Client, ClientConfig};
use dsync_core::lock::{Command, RequestKey};
use dsync_harness::wire::{Locks, Service, Shifted, TestServer, net};
use tokio::runtime::Runtime;

const LONG: Duration = Duration::from_secs(60);

async fn start_server(locks: &Locks, address: &str) -> TestServer {
    let listener = TcpNetwork.listen(address).await.unwrap();
    let service = Service::new("node-1", address);
    TestServer::start_with_handler(listener, Limits::default(), service, locks.clone())
}

async fn start() -> (Locks, TestServer, Client) {
    let locks = Locks::default();
    let server = start_server(&locks, "127.0.0.1:0").await;
    let client = client_of(&server.address, net());
    (locks, server, client)
}

fn client_of(address: &str, net: Net) -> Client {
    let endpoints = vec![address.to_owned()];
    let connect_timeout = Duration::from_secs(5);
    let name = "test".to_owned();
    Client::new(ClientConfig { endpoints, connect_timeout, name }, net)
}

async fn open_session(client: &Client, owner: &str) -> Session {
    Session::open(client, SessionOptions::new(owner)).await.unwrap()
}

fn exclusive() -> Acquire {
    Acquire::exclusive().wait(LONG)
}

#[tokio::test]
async fn a_lock_is_acquired_and_released() {
    let (locks, _server, client) = start().await;
    let session = open_session(&client, "a").await;
    let guard = session.acquire("x", &exclusive()).await.unwrap();
    assert!(guard.is_valid() && guard.token().0 > 0 && guard.name().as_str() == "x");
    let holder = session.validate("x", guard.token()).await.unwrap().unwrap();
    assert_eq!(holder.owner.as_str(), "a");
    let other = open_session(&client, "b").await;
    assert!(other.try_acquire("x", &exclusive()).await.unwrap().is_none());
    guard.release().await.unwrap();
    let guard = other.try_acquire("x", &exclusive()).await.unwrap().unwrap();
    drop(guard);
    locks.wait_until(|locks| locks.held().is_empty()).await;
    session.close().await.unwrap();
    assert!(locks.sessions() == 1 && other.is_valid());
    drop(other);
    locks.wait_until(|locks| locks.sessions() == 0).await;
}

#[tokio::test]
async fn waiting_shared_upgraded_and_multi_lock_acquires_are_granted() {
    let (locks, _server, client) = start().await;
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let guard = a.acquire("x", &exclusive()).await.unwrap();
    let waiter = {
        let b = b.clone();
        tokio::spawn(async move { b.acquire("x", &exclusive()).await })
    };
    locks.wait_until(|locks| locks.waiter_count() == 1).await;
    let first = guard.token();
    guard.release().await.unwrap();
    let second = waiter.await.unwrap().unwrap();
    assert!(second.token() > first);
    second.release().await.unwrap();
    let mut one = a.acquire("x", &Acquire::shared()).await.unwrap();
    let two = b.acquire("x", &Acquire::shared()).await.unwrap();
    let token = one.token();
    let (upgraded, ()) = tokio::join!(one.convert(Mode::Exclusive, LONG), async {
        locks.wait_until(|locks| locks.waiter_count() == 1).await;
        two.release().await.unwrap();
    });
    upgraded.unwrap();
    assert!(one.mode() == Mode::Exclusive && one.token() > token);
    one.release().await.unwrap();
    let group = [("x", Mode::Exclusive), ("y", Mode::Shared)];
    let guards = a.acquire_many(&group, &exclusive()).await.unwrap();
    assert_eq!(guards.len(), 2);
    drop(guards);
    locks.wait_until(|locks| locks.held().is_empty()).await;
}

/// The upgrade is granted just before its future is dropped, so the lock is held under a new token.
#[tokio::test]
async fn a_lock_is_released_even_if_its_upgrade_future_was_dropped() {
    let (locks, _server, client) = start().await;
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let how = Acquire::shared().owner("task");
    let mut one = a.acquire("x", &how).await.unwrap();
    // Acquire the same shared grant a second time.
    let again = a.acquire("x", &how).await.unwrap();
    let two = b.acquire("x", &Acquire::shared()).await.unwrap();
    let mut upgrading = Box::pin(one.convert(Mode::Exclusive, LONG));
    tokio::select! {
        decided = &mut upgrading => panic!("upgraded beside another: {decided:?}"),
        () = locks.wait_until(|locks| locks.waiter_count() == 1) => {}
    }
    two.release().await.unwrap();
    locks.wait_until(|locks| locks.waiter_count() == 0).await;
    drop(upgrading);
    drop(one);
    again.release().await.unwrap();
    locks.wait_until(|locks| locks.held().is_empty()).await;
    assert!(a.is_valid());
}

#[tokio::test]
async fn dropping_a_waiting_future_withdraws_the_request() {
    let (locks, _server, client) = start().await;
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let guard = a.acquire("x", &exclusive()).await.unwrap();
    let waiter = {
        let b = b.clone();
        tokio::spawn(async move { b.acquire("x", &exclusive()).await })
    };
    locks.wait_until(|locks| locks.waiter_count() == 1).await;
    waiter.abort();
    locks.wait_until(|locks| locks.waiter_count() == 0).await;
    assert!(guard.held_count(&locks) == 1 && b.is_valid());
}

/// The lock is granted just before the future is dropped, and another request overtakes the
/// cancellation.
#[tokio::test]
async fn a_lock_granted_to_a_dropped_future_is_released() {
    let (locks, _server, client) = start().await;
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let guard = a.acquire("x", &exclusive()).await.unwrap();
    let other = b.acquire("y", &exclusive()).await.unwrap();
    let how = exclusive();
    let mut waiting = Box::pin(b.acquire("x", &how));
    tokio::select! {
        decided = &mut waiting => panic!("granted to two: {decided:?}"),
        () = locks.wait_until(|locks| locks.waiter_count() == 1) => {}
    }
    guard.release().await.unwrap();
    locks.wait_until(|locks| locks.held() == ["y", "x"]).await;
    drop(waiting);
    other.release().await.unwrap();
    locks.wait_until(|locks| locks.held().is_empty()).await;
    // Once the cancellation is answered, neither request's sequence number is outstanding any more.
    b.acquire("z", &exclusive()).await.unwrap().release().await.unwrap();
    let last = locks.log().pop().unwrap();
    let RequestKey::Session { seq, .. } = last.key else { panic!("not a session's request") };
    assert_eq!(last.first_outstanding, seq);
}

/// The cluster refuses an owner that waits for two locks, so the client must cancel the dropped
/// request before it sends the next.
#[tokio::test]
async fn a_dropped_acquire_is_cancelled_before_the_next_request_is_sent() {
    let (locks, _server, client) = start().await;
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let guard = a.acquire("x", &exclusive()).await.unwrap();
    let how = exclusive();
    tokio::select! {
        decided = b.acquire("x", &how) => panic!("granted to two: {decided:?}"),
        () = locks.wait_until(|locks| locks.waiter_count() == 1) => {}
    }
    b.acquire("y", &exclusive()).await.unwrap();
    let cancelled = |command: &Command| matches!(command, Command::Cancel { .. });
    let log = locks.log();
    let [.., withdrawal, next] = log.as_slice() else { panic!("{log:?}") };
    assert!(cancelled(&withdrawal.command) && !cancelled(&next.command), "{log:?}");
    assert!(guard.is_valid() && locks.waiter_count() == 0);
}

trait Holds {
    fn held_count(&self, locks: &Locks) -> usize;
}

impl Holds for dsync::lock::LockGuard {
    fn held_count(&self, locks: &Locks) -> usize {
        locks.held().iter().filter(|held| *held == self.name().as_str()).count()
    }
}

/// A waiter keeps its place in the queue while the node stops and restarts.
#[tokio::test]
async fn a_waiter_keeps_its_place_across_a_reconnect() {
    let (locks, server, client) = start().await;
    let address = server.address.clone();
    let a = open_session(&client, "a").await;
    let b = open_session(&client, "b").await;
    let guard = a.acquire("x", &exclusive()).await.unwrap();
    let waiter = tokio::spawn(async move { b.acquire("x", &exclusive()).await.map(|g| (g, b)) });
    locks.wait_until(|locks| locks.waiter_count() == 1).await;
    drop(server);
    let server = loop {
        match TcpNetwork.listen(&address).await {
            Ok(listener) => {
                let service = Service::new("node-1", &address);
                break TestServer::start_with_handler(
                    listener,
                    Limits::default(),
                    service,
                    locks.clone(),
                );
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    guard.release().await.unwrap();
    let (guard, _b) = tokio::time::timeout(LONG, waiter).await.unwrap().unwrap().unwrap();
    assert_eq!(guard.held_count(&locks), 1);
    let acquires = locks.log().iter().filter(|r| matches!(r.command, Command::Acquire(_))).count();
    assert_eq!(acquires, 2, "the request was logged once");
    drop(server);
}

#[tokio::test]
async fn a_request_whose_reply_is_lost_is_retried_with_the_same_sequence_number() {
    let (locks, _server, client) = start().await;
    let session = open_session(&client, "a").await;
    locks.lose_replies(1);
    let guard = session.acquire("x", &exclusive()).await.unwrap();
    assert!(session.validate("x", guard.token()).await.unwrap().is_some());
    locks.lose_replies(1);
    guard.release().await.unwrap();
    assert_eq!(locks.duplicate_count(), 2);
    assert!(locks.held().is_empty());
}

#[tokio::test]
async fn sequence_numbers_and_first_outstanding_advance_with_each_request() {
    let (locks, _server, client) = start().await;
    let session = open_session(&client, "a").await;
    for _ in 0..3 {
        session.acquire("x", &exclusive()).await.unwrap().release().await.unwrap();
    }
    let log = locks.log();
    let numbers: Vec<_> = log
        .iter()
        .filter_map(|request| match request.key {
            RequestKey::Session { seq, .. } => Some((seq, request.first_outstanding)),
            RequestKey::Detached(_) => None,
        })
        .collect();
    assert_eq!(numbers, [(1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (6, 6)]);
}

#[tokio::test]
async fn keep_alives_keep_a_session_alive() {
    let (locks, _server, client) = start().await;
    let options = SessionOptions::new("a").ttl(Duration::from_millis(1_500));
    let session = Session::open(&client, options).await.unwrap();
    let first = session.deadline();
    locks.wait_until(|locks| locks.keep_alive_count() >= 4).await;
    assert!(session.is_valid() && session.deadline() > first);
}

#[tokio::test]
async fn an_expired_session_invalidates_its_guards_and_refuses_acquires() {
    let (locks, _server, client) = start().await;
    let options = SessionOptions::new("a").ttl(Duration::from_millis(1_500));
    let session = Session::open(&client, options).await.unwrap();
    let guard = session.acquire("x", &exclusive()).await.unwrap();
    locks.expire_all();
    tokio::time::timeout(LONG, session.lost()).await.unwrap();
    assert!(!session.is_valid() && !guard.is_valid());
    let error = session.acquire("y", &exclusive()).await.unwrap_err();
    assert_eq!(error, LockError::SessionLost);
}

/// When keep-alives go unanswered, the session counts itself as lost before the cluster may expire
/// it.
#[tokio::test]
async fn a_disconnected_session_is_lost_at_its_deadline() {
    let (_locks, server, client) = start().await;
    let options = SessionOptions::new("a").ttl(Duration::from_millis(1_500));
    let session = Session::open(&client, options).await.unwrap();
    drop(server);
    tokio::time::timeout(LONG, session.lost()).await.unwrap();
    assert!(!session.is_valid());
    let deadline = session.deadline();
    assert!(TcpNetwork.boot_time() >= deadline);
}

/// The lease keeps running while the machine is suspended, although timers do not.
#[tokio::test]
async fn a_session_is_lost_after_a_suspend_longer_than_its_lease() {
    let (_locks, server, _) = start().await;
    let clock = Arc::new(Shifted::default());
    let network: Net = clock.clone();
    let client = client_of(&server.address, network);
    let session = open_session(&client, "a").await;
    assert!(session.is_valid());
    clock.slept_ms.store(3_600_000, SeqCst);
    assert!(!session.is_valid());
    tokio::time::timeout(LONG, session.lost()).await.unwrap();
}

/// The grant arrives while the machine is suspended, so on waking the client sees both the grant
/// and the expired session.
#[tokio::test]
async fn an_acquire_granted_during_a_long_suspend_returns_session_lost() {
    let (locks, server, client) = start().await;
    let holder = open_session(&client, "holder").await;
    for round in 0..20 {
        let lock = format!("x{round}");
        let clock = Arc::new(Shifted::default());
        let network: Net = clock.clone();
        let waiter = open_session(&client_of(&server.address, network), "waiter").await;
        let guard = holder.acquire(&lock, &exclusive()).await.unwrap();
        let how = exclusive();
        let mut waiting = Box::pin(waiter.acquire(&lock, &how));
        tokio::select! {
            decided = &mut waiting => panic!("granted beside another: {decided:?}"),
            () = locks.wait_until(|locks| locks.waiter_count() == 1) => {}
        }
        guard.release().await.unwrap();
        locks.wait_until(|locks| locks.waiter_count() == 0).await;
        // Let the reply reach the future, which is not being polled.
        tokio::time::sleep(Duration::from_millis(10)).await;
        clock.slept_ms.store(3_600_000, SeqCst);
        assert_eq!(waiting.await.unwrap_err(), LockError::SessionLost);
    }
}

/// As at the end of `main`, guards are dropped but the tasks that they spawn never run.
#[tokio::test]
async fn the_end_of_the_runtime_frees_all_locks() {
    let (locks, server, _) = start().await;
    let address = server.address.clone();
    let ended = tokio::task::spawn_blocking(move || {
        let runtime = Runtime::new().unwrap();
        runtime.block_on(async {
            let session = open_session(&client_of(&address, net()), "a").await;
            // Keep one guard in a task that never ends, and drop another just before the runtime
            // ends.
            let kept = session.acquire("x", &exclusive()).await.unwrap();
            tokio::spawn(async move {
                kept.lost().await;
            });
            drop(session.acquire("y", &exclusive()).await.unwrap());
        });
    });
    ended.await.unwrap();
    assert_eq!((locks.held().len(), locks.sessions()), (0, 0), "free at once");
}

#[tokio::test]
async fn a_guard_dropped_in_a_plain_thread_gives_its_lock_back() {
    let (locks, _server, client) = start().await;
    let session = open_session(&client, "a").await;
    let guard = session.acquire("x", &exclusive()).await.unwrap();
    std::thread::spawn(move || drop(guard)).join().unwrap();
    locks.wait_until(|locks| locks.held().is_empty()).await;
    assert!(session.is_valid());
}

#[tokio::test]
async fn a_session_is_closed_even_if_the_close_future_is_dropped() {
    let (locks, _server, client) = start().await;
    let session = open_session(&client, "a").await;
    session.acquire("x", &exclusive()).await.unwrap().leak();
    let mut closing = Box::pin(session.close());
    assert!(futures::poll!(&mut closing).is_pending());
    drop(closing);
    locks.wait_until(|locks| locks.sessions() == 0 && locks.held().is_empty()).await;
}

#[tokio::test]
async fn invalid_names_are_refused_without_contacting_the_server() {
    let (locks, _server, client) = start().await;
    assert!(Session::open(&client, SessionOptions::new("a\nb")).await.is_err());
    let session = open_session(&client, "a").await;
    for bad in ["", "a\0", &"x".repeat(256)] {
        let error = session.acquire(bad, &exclusive()).await.unwrap_err();
        assert!(matches!(error, LockError::Fault(_)), "{error}");
    }
    assert_eq!(locks.log().len(), 1);
}
