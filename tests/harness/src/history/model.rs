//! The sequential model of a lock, against which L10 checks a history.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::lock::Mode;

use super::modes_conflict;
use super::search::Model;

/// An owner label as a number.
pub(super) type Owner = usize;

/// The mode and re-entry depth of each holder.
pub(super) type Holders = BTreeMap<Owner, (Mode, u32)>;

#[derive(Debug, Clone)]
pub(super) struct Lock;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// A new grant, or a re-entry.
    Granted { owner: Owner, mode: Mode, count: u32 },
    /// The request was refused because these owners held the lock.
    Blocked { owner: Owner, by: BTreeSet<Owner> },
    /// An acquire without an answer, which may take effect at any later time or never.
    MaybeGranted { owner: Owner, mode: Mode },
    /// A successful conversion to another mode.
    Converted { owner: Owner, to: Mode },
    /// A conversion without an answer.
    MaybeConverted { owner: Owner, to: Mode },
    /// A release that left `remaining` re-entry levels.
    Released { owner: Owner, remaining: u32, all: bool },
    /// The owner did not hold the lock at that moment.
    NotHolder { owner: Owner },
    /// A release without an answer, or a lease that may have run out.
    MaybeReleased { owner: Owner },
    /// A release of one level without an answer.
    MaybeReleasedLevel { owner: Owner },
    /// A read that saw exactly these holders.
    Holders(Holders),
}

fn can_grant(state: &Holders, mode: Mode) -> bool {
    let Mode::Permits { take, of } = mode else {
        return state.values().all(|(held, _)| !modes_conflict(*held, mode));
    };
    let mut taken = take;
    for (held, _) in state.values() {
        match held {
            Mode::Permits { take, .. } => taken += take,
            Mode::Exclusive | Mode::Shared => return false,
        }
    }
    taken <= of
}

/// Returns the state after a grant, or `None` if the grant is impossible.
fn after_grant(state: &Holders, owner: Owner, mode: Mode, count: Option<u32>) -> Option<Holders> {
    let mut next = state.clone();
    let depth = match next.get_mut(&owner) {
        Some((held, _)) if count.is_some() && *held != mode => return None,
        Some((_, depth)) => {
            *depth += 1;
            *depth
        }
        None if can_grant(state, mode) => {
            next.insert(owner, (mode, 1));
            1
        }
        None => return None,
    };
    count.is_none_or(|count| count == depth).then_some(next)
}

/// Returns the state after a conversion, or `None` if the conversion is impossible.
fn after_conversion(state: &Holders, owner: Owner, to: Mode) -> Option<Holders> {
    let alone = state.len() == 1;
    let mut next = state.clone();
    let (mode, _) = next.get_mut(&owner)?;
    if to == Mode::Exclusive && !alone {
        return None;
    }
    *mode = to;
    Some(next)
}

fn after_release(state: &Holders, owner: Owner, all: bool) -> Option<(Holders, u32)> {
    let mut next = state.clone();
    let (_, depth) = next.get_mut(&owner)?;
    *depth -= 1;
    let remaining = if all { 0 } else { *depth };
    if remaining == 0 {
        next.remove(&owner);
    }
    Some((next, remaining))
}

impl Model for Lock {
    type State = Holders;
    type Step = Step;

    fn init() -> Holders {
        Holders::new()
    }

    fn step(state: &Holders, step: &Step) -> Option<Holders> {
        let may = |next: Option<Holders>| next.or_else(|| Some(state.clone()));
        let sees = |seen: bool| seen.then(|| state.clone());
        match step {
            Step::Granted { owner, mode, count } => after_grant(state, *owner, *mode, Some(*count)),
            Step::MaybeGranted { owner, mode } => may(after_grant(state, *owner, *mode, None)),
            Step::Converted { owner, to } => after_conversion(state, *owner, *to),
            Step::MaybeConverted { owner, to } => may(after_conversion(state, *owner, *to)),
            Step::Blocked { owner, by } => {
                sees(state.keys().filter(|holder| *holder != owner).eq(by.iter()))
            }
            Step::Released { owner, remaining, all } => {
                let next =
                    after_release(state, *owner, *all).filter(|(_, depth)| depth == remaining);
                next.map(|(next, _)| next)
            }
            Step::MaybeReleased { owner } => {
                may(after_release(state, *owner, true).map(|(next, _)| next))
            }
            Step::MaybeReleasedLevel { owner } => {
                may(after_release(state, *owner, false).map(|(next, _)| next))
            }
            Step::NotHolder { owner } => sees(!state.contains_key(owner)),
            Step::Holders(seen) => sees(state == seen),
        }
    }
}
