//! The owners within one session of the client library.

use std::collections::BTreeSet;

use dsync::lock::{Acquire, LockError, Session, SessionOptions, list};
use dsync_harness::process::Cluster;

async fn open_session(cluster: &Cluster) -> Session {
    Session::open(&cluster.client("app"), SessionOptions::new("app")).await.unwrap()
}

async fn is_refused(session: &Session, lock: &str, how: &Acquire) -> bool {
    session.try_acquire(lock, how).await.unwrap().is_none()
}

async fn wait_for_waiters(cluster: &Cluster, count: usize) {
    let client = cluster.client("observer");
    let have_come = async || {
        let locks = list(&client, "").await.unwrap();
        (locks.iter().map(|lock| lock.waiters.len()).sum::<usize>() == count).then_some(())
    };
    cluster.wait_until("the requests to wait", have_come).await;
}

#[tokio::test]
async fn tasks_that_share_a_session_exclude_each_other() {
    let cluster = Cluster::start(1).await;
    let session = open_session(&cluster).await;
    let first = session.acquire("x", &Acquire::exclusive()).await.unwrap();
    assert!(is_refused(&session.clone(), "x", &Acquire::exclusive()).await);
    let tasks = [session.clone(), session.with_note("note")].map(|session| {
        tokio::spawn(
            async move { session.acquire("x", &Acquire::exclusive()).await.unwrap().token() },
        )
    });
    wait_for_waiters(&cluster, 2).await;
    let mut tokens = BTreeSet::from([first.token()]);
    drop(first);
    for task in tasks {
        assert!(tokens.insert(task.await.unwrap()), "each task has its own grant");
    }
}

#[tokio::test]
async fn a_leaked_lock_is_not_entered_by_a_later_request() {
    let cluster = Cluster::start(1).await;
    let session = open_session(&cluster).await;
    session.acquire("x", &Acquire::exclusive()).await.unwrap().leak();
    assert!(is_refused(&session, "x", &Acquire::exclusive()).await);
}

#[tokio::test]
async fn only_a_named_owner_reenters_its_lock() {
    let cluster = Cluster::start(1).await;
    let session = open_session(&cluster).await;
    // The name equals the session's label, which requests without a name use too.
    let named = Acquire::exclusive().owner("app");
    let _unnamed = session.acquire("x", &Acquire::exclusive()).await.unwrap();
    assert!(is_refused(&session, "x", &named).await);
    let outer = session.acquire("y", &named).await.unwrap();
    let inner = session.acquire("y", &named).await.unwrap();
    assert_eq!((inner.token(), inner.count()), (outer.token(), 2));
    assert!(is_refused(&session, "y", &Acquire::exclusive()).await);
}

#[tokio::test]
async fn a_deadlock_between_named_owners_of_one_session_is_detected() {
    let cluster = Cluster::start(1).await;
    let session = open_session(&cluster).await;
    let [one, two] = ["one", "two"].map(|name| Acquire::exclusive().owner(name));
    let _x = session.acquire("x", &one).await.unwrap();
    let y = session.acquire("y", &two).await.unwrap();
    let (granted, ()) = tokio::join!(session.acquire("y", &one), async {
        wait_for_waiters(&cluster, 1).await;
        let refused = session.acquire("x", &two).await;
        assert!(matches!(refused, Err(LockError::Deadlock(_))), "{refused:?}");
        drop(y);
    });
    granted.unwrap();
}
