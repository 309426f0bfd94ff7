//! Tests that replies fit in a frame, even with long names and many waiters.

use dsync_core::lock::{
    Acquire, Command, LockSpec, LockView, META_MAX, Mode, Outcome, PAGE_BYTES, Policy, Requester,
    SessionId, Token, Weight,
};
use dsync_core::protocol::name::Name;
use serde::Serialize;

use crate::limits::{Node, key};
use crate::support::history::name;

/// The largest frame that a client accepts.
const FRAME: usize = 1024 * 1024;
const GROUP: usize = 64;
const WAITERS: usize = 80;

fn assert_fits_frame<T: Serialize>(reply: &T) {
    let size = postcard::to_stdvec(reply).unwrap().len();
    assert!(size < FRAME - 4_096, "a reply of {size} bytes");
}

fn long_name(number: usize) -> Name {
    name(&format!("{number:03}{}", "x".repeat(252)))
}

fn acquire_group(owner: &Name, wait_ms: u64) -> Command {
    let want = |n| LockSpec { lock: long_name(n), mode: Mode::Exclusive };
    Command::from(Acquire {
        wait_ms,
        ..Acquire::new(
            (0..GROUP).map(want).collect(),
            Requester::Owner { owner: owner.clone(), age: 0 },
        )
    })
}

/// Returns a node with 64 locks that have long names, and 80 requests that wait for all of them.
fn node_with_many_waiters() -> Node {
    let mut node = Node::default();
    let session = node.open_with_meta(1, String::new());
    for (seq, n) in (1..).zip(0..=WAITERS) {
        let outcome = node.execute(key(session, seq), acquire_group(&long_name(n), 60_000));
        let expected = matches!(outcome, Outcome::Granted(_) | Outcome::Queued { .. });
        assert!(expected, "{outcome:?}");
    }
    node
}

fn total_holders_and_waiters(view: &LockView) -> (usize, usize) {
    let all = |shown: usize, more: u32| shown + usize::try_from(more).unwrap();
    (all(view.holders.len(), view.more_holders), all(view.waiters.len(), view.more_waiters))
}

#[test]
fn lock_view_lists_the_waiters_that_fit_and_counts_the_rest() {
    let node = node_with_many_waiters();
    let view = node.machine.get(long_name(0).as_str()).unwrap();
    assert_fits_frame(&view);
    assert_eq!(total_holders_and_waiters(&view), (1, WAITERS));
    assert!(view.waiters.len() > 10 && view.more_waiters > 10, "{}", view.waiters.len());
    let places: Vec<u32> = view.waiters.iter().map(|w| w.position).collect();
    let expected: Vec<u32> = (1..).take(places.len()).collect();
    assert_eq!(places, expected, "the first ones, in order");
}

#[test]
fn lock_list_pages_fit_in_a_frame() {
    let node = node_with_many_waiters();
    let (mut seen, mut pages): (Vec<LockView>, usize) = (Vec::new(), 0);
    loop {
        let after = seen.last().map(|view| view.name.clone());
        let (items, more) = node.machine.list("", false, after.as_ref(), 1_000);
        assert_fits_frame(&items);
        assert!(!items.is_empty() && items.weight() <= PAGE_BYTES);
        seen.extend(items);
        pages += 1;
        if !more {
            break;
        }
    }
    assert!(pages > 1, "one page");
    let names: Vec<Name> = seen.iter().map(|view| view.name.clone()).collect();
    assert_eq!(names, (0..GROUP).map(long_name).collect::<Vec<_>>());
    assert!(seen.iter().all(|view| total_holders_and_waiters(view) == (1, WAITERS)));
}

#[test]
fn large_wait_graph_is_truncated_and_flagged() {
    let (steps, more) = node_with_many_waiters().machine.wait_graph();
    assert_fits_frame(&steps);
    assert!(more && steps.len() > 500, "{} steps", steps.len());
    let mut node = Node::default();
    let session = node.open_with_meta(1, String::new());
    node.execute(key(session, 1), acquire_group(&name("a"), 0));
    node.execute(key(session, 2), acquire_group(&name("b"), 60_000));
    let (steps, more) = node.machine.wait_graph();
    assert_eq!((steps.len(), more), (GROUP, false));
}

/// The waiters are all shared, so finding each one's blocker scans all waiters ahead of it.
#[test]
fn wait_graph_of_a_long_queue_stops_at_the_scan_limit() {
    let mut node = Node::default();
    let session = node.open_with_meta(1, String::new());
    node.execute(key(session, 1), acquire_group(&name("a"), 0));
    for seq in 2..=1_001 {
        let wants = vec![LockSpec { lock: long_name(0), mode: Mode::Shared }];
        let owner = name(&format!("o{seq}"));
        let policy = Policy::Detect;
        let wait_ms = 60_000;
        let command = Command::from(Acquire {
            wait_ms,
            policy,
            ..Acquire::new(wants, Requester::Owner { owner, age: 0 })
        });
        node.execute(key(session, seq), command);
    }
    let (steps, more) = node.machine.wait_graph();
    assert!(more && (500..1_000).contains(&steps.len()), "{} steps", steps.len());
}

#[test]
fn session_list_pages_fit_in_a_frame() {
    let mut node = Node::default();
    let opened: Vec<SessionId> =
        (1..=1_000).map(|n| node.open_with_meta(n, "m".repeat(META_MAX))).collect();
    let mut seen: Vec<SessionId> = Vec::new();
    loop {
        let after = seen.last().copied().unwrap_or_default();
        let (items, more) = node.machine.sessions(after, 1_000);
        assert_fits_frame(&items);
        seen.extend(items.iter().map(|view| view.session));
        if !more {
            break;
        }
        assert!(items.weight() <= PAGE_BYTES && !items.is_empty());
    }
    assert_eq!(seen, opened);
    let (items, more) = node.machine.sessions(SessionId(0), 3);
    assert!(items.len() == 3 && more);
}

#[test]
fn lock_view_lists_at_most_a_thousand_holders() {
    let mut node = Node::default();
    let session = node.open_with_meta(1, String::new());
    for seq in 1..=1_100 {
        let command = Command::from(Acquire::new(
            vec![LockSpec { lock: name("s"), mode: Mode::Shared }],
            Requester::Owner { owner: name(&format!("o{seq}")), age: 0 },
        ));
        node.execute(key(session, seq), command);
    }
    let view = node.machine.get("s").unwrap();
    assert_eq!((view.holders.len(), view.more_holders), (1_000, 100));
    assert!(view.holders.first().is_some_and(|h| h.token == Token(1)));
    let (listed, _) = node.machine.list("s", false, None, 10);
    assert_eq!(total_holders_and_waiters(&listed[0]), (1_100, 0));
}
