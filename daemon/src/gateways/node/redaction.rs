//! Removes from replies what a limited token must not learn. The matches are exhaustive, so a new kind of reply
//! does not compile until it is classified.
//!
//! Who holds or waits for a lock within the prefixes is no secret. Their other locks are.

use dsync::api::{AdminReply, Explained, LockReply, QueueReply};
use dsync_core::Code;
use dsync_core::config::Key;
use dsync_core::doctor::{NodeReport, PEERS_IN_FORCE};
use dsync_core::limits::memory::MEMORY_IS_FULL;
use dsync_core::lock::{EventKind, LockView, Lookup, Outcome};
use dsync_core::problem::{Condition, Explanation, Problem};
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::work::Obstacle;

use super::limited::Limited;

/// The settings from which verbs derive the roles and the state of nodes.
const VISIBLE_SETTINGS: [Key; 5] =
    [Key::NodeType, Key::Store, Key::Join, Key::PeerAddresses, Key::ClusterAddresses];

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
        LockReply::Skipped(findings) => findings.retain(|(lock, _)| limited.sees(lock)),
        LockReply::Sessions { items, .. } => items.retain(|view| limited.node.has_opened(view)),
        LockReply::Events { items, .. } => {
            items.retain_mut(|event| of_event(&mut event.kind, limited));
        }
        LockReply::Watched(page) => {
            page.items.retain_mut(|one| of_event(&mut one.event.kind, limited));
        }
        // These are about the locks that the request has named.
        LockReply::Lookup(Lookup::Pending { .. } | Lookup::Unknown)
        | LockReply::KeptAlive { .. }
        | LockReply::Valid(_)
        | LockReply::Holders(_)
        | LockReply::Holding(_) => {}
    }
}

/// Redacts a reply of the queues. Only the report on one queue can name another.
pub(super) fn of_queue(reply: &mut QueueReply, limited: &Limited<'_>) {
    let QueueReply::Explained(Explained::Queue(Some(report))) = reply else { return };
    for finding in &mut report.findings {
        if let Obstacle::NoConsumer { unused_queues, .. } = &mut finding.obstacle {
            unused_queues.retain(|queue| limited.sees(queue));
        }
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
        AdminReply::Report(report) => redact_report(report),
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
        | AdminReply::RoleProbe(_)
        | AdminReply::Tokens(_)
        | AdminReply::Logs(_) => *reply = AdminReply::Pong,
    }
}

/// Redacts a node's report so that it reveals no more than the redacted node info does.
fn redact_report(report: &mut NodeReport) {
    let NodeReport { problems, local_problems, exits, peers, supervisor, load: _ } = report;
    *supervisor = None;
    if !problems.is_empty() {
        *problems = vec![Problem::waiting(redacted_explanation())];
    }
    local_problems.clear();
    exits.retain(|exit| peers.iter().any(|peer| peer.address == exit.address));
    for peer in peers {
        peer.look_up = None;
    }
}

fn redacted_explanation() -> Explanation {
    Explanation::new("the node has problems").of(Condition::Hidden).advise(ASK_WITHOUT_PREFIX)
}

fn of_problems(problems: &mut Vec<String>) {
    if !problems.is_empty() {
        *problems = vec![redacted_explanation().message];
    }
}

/// Redacts an error for a token that is limited to a prefix.
///
/// An outage error may contain the address of Redis or quote its reply, even if Redis is not the
/// cause. The message is therefore replaced, and describes the cause only if that is harmless.
pub(in crate::gateways) fn of_fault(fault: CausedFault) -> CausedFault {
    if fault.message.starts_with(MEMORY_IS_FULL) {
        // The details name the largest queue, which may belong to another application.
        let message = format!("{MEMORY_IS_FULL}; {ASK_WITHOUT_PREFIX}");
        return CausedFault { message, hint: None, ..fault };
    }
    let may_name_redis =
        matches!(fault.cause(), Some(Cause::Redis(_) | Cause::PartlyInvalidated { .. }));
    if !may_name_redis && !matches!(fault.code, Code::Unavailable | Code::Internal) {
        return fault;
    }
    let what = match fault.cause() {
        Some(
            cause @ (Cause::NoLeader { .. }
            | Cause::CutOff { .. }
            | Cause::Stopping
            | Cause::FormatInDoubt
            | Cause::RestoreInterrupted
            | Cause::UnknownParameter { .. }
            | Cause::NoRoute { .. }),
        ) => return CausedFault { message: cause.to_string(), hint: None, ..fault },
        Some(Cause::Redis(_)) => "the store of this service has a problem",
        // The count refers to the caller's own keys, but the rest of the message may mention Redis.
        Some(cause @ Cause::PartlyInvalidated { .. }) => {
            let message = format!("{cause}: the rest could not be served; {ASK_WITHOUT_PREFIX}");
            return CausedFault { message, hint: None, ..fault };
        }
        None => "the request could not be served",
    };
    CausedFault {
        message: format!("{what}; {ASK_WITHOUT_PREFIX}"),
        hint: None,
        cause: None,
        ..fault
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::redis::errors::KnownError;

    use super::*;

    #[test]
    fn an_outage_loses_the_address_of_redis_whatever_its_words_and_its_cause() {
        let plain = CausedFault::unavailable("r:1 is silent").hint("redis-cli -h r");
        let of_redis = plain.clone().because(KnownError::Silent.at("r:1"));
        for fault in
            [plain.clone(), of_redis.clone(), CausedFault { code: Code::Timeout, ..of_redis }]
        {
            let redacted = of_fault(fault);
            assert!(redacted.message.ends_with(ASK_WITHOUT_PREFIX), "{redacted}");
            assert!(!redacted.message.contains("r:1"), "{redacted}");
            assert_eq!((redacted.hint, redacted.cause), (None, None));
        }
        assert_eq!(of_fault(plain.because(Cause::Stopping)), CausedFault::outage(Cause::Stopping));
    }

    #[test]
    fn an_invalidation_keeps_its_count_and_loses_the_rest() {
        let cause = Cause::PartlyInvalidated { deleted: 7 };
        for code in [Code::Unavailable, Code::Timeout] {
            let redacted =
                of_fault(CausedFault { code, ..CausedFault::outage(cause.clone()).detail("r:1") });
            assert!(redacted.message.starts_with("7 keys were deleted, then: "), "{redacted}");
            assert!(!redacted.message.contains("r:1"), "{redacted}");
            assert_eq!(redacted.cause(), Some(&cause));
        }
    }

    #[test]
    fn a_name_hides_nothing() {
        let cut_off = CausedFault::outage(Cause::CutOff { node: "sentinel-1".to_owned() });
        let refusal = CausedFault::new(Code::NotOwner, "the lock \"Redis at r:1\" is held");
        for fault in [cut_off, refusal] {
            assert_eq!(of_fault(fault.clone()), fault);
        }
    }
}
