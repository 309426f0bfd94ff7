//! Tests of the answers to clients that watch locks.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest, RequestHeader};
use dsync_core::lock::{
    Acquire, Batch, Command, Event, GrantStatus, LockSpec, Mode, Outcome, Request, RequestKey,
    Requester, SessionId, Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::raft::LogPosition;

use super::LockState;
use crate::app::dev::{Ports, load, start_node};
use crate::raft::Machine as _;
use crate::telemetry::{Metrics, Recent};

const LONG: Duration = Duration::from_secs(60);

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn open_session_request() -> Request {
    let command = Command::OpenSession {
        ttl_ms: 3_600_000,
        owner: name("o"),
        meta: String::new(),
        ephemeral: false,
    };
    Request { key: RequestKey::Detached(1), first_outstanding: 0, command }
}

fn session_request(session: SessionId, seq: u64, command: Command) -> Request {
    Request { key: RequestKey::Session { session, seq }, first_outstanding: seq, command }
}

fn acquire(lock: &str, mode: Mode) -> Command {
    Command::from(Acquire::new(
        vec![LockSpec { lock: name(lock), mode }],
        Requester::Owner { owner: name("o"), age: 0 },
    ))
}

/// A lock state with one open session, and the index of its last entry.
struct Log {
    state: LockState,
    index: u64,
    session: SessionId,
}

impl Log {
    fn new() -> Self {
        let state = LockState::new(Metrics::new());
        let mut log = Self { state, index: 0, session: SessionId(0) };
        let Outcome::SessionOpened { session, .. } =
            log.apply(vec![open_session_request()]).remove(0)
        else {
            panic!("no session");
        };
        log.session = session;
        log
    }

    fn apply(&mut self, requests: Vec<Request>) -> Vec<Outcome> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: 1 };
        self.state.apply(at, Batch { requests, ..Batch::default() }).outcomes
    }

    /// Applies one entry that grants `count` locks.
    fn grant(&mut self, from: u64, count: u64, prefix: &str) {
        let session = self.session;
        let one = |seq| {
            session_request(session, seq, acquire(&format!("{prefix}{seq}"), Mode::Exclusive))
        };
        let outcomes = self.apply((from..from + count).map(one).collect());
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Granted(_))));
    }

    /// Reads all events from index `from` in pages of ten. Also returns the number of reported
    /// gaps.
    fn read_all_events(&self, mut from: u64) -> (Vec<Event>, usize) {
        let mut all = Vec::new();
        let mut gaps = 0;
        while from <= self.index {
            let (items, next, gap) = self.state.events_page(from, 10);
            assert!(next > from, "no way on from {from}");
            all.extend(items.into_iter().map(|one| one.event));
            gaps += usize::from(gap);
            from = next;
        }
        (all, gaps)
    }
}

#[test]
fn entry_with_more_events_than_a_page_reports_a_gap() {
    let mut log = Log::new();
    log.grant(1, 5, "a");
    log.grant(11, 11, "b");
    log.grant(31, 5, "c");
    let (items, next, gap) = log.state.events_page(2, 10);
    assert_eq!((items.len(), next, gap), (5, 3, false), "the entry that fits comes alone");
    let (items, next, gap) = log.state.events_page(3, 10);
    assert_eq!((items.len(), next, gap), (10, 4, true), "the eleventh is missing");
    let (items, next, gap) = log.state.events_page(4, 10);
    assert_eq!((items.len(), next, gap), (5, 5, false));
}

#[test]
fn paging_loses_no_events_if_each_entry_fits_on_a_page() {
    let mut log = Log::new();
    for (n, count) in (0..).zip([10, 1, 9, 10, 3, 3, 3, 3, 10]) {
        log.grant(1 + 100 * n, count, "l");
    }
    let (items, gaps) = log.read_all_events(1);
    assert_eq!((items.len(), gaps), (52, 0));
    assert!(items.is_sorted_by_key(|event| event.index));
}

#[test]
fn event_pages_are_also_limited_by_size() {
    let mut log = Log::new();
    let long = "x".repeat(240);
    for n in 0..30 {
        log.grant(1 + 100 * n, 100, &long);
    }
    let (items, next, gap) = log.state.events_page(1, 1_000_000);
    let size = postcard::to_stdvec(&items).unwrap().len();
    assert!(size < 600 * 1024 && items.len() > 1_000 && next < 30 && !gap, "{size}");
    log.grant(10_001, 1_000, &long);
    log.grant(20_001, 1_000, &long);
    let requests = vec![session_request(log.session, 30_000, Command::CloseSession)];
    log.apply(requests);
    let (items, next, gap) = log.state.events_page(log.index, 1_000_000);
    assert!(gap && next == log.index + 1 && !items.is_empty());
}

#[test]
fn upgrade_to_exclusive_wakes_watchers_of_the_old_token() {
    let mut log = Log::new();
    let session = log.session;
    log.apply(vec![session_request(session, 1, acquire("x", Mode::Shared))]);
    let lock = name("x");
    let (status, mut change) = log.state.watch_grant(&lock, Token(1), 0);
    assert_eq!(status, GrantStatus::Held);
    assert!(
        change.try_recv().is_err_and(|e| e == tokio::sync::oneshot::error::TryRecvError::Empty)
    );
    let to = Mode::Exclusive;
    let wait_ms = 0;
    let convert = Command::Convert { lock: lock.clone(), token: Token(1), to, wait_ms };
    let outcome = log.apply(vec![session_request(session, 2, convert)]).remove(0);
    let Outcome::Converted(grant) = outcome else { panic!("{outcome:?}") };
    let woken =
        change.try_recv().is_err_and(|e| e == tokio::sync::oneshot::error::TryRecvError::Closed);
    assert!(woken && grant.token > Token(1));
    assert_eq!(log.state.watch_grant(&lock, Token(1), 0).0, GrantStatus::Gone);
    let (status, mut change) = log.state.watch_grant(&lock, grant.token, 0);
    assert_eq!(status, GrantStatus::Held);
    log.apply(vec![session_request(session, 3, acquire("x", Mode::Exclusive))]);
    assert!(
        change.try_recv().is_err_and(|e| e == tokio::sync::oneshot::error::TryRecvError::Empty)
    );
}

#[tokio::test]
async fn dropping_a_long_poll_removes_its_watcher() {
    let folder = tempfile::TempDir::new().unwrap();
    let port = {
        let probe = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        probe.local_addr().unwrap().port()
    };
    let recent = Recent::default();
    let ports = Ports { lock: vec![port], ..Ports::default() };
    let loaded = load(dsync_core::node::Role::Lock, 0, &ports, folder.path()).unwrap();
    let node = start_node(loaded, &recent).await.unwrap();
    let role = node.service().parts().role.lock().unwrap().clone();
    let ask =
        async |request| role.call(&RequestHeader::default(), request, LONG).await.result.unwrap();
    let opened = ask(LockRequest::Do(open_session_request())).await;
    let LockReply::Outcome(Outcome::SessionOpened { session, .. }) = opened else {
        panic!("{opened:?}");
    };
    let granted =
        ask(LockRequest::Do(session_request(session, 1, acquire("x", Mode::Exclusive)))).await;
    let LockReply::Outcome(Outcome::Granted(grants)) = granted else { panic!("{granted:?}") };
    let token = grants.first().unwrap().token;
    let known = GrantStatus::Held;
    let watch = LockRequest::Holding { lock: name("x"), token, known, wait_ms: 5_000 };
    let watched = || role.engine().peek(|state| state.is_watched());
    let begun = async {
        while !watched() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        told = ask(watch) => panic!("nothing happened, yet it told {told:?}"),
        () = begun => {}
    }
    assert!(!watched(), "the poll is gone, its watcher is not");
    node.stop().await;
}
