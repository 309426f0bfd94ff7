//! Tests that a node whose missing log entries have been purged receives a snapshot, and then
//! serves.
//!
//! The nodes run in this process, on loopback and real files: a snapshot every 40 entries instead
//! of every 20 000 is a setting that `dsd` does not offer.

use dsd::raft::EngineOptions;
use dsync::Client;
use dsync::api::{LockReply, LockRequest, RaftStatus};
use dsync_core::lock::{Command, Event, EventKind, Outcome, Token};
use dsync_core::node::Role;
use dsync_harness::load::holdings::{self, acquire, call, lock_summaries, name, request};
use dsync_harness::process::local::{Local, wait_until};

/// Number of log entries between two snapshots.
const EVERY: u64 = 40;
/// Long enough that no lease ends during a test.
const TTL_MS: u64 = 3_600_000;

async fn start() -> Local {
    Local::start(Role::Lock, EngineOptions { snapshot_every: EVERY, ..EngineOptions::default() })
        .await
}

async fn events(client: &Client, from_index: u64) -> (Vec<Event>, u64, bool) {
    let reply = call(client, LockRequest::Events { from_index, wait_ms: 2_000 }).await;
    let LockReply::Events(page) = reply else { panic!("{reply:?}") };
    (page.items.into_iter().map(|one| one.event).collect(), page.next_index, page.gap)
}

/// Appends, one at a time, far more entries than the log keeps after a snapshot.
async fn append_many_entries(client: &Client) {
    let session = holdings::open(client, "history", TTL_MS).await;
    for seq in 1..=3 * EVERY {
        let lock = format!("made-{}", seq % 7);
        let owner = format!("maker-{seq}");
        let reply = call(client, request(session, seq, acquire(&lock, &owner, TTL_MS))).await;
        let taken =
            matches!(reply, LockReply::Outcome(Outcome::Granted(_) | Outcome::Queued { .. }));
        assert!(taken, "{reply:?}");
    }
}

fn assert_purged_past(view: &RaftStatus, index: u64) {
    assert!(view.purged > index, "{} purged up to {}, not {index}", view.node, view.purged);
}

/// Checks what watchers, holders and new clients see from a leader that was restored from a
/// snapshot.
async fn assert_serves_restored_state(
    client: &Client,
    watched: u64,
    held: &[holdings::LockSummary],
) {
    assert_eq!(lock_summaries(client).await, held, "holders, tokens and waiters");
    let (_, next, gap) = events(client, watched).await;
    assert!(gap, "events up to the snapshot are not known here");
    let session = holdings::open(client, "later", TTL_MS).await;
    let reply = call(client, request(session, 1, acquire("later", "later", 0))).await;
    let LockReply::Outcome(Outcome::Granted(grants)) = reply else { panic!("{reply:?}") };
    let largest = held.iter().flat_map(|(_, held, _)| held).map(|(_, _, t)| *t).max();
    assert!(Some(grants[0].token.0) > largest, "{grants:?} after {largest:?}");
    let (items, _, gap) = events(client, next).await;
    let granted = items.iter().any(|event| {
        matches!(&event.kind, EventKind::Granted { grant, .. } if grant.token == grants[0].token)
    });
    assert!(!gap && granted, "{items:?}");
    let release = Command::Release {
        lock: name("later"),
        token: Some(Token(grants[0].token.0)),
        owner: None,
        all: true,
    };
    call(client, request(session, 2, release)).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_far_behind_gets_a_snapshot_and_then_leads() {
        let mut local = start().await;
        let client = local.client();
        let session = holdings::open(&client, "holders", TTL_MS).await;
        holdings::acquire_many_locks(&client, session, "lock", 20).await;
        let (_, watched, _) = events(&client, 0).await;
        let behind = (local.leader().await + 1) % 3;
        let last = local.status(behind).await.unwrap().last_log_index;
        local.stop(behind).await;
        append_many_entries(&client).await;
        let leader = local.leader().await;
        let view = wait_until("the log to be purged", async || {
            local.status(leader).await.filter(|view| view.purged > last)
        })
        .await;
        let held = lock_summaries(&client).await;
        local.run(behind).await;
        let views = local.wait_for_convergence().await;
        assert!(views[behind].snapshot > last, "{:?}", views[behind]);
        // The node's log starts after the snapshot, so it did not catch up entry by entry.
        assert_purged_past(&views[behind], last);
        assert!(views[behind].purged >= view.purged, "{:?}", views[behind]);
        assert_eq!(lock_summaries(&client).await, held);
        local.transfer_leadership_to(behind).await;
        assert_serves_restored_state(&client, watched, &held).await;

        // The node must serve equally well after a restart from its own disk.
        local.stop(behind).await;
        local.run(behind).await;
        let held = lock_summaries(&client).await;
        local.wait_for_convergence().await;
        local.transfer_leadership_to(behind).await;
        assert_serves_restored_state(&client, watched, &held).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_wiped_node_gets_a_snapshot_votes_and_leads() {
        let mut local = start().await;
        let client = local.client();
        let (_, watched, _) = events(&client, 0).await;
        append_many_entries(&client).await;
        let leader = local.leader().await;
        let wiped = (leader + 1) % 3;
        let old = local.status(wiped).await.unwrap().id;
        local.stop(wiped).await;
        local.wipe(wiped);
        wait_until("the log to be purged", async || {
            local.status(leader).await.filter(|view| view.purged > 1)
        })
        .await;
        let held = lock_summaries(&client).await;
        local.run(wiped).await;
        wait_until("the wiped node to vote again", async || {
            let view = local.status(local.leader().await).await?;
            let clean = view.voters.len() == 3 && view.learners.is_empty() && !view.joint;
            (clean && view.voters.iter().all(|(_, _, id)| *id != old)).then_some(())
        })
        .await;
        let views = local.wait_for_convergence().await;
        assert_purged_past(&views[wiped], 1);
        local.transfer_leadership_to(wiped).await;
        assert_serves_restored_state(&client, watched, &held).await;
    }
}
