//! The client library against real clusters, with cancelled waits and node failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::lock::{Acquire, LockError, Mode, Session, SessionOptions};
use dsync_core::lock::LockView;
use dsync_harness::load::holdings::list;
use dsync_harness::load::library::{Ledger, use_library};
use dsync_harness::process::Cluster;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

const CLIENTS: u32 = 8;
/// How long to wait for a worker to finish.
const WORKER_TIMEOUT: Duration = Duration::from_secs(120);

/// A dropped guard is released in the background, but before the session's next request.
#[tokio::test]
async fn reacquiring_after_dropping_a_guard_does_not_overtake_waiters() {
    let cluster = Cluster::start(1).await;
    let open = async |name: &str| {
        Session::open(&cluster.client(name), SessionOptions::new(name)).await.expect("it is opened")
    };
    let a = open("a").await;
    let b = open("b").await;
    let now = Acquire::exclusive().wait(Duration::ZERO);
    for _ in 0..10 {
        let guard = a.acquire("x", &now).await.expect("it is free");
        let waiting = {
            let b = b.clone();
            tokio::spawn(async move { b.acquire("x", &Acquire::exclusive()).await })
        };
        let client = cluster.client("looks");
        let queued = async || (list(&client).await.first()?.waiters.len() == 1).then_some(());
        cluster.wait_until("the other one to wait", queued).await;
        drop(guard);
        let again = a.acquire("x", &now).await;
        assert!(matches!(again, Err(LockError::WouldBlock { .. })), "{again:?}");
        let got = waiting.await.expect("it does not panic").expect("it was in line");
        got.release().await.expect("it had it");
        // A shared guard that was just dropped must not block an exclusive acquire by its session.
        drop(a.acquire("x", &Acquire::shared()).await.expect("it is free"));
        a.acquire("x", &now).await.expect("it is free").release().await.expect("it had it");
    }
}

#[tokio::test]
async fn listing_returns_every_lock_with_the_prefix_across_pages() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client("lister");
    let options = SessionOptions::new("lister").ttl(Duration::from_secs(3_600));
    let session = Session::open(&client, options).await.unwrap();
    // A page has at most 1 000 locks.
    let names: Vec<String> = (0..1_050).map(|number| format!("many/{number:04}")).collect();
    let mut guards = vec![session.acquire("other", &Acquire::exclusive()).await.unwrap()];
    for group in names.chunks(50) {
        let group: Vec<_> = group.iter().map(|name| (name.as_str(), Mode::Exclusive)).collect();
        guards.extend(session.acquire_many(&group, &Acquire::exclusive()).await.unwrap());
    }
    let listed = dsync::lock::list(&client, "many/").await.unwrap();
    assert_eq!(listed.iter().map(|lock| lock.name.as_str()).collect::<Vec<_>>(), names);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dropped_futures_leave_nothing_held_and_nobody_waiting() {
        let mut cluster = Cluster::start(3).await;
        let ledger = Arc::new(Ledger::default());
        let stop = Arc::new(AtomicBool::new(false));
        let workers: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let client = cluster.client(&format!("library-{number}"));
                let ledger = Arc::clone(&ledger);
                let stop = Arc::clone(&stop);
                tokio::spawn(use_library(client, ledger, number, 7, stop))
            })
            .collect();
        sleep(Duration::from_secs(4)).await;
        for round in 0..2 {
            let leader = cluster.wait_for_leader().await.at;
            if round == 0 {
                cluster.node(leader).kill();
                cluster.wait_for_leader().await;
                cluster.node(leader).spawn();
            } else {
                cluster.node(leader).signal(Signal::STOP);
                sleep(Duration::from_secs(3)).await;
                cluster.node(leader).signal(Signal::CONT);
            }
            sleep(Duration::from_secs(4)).await;
        }
        stop.store(true, Ordering::Relaxed);
        let mut sessions = Vec::new();
        for worker in workers {
            let ended =
                timeout(WORKER_TIMEOUT, worker).await.unwrap_or_else(|_| panic!("a worker hangs"));
            sessions.push(ended.unwrap_or_else(|error| panic!("{error}")));
        }
        let counts =
            (ledger.entered.load(Ordering::Relaxed), ledger.dropped.load(Ordering::Relaxed));
        println!("{} holds, {} requests dropped", counts.0, counts.1);
        assert!(counts.0 > 50 && counts.1 > 50, "hardly any work was done: {counts:?}");

        // The sessions stay open, so only the library can have released the locks, not session expiry.
        let client = cluster.client("after");
        let deadline = tokio::time::Instant::now() + WORKER_TIMEOUT;
        loop {
            let left = list(&client).await;
            let open = |lock: &&LockView| !lock.holders.is_empty() || !lock.waiters.is_empty();
            let left: Vec<_> = left.iter().filter(open).collect();
            if left.is_empty() {
                break;
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "held or waited for by nobody: {left:?}"
            );
            sleep(Duration::from_millis(100)).await;
        }
        let alive = sessions.iter().flatten().filter(|session| session.is_valid()).count();
        assert!(alive > 0, "no session lived on: nothing was tested");
    }

    /// Many tasks share one session and one of them waits for a long time, while the leader is
    /// restarted gracefully.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_busy_session_leaves_no_lock_behind_when_the_leader_changes() {
        const TASKS: u32 = 200;
        let mut cluster = Cluster::start(3).await;
        let open = async |name: &str| {
            Session::open(&cluster.client(name), SessionOptions::new(name))
                .await
                .expect("it is opened")
        };
        let other = open("other").await;
        let busy = open("busy").await;
        let far = other.acquire("far", &Acquire::exclusive()).await.expect("it is free");
        let waits = {
            let busy = busy.clone();
            let how = Acquire { owner: Some("waits".to_owned()), ..Acquire::exclusive() };
            let how = how.wait(Duration::from_secs(600));
            tokio::spawn(async move { busy.acquire("far", &how).await.map(drop) })
        };
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..TASKS).map(|number| {
            let busy = busy.clone();
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let lock = format!("lock-{number}");
                let owner = Some(format!("task-{number}"));
                let how = Acquire { owner, ..Acquire::exclusive() };
                let mut taken = 0_u32;
                while !stop.load(Ordering::Relaxed) {
                    if let Ok(guard) = busy.acquire(&lock, &how).await {
                        assert_eq!(guard.count(), 1, "{lock} was left held");
                        taken += 1;
                        // An unconfirmed release is retried in the background.
                        drop(guard.release().await);
                    }
                }
                taken
            })
        });
        let tasks: Vec<_> = tasks.collect();
        for _ in 0..3 {
            sleep(Duration::from_millis(1_500)).await;
            let leader = cluster.wait_for_leader().await.at;
            let node = cluster.node(leader);
            node.signal(Signal::TERM);
            node.exit_code(Duration::from_secs(20)).await;
            node.spawn();
        }
        stop.store(true, Ordering::Relaxed);
        let mut taken = 0;
        for task in tasks {
            taken +=
                timeout(WORKER_TIMEOUT, task).await.expect("it ends").expect("it does not panic");
        }
        println!("{taken} locks taken");
        assert!(taken > 200 && busy.is_valid(), "hardly any work was done: {taken}");
        let client = cluster.client("after");
        cluster
            .wait_until("all but one lock to be free", async || {
                let all = list(&client).await;
                let held = all.iter().filter(|lock| !lock.holders.is_empty());
                (held.count() == 1).then_some(())
            })
            .await;
        far.release().await.expect("it had it");
        waits.await.expect("it does not panic").expect("its turn has come");
    }
}
