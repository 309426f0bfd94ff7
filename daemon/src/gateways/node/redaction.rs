//! Removes from replies what a limited token must not learn. The matches are exhaustive, so a new kind of reply
//! does not compile until it is classified.
//!
//! Who holds or waits for a lock within the prefixes is no secret. Their other locks are.

use dsync::api::{AdminReply, LockReply};
use dsync_core::config::Key;
use dsync_core::doctor::PEERS_IN_FORCE;
use dsync_core::lock::{EventKind, LockView, Lookup, Outcome};
use dsync_core::redis::errors::is_about_redis;
use dsync_core::{Code, Fault};

use super::limited::Limited;

/// The settings from which verbs derive the roles and the state of nodes.
const VISIBLE_SETTINGS: [Key; 3] = [Key::Store, Key::PeerAddresses, Key::ClusterAddresses];

/// In place of what is hidden. The doctor takes it for the fix, and would otherwise advise a restart.
const ASK_WITHOUT_PREFIX: &str = "run the doctor with a token without a prefix to see the cause";

/// Redacts a reply of the lock service.
pub(super) fn of_lock(reply: &mut LockReply, limited: &Limited<'_>) {
    match reply {
        LockReply::Outcome(outcome) | LockReply::Lookup(Lookup::Done(outcome)) => {
            of_outcome(outcome, limited);
        }
        LockReply::Lock(view) => view.iter_mut().for_each(|view| of_view(view, limited)),
        LockReply::Locks { items, .. } => items.iter_mut().for_each(|view| of_view(view, limited)),
        LockReply::WaitGraph { steps, .. } => steps.retain(|step| limited.sees(&step.lock)),
        LockReply::Sessions { items, .. } => items.retain(|view| limited.node.has_opened(view)),
        LockReply::Events { items, .. } => {
            items.retain_mut(|event| of_event(&mut event.kind, limited));
        }
        // These are about the locks that the request has named.
        LockReply::Lookup(Lookup::Pending { .. } | Lookup::Unknown)
        | LockReply::KeptAlive { .. }
        | LockReply::Valid(_)
        | LockReply::Holders(_)
        | LockReply::Holding(_) => {}
    }
}

fn of_view(view: &mut LockView, limited: &Limited<'_>) {
    for waiter in &mut view.waiters {
        waiter.group.retain(|lock| limited.sees(lock));
    }
}

/// Only the caller's own requests get here, but a cycle may lead through any lock.
fn of_outcome(outcome: &mut Outcome, limited: &Limited<'_>) {
    match outcome {
        Outcome::Deadlock(steps) => steps.retain(|step| limited.sees(&step.lock)),
        Outcome::SessionOpened { .. }
        | Outcome::SessionClosed
        | Outcome::Granted(_)
        | Outcome::Queued { .. }
        | Outcome::WouldBlock { .. }
        | Outcome::Timeout
        | Outcome::Wounded { .. }
        | Outcome::Cancelled
        | Outcome::Released { .. }
        | Outcome::Renewed { .. }
        | Outcome::Converted(_)
        | Outcome::SessionExpired
        | Outcome::NotHolder { .. }
        | Outcome::LimitReached(_)
        | Outcome::StaleSeq
        | Outcome::Invalid(_)
        | Outcome::Acknowledged
        | Outcome::TokenRaised { .. }
        | Outcome::Taken { .. }
        | Outcome::Waits { .. } => {}
    }
}

/// Returns whether anything is left of the event.
fn of_event(event: &mut EventKind, limited: &Limited<'_>) -> bool {
    match event {
        EventKind::Granted { grant, .. } => limited.sees(&grant.lock),
        EventKind::Released { lock, .. } | EventKind::Revoke { lock, .. } => limited.sees(lock),
        EventKind::SessionExpired { .. } => false,
        EventKind::Deadlock(steps) => {
            steps.retain(|step| limited.sees(&step.lock));
            !steps.is_empty()
        }
    }
}

/// Redacts a reply about a node. Its state is no secret; its log, its files and its Redis are.
pub(super) fn of_nodes(reply: &mut AdminReply) {
    match reply {
        AdminReply::Node(info) => {
            info.warnings.clear();
            info.settings.retain(|one| {
                one.key == PEERS_IN_FORCE
                    || VISIBLE_SETTINGS.iter().any(|key| key.name() == one.key)
            });
            info.settings.iter_mut().for_each(|setting| setting.source.clear());
            of_problems(&mut info.problems);
        }
        AdminReply::Raft(status) => of_problems(&mut status.problems),
        AdminReply::Pong
        | AdminReply::Directory(_)
        | AdminReply::Formats(_)
        | AdminReply::Members(_) => {}
        // The requests for these are denied.
        AdminReply::Probe(_)
        | AdminReply::Done(_)
        | AdminReply::Snapshot { .. }
        | AdminReply::Dial(_)
        | AdminReply::Surroundings(_)
        | AdminReply::SelfReport(_)
        | AdminReply::Probed(_)
        | AdminReply::Logs(_) => *reply = AdminReply::Pong,
    }
}

fn of_problems(problems: &mut Vec<String>) {
    if !problems.is_empty() {
        *problems = vec![format!("it has problems; {ASK_WITHOUT_PREFIX}")];
    }
}

/// Redacts an error of the store: it has the address of Redis, and may quote what that said.
pub(in crate::gateways) fn of_fault(fault: Fault) -> Fault {
    let is_of_store = is_about_redis(&fault.message) || fault.message.contains("REDIS_");
    if !is_of_store || ![Code::Unavailable, Code::Internal].contains(&fault.code) {
        return fault;
    }
    let message = format!("the store of this service has a problem; {ASK_WITHOUT_PREFIX}");
    Fault { message, hint: None, ..fault }
}

#[cfg(test)]
mod tests {
    use dsync_core::doctor::cause_and_advice;

    use super::*;

    #[test]
    fn an_error_of_the_store_loses_its_address_and_gains_advice() {
        for message in [
            "Redis at r:1 did not answer",
            "the server at r:1 does not answer like Redis",
            "no sentinel knows the master: r:1",
            "REDIS_HOST r:1 does not resolve",
        ] {
            let told = of_fault(Fault::unavailable(message).hint("redis-cli -h r"));
            let cause = "the store of this service has a problem";
            assert_eq!(cause_and_advice(&told.message), (cause, Some(ASK_WITHOUT_PREFIX)));
            assert_eq!(told.hint, None);
        }
        assert_eq!(of_fault(Fault::unavailable("no leader")).message, "no leader");
    }
}
