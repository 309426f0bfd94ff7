//! Tests of a home node while sessions and views change.

use std::sync::atomic::AtomicBool;
use std::thread;

use dsync_core::cache::op::{Action, Op, Outcome};

use super::*;

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

/// A view change while a write is in flight must not make the write's outcome unknown.
#[test]
fn in_flight_change_gets_the_store_result_after_a_view_change() {
    let node = name("home");
    let address = "127.0.0.1:1".to_owned();
    let me = Member { node, incarnation: 1, address, lease_ms: 10, writes_back: false };
    let home = Home::new(&me, 7);
    let key = name("k");
    home.begin_epoch(1, 0);
    let op = || Op { request: 5, action: Action::Increment { by: 1 } };
    let execute = || {
        let (answer, work) = home.execute(1, &key, op().into());
        let request = work.iter().find_map(|work| match work.what {
            WorkKind::Execute { request, .. } => Some(request),
            WorkKind::Revoke { .. } | WorkKind::Fence { .. } | WorkKind::Read => None,
        });
        (answer, request)
    };
    let (mut first, asked) = execute();
    let (mut second, waits) = execute();
    assert_eq!(waits, None, "one change of a key is in the memory's hands at a time");
    home.begin_epoch(2, 0);
    home.begin_epoch(3, 0);
    assert!(matches!(second.try_recv(), Ok(HomeAnswer::NotNow(_))), "nothing was done");
    assert!(first.try_recv().is_err(), "the memory has not answered");
    let done = Executed::Done(Outcome::Number(1), 9);
    assert!(home.complete_change(1, &key, asked.unwrap(), done).is_empty());
    assert_eq!(first.try_recv(), Ok(HomeAnswer::Executed(Outcome::Number(1), 9)));
}

/// A node that stops gracefully has flushed its dirty keys, even if its session expires before the
/// next view is adopted.
#[test]
fn keys_of_an_expired_session_are_reported_lost_only_if_the_node_failed() {
    for (leaves, comes_back) in [(true, false), (false, false), (false, true)] {
        let node = name("home");
        let address = "127.0.0.1:1".to_owned();
        let me = Member { node, incarnation: 1, address, lease_ms: 10, writes_back: true };
        let home = Home::new(&me, 7);
        let node = name("n");
        let key = name("k");
        home.begin_epoch(1, 0);
        let open = |number, now| home.open(&node, (1, number), now).0;
        let CacheAnswer::Opened(session) = open(1, 0) else { panic!("no session") };
        drop(home.request_line(&node, session, &key, Right::Exclusive));
        home.complete_read(
            1,
            &key,
            Some((Item { version: 4, value: Some(Value::default()) }, None, 4)),
        );
        home.expire_sessions(1_000, |_| true);
        assert!(home.unwritten_keys(&node, None).is_empty(), "it was taken back");
        if comes_back {
            assert!(matches!(open(2, 1_000), CacheAnswer::Opened(_)));
        }
        let gone = Some(&node).filter(|_| !leaves);
        let lost = home.end_view(gone.into_iter(), std::iter::empty());
        let lost: Vec<(&Key, u64)> = lost.iter().map(|one| (&one.key, one.version)).collect();
        let wanted = if leaves || comes_back { vec![] } else { vec![(&key, 4)] };
        assert_eq!(lost, wanted, "leaves: {leaves}, comes back: {comes_back}");
    }
}

/// A node with a new session must hold no grants from its previous session, whose late writes could
/// overwrite newer ones. One thread expires sessions while the other opens them.
#[test]
fn grants_of_an_old_session_are_released_before_a_new_one_opens() {
    let node = name("home");
    let address = "127.0.0.1:1".to_owned();
    let me = Member { node, incarnation: 1, address, lease_ms: 10, writes_back: false };
    let home = Home::new(&me, 7);
    let stop = Arc::new(AtomicBool::new(false));
    home.begin_epoch(1, 0);
    let ending = {
        let home = home.clone();
        let stop = Arc::clone(&stop);
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                home.expire_sessions(u64::MAX / 2, |_| false);
                thread::yield_now();
            }
        })
    };
    let node = name("n");
    let mut given = 0;
    for number in 1..3_000 {
        let (CacheAnswer::Opened(session), _) = home.open(&node, (1, number), 0) else { continue };
        let earlier = home.unwritten_keys(&node, None).len();
        let now = home.unwritten_keys(&node, Some(session)).len();
        assert!(earlier <= now, "{} keys are held by a session that is over", earlier - now);
        for key in 0..20 {
            let key = name(&format!("k{key}"));
            home.request_line(&node, session, &key, Right::Exclusive).1.clear();
            let item = Item { version: 1, value: Some(Value::default()) };
            home.complete_read(1, &key, Some((item, None, 1)));
        }
        given += home.unwritten_keys(&node, Some(session)).len();
    }
    stop.store(true, Ordering::Relaxed);
    ending.join().unwrap();
    assert!(given > 0, "nothing was given");
}

/// When a client reads more keys than a home can track, the most recently read keys stay cached.
#[test]
fn full_directory_keeps_the_newest_keys() {
    // Find the first seed that limits each shard of the directory to a few keys.
    let seed = (1..1_000).find(|seed| {
        let _drawn = dsync_core::limits::tunable_limit::override_limits_from_seed(*seed);
        (4..8).contains(&ENTRIES_MAX.get())
    });
    let _drawn = dsync_core::limits::tunable_limit::override_limits_from_seed(seed.unwrap());
    let node = name("home");
    let address = "127.0.0.1:1".to_owned();
    let me = Member { node, incarnation: 1, address, lease_ms: 10, writes_back: false };
    let home = Home::new(&me, 7);
    let node = name("n");
    home.begin_epoch(1, 0);
    let CacheAnswer::Opened(session) = home.open(&node, (1, 1), 0).0 else { panic!("no session") };
    for number in 0..2_000 {
        let key = name(&format!("k{number}"));
        let (mut answer, work) = home.request_line(&node, session, &key, Right::Shared);
        for one in work {
            if let WorkKind::Revoke { revocation, .. } = one.what {
                assert_ne!(one.key, key, "the new key made room for itself");
                drop(home.record_ack(1, &one.key, &node, revocation.id, false));
            }
        }
        home.complete_read(
            1,
            &key,
            Some((Item { version: 4, value: Some(Value::default()) }, None, 4)),
        );
        assert!(matches!(answer.try_recv(), Ok(HomeAnswer::Granted { .. })), "{key}");
        assert!(home.entries() <= SHARDS * ENTRIES_MAX.get(), "{} after {key}", home.entries());
    }
    assert_eq!(home.inspect(&name("k1999")).1, [node]);
}
