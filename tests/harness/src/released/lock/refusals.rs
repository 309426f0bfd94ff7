//! Exercises `Replay::CompactRefusals` with a client that polls a held lock.

use dsync_core::lock::{
    Acquire, Batch, Command, LockMachine, LockSpec, Lookup, Mode, NewSession, Outcome, Request,
    RequestKey, Requester,
};

use super::{SETTINGS, name};
use crate::released::script::Script;

/// The number of polls, chosen to exceed the number of refusals that are stored with their holders.
const POLLS: u128 = 1_050;

pub(super) fn poll_held_lock(script: &mut Script<'_, LockMachine>) {
    // Let the outcomes of the random clients expire, so that the polls cross the threshold.
    for _ in 0..10 {
        script.advance_time(3_600_000);
        script.apply(&batch(Vec::new()));
    }
    script.apply(&batch(vec![try_lock(POLLS + 1, "holder")]));
    script.apply(&batch((1..=POLLS).map(|id| try_lock(id, "poller")).collect()));
    script.require("a refusal is stored with its holders", stored_holders(script, 1) == Some(1));
    script.require("a refusal is stored without holders", stored_holders(script, POLLS) == Some(0));

    let retry = script.apply(&batch(vec![try_lock(POLLS, "poller")]));
    let holders = retry.outcomes.first().and_then(holder_count);
    script.require("the retry of a compact refusal lists the holders", holders == Some(1));
}

fn stored_holders(script: &Script<'_, LockMachine>, id: u128) -> Option<usize> {
    let found = script.machine().lookup(&RequestKey::Detached(id));
    if let Lookup::Done(outcome) = found { holder_count(&outcome) } else { None }
}

fn holder_count(outcome: &Outcome) -> Option<usize> {
    if let Outcome::WouldBlock { holders, .. } = outcome { Some(holders.len()) } else { None }
}

pub(super) fn batch(requests: Vec<Request>) -> Batch {
    Batch { settings: SETTINGS, keep_alives: Vec::new(), requests }
}

fn try_lock(id: u128, owner: &str) -> Request {
    let command = Command::from(Acquire {
        waiting_ttl_ms: 3_000,
        ..Acquire::new(
            vec![LockSpec { lock: name("polled"), mode: Mode::Exclusive }],
            Requester::Take {
                session: Some(NewSession {
                    owner: name(owner),
                    meta: "http".to_owned(),
                    ttl_ms: 9_000,
                }),
                line: Vec::new(),
                self_renewing: false,
            },
        )
    });
    Request { key: RequestKey::Detached(id), first_outstanding: 0, command }
}
