//! Removes from replies what a limited token must not learn. The matches are exhaustive, so a new kind of reply
//! does not compile until it is classified.
//!
//! A token may see who holds or waits for a lock within its prefixes, but not their other locks.

use dsync::api::{AdminReply, Explained, LockReply, QueueReply};
use dsync_core::Code;
use dsync_core::config::Key;
use dsync_core::limits::memory::MEMORY_IS_FULL;
use dsync_core::lock::{EventKind, LockView, Lookup, Outcome};
use dsync_core::problem::{Condition, Explanation, NodeReport, PEERS_IN_FORCE, Problem};
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::work::Obstacle;

use super::limited::Limited;

/// The settings from which verbs derive the roles and the state of nodes.
const VISIBLE_SETTINGS: [Key; 5] =
    [Key::NodeType, Key::Store, Key::Join, Key::PeerAddresses, Key::ClusterAddresses];

/// The text that replaces redacted details. The doctor shows it as the fix, and would otherwise
/// advise a restart.
const ASK_WITHOUT_PREFIX: &str = "run the doctor with a token without a prefix to see the cause";

/// Redacts a reply of the lock service.
pub(super) fn redact_lock_reply(reply: &mut LockReply, limited: &Limited<'_>) {
    match reply {
        LockReply::Outcome(outcome) | LockReply::Lookup(Lookup::Done(outcome)) => {
            redact_outcome(outcome, limited);
        }
        LockReply::Lock(view) => view.iter_mut().for_each(|view| redact_lock_view(view, limited)),
        LockReply::Locks { items, .. } => {
            for view in items {
                redact_lock_view(view, limited);
            }
        }
        LockReply::WaitGraph { steps, .. } => steps.retain(|step| limited.can_access(&step.lock)),
        LockReply::Skipped(findings) => findings.retain(|(lock, _)| limited.can_access(lock)),
        LockReply::Sessions { items, .. } => items.retain(|view| limited.node.has_opened(view)),
        LockReply::Events(page) => {
            page.items.retain_mut(|one| redact_event(&mut one.event.kind, limited));
        }
        // These replies need no redaction, because they only concern locks that the request named.
        LockReply::Lookup(Lookup::Pending { .. } | Lookup::Unknown)
        | LockReply::KeptAlive { .. }
        | LockReply::Valid(_)
        | LockReply::Holders(_)
        | LockReply::Holding(_) => {}
    }
}

/// Redacts a reply of the queues. Only the report on one queue can name another.
pub(super) fn redact_queue_reply(reply: &mut QueueReply, limited: &Limited<'_>) {
    let QueueReply::Explained(Explained::Queue(Some(report))) = reply else { return };
    for finding in &mut report.findings {
        if let Obstacle::NoConsumer { unused_queues, .. } = &mut finding.obstacle {
            unused_queues.retain(|queue| limited.can_access(queue));
        }
    }
}

fn redact_lock_view(view: &mut LockView, limited: &Limited<'_>) {
    for waiter in &mut view.waiters {
        waiter.group.retain(|lock| limited.can_access(lock));
    }
}

/// Redacts an outcome. It belongs to the caller's own request, but a deadlock cycle may include any
/// lock.
fn redact_outcome(outcome: &mut Outcome, limited: &Limited<'_>) {
    match outcome {
        Outcome::Deadlock(steps) => steps.retain(|step| limited.can_access(&step.lock)),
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
        | Outcome::Waits { .. }
        | Outcome::Repeated => {}
    }
}

/// Redacts an event. Returns whether any part of it remains visible.
fn redact_event(event: &mut EventKind, limited: &Limited<'_>) -> bool {
    match event {
        EventKind::Granted { grant, .. } => limited.can_access(&grant.lock),
        EventKind::Released { lock, .. } | EventKind::Revoke { lock, .. } => {
            limited.can_access(lock)
        }
        EventKind::SessionExpired { .. } => false,
        EventKind::Deadlock(steps) => {
            steps.retain(|step| limited.can_access(&step.lock));
            !steps.is_empty()
        }
    }
}

/// Redacts a reply about a node. The node's state stays visible, but its log, its files and its
/// Redis are hidden.
pub(super) fn redact_admin_reply(reply: &mut AdminReply) {
    match reply {
        AdminReply::Node(info) => {
            info.warnings.clear();
            info.settings.retain(|one| {
                one.key == PEERS_IN_FORCE
                    || VISIBLE_SETTINGS.iter().any(|key| key.name() == one.key)
            });
            info.settings.iter_mut().for_each(|setting| setting.source.clear());
            redact_problems(&mut info.problems);
        }
        AdminReply::Raft(status) => redact_problems(&mut status.problems),
        AdminReply::Report(report) => redact_report(report),
        AdminReply::Pong
        | AdminReply::Directory(_)
        | AdminReply::Formats(_)
        | AdminReply::Members(_) => {}
        // These replies need no redaction, because a limited token is not allowed to request them.
        AdminReply::Probe(_)
        | AdminReply::Done(_)
        | AdminReply::Snapshot { .. }
        | AdminReply::Dial(_)
        | AdminReply::Surroundings(_)
        | AdminReply::Restored { .. }
        | AdminReply::ClientProbe(_)
        | AdminReply::Tokens(_)
        | AdminReply::Usage(_)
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
    Explanation::new("the node has problems")
        .with_condition(Condition::Hidden)
        .with_fix_in_message(ASK_WITHOUT_PREFIX)
}

fn redact_problems(problems: &mut Vec<String>) {
    if !problems.is_empty() {
        *problems = vec![redacted_explanation().message];
    }
}

/// Redacts an error for a token that is limited to a prefix.
///
/// An outage error may contain the address of Redis or quote its reply, even if Redis is not the
/// cause. The message is therefore replaced, and describes the cause only if that is harmless.
pub(in crate::gateways) fn redact_fault(fault: CausedFault) -> CausedFault {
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
            | Cause::Expired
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
    fn redacted_outages_never_reveal_the_redis_address() {
        let plain = CausedFault::unavailable("r:1 is silent").hint("redis-cli -h r");
        let of_redis = plain.clone().because(KnownError::Silent.at("r:1"));
        for fault in
            [plain.clone(), of_redis.clone(), CausedFault { code: Code::Timeout, ..of_redis }]
        {
            let redacted = redact_fault(fault);
            assert!(redacted.message.ends_with(ASK_WITHOUT_PREFIX), "{redacted}");
            assert!(!redacted.message.contains("r:1"), "{redacted}");
            assert_eq!((redacted.hint, redacted.cause), (None, None));
        }
        assert_eq!(
            redact_fault(plain.because(Cause::Stopping)),
            CausedFault::outage(Cause::Stopping)
        );
    }

    #[test]
    fn redacted_partial_invalidation_keeps_only_the_deleted_count() {
        let cause = Cause::PartlyInvalidated { deleted: 7 };
        for code in [Code::Unavailable, Code::Timeout] {
            let redacted = redact_fault(CausedFault {
                code,
                ..CausedFault::outage(cause.clone()).detail("r:1")
            });
            assert!(redacted.message.starts_with("7 keys were deleted, then: "), "{redacted}");
            assert!(!redacted.message.contains("r:1"), "{redacted}");
            assert_eq!(redacted.cause(), Some(&cause));
        }
    }

    #[test]
    fn names_that_mention_redis_do_not_trigger_redaction() {
        let cut_off = CausedFault::outage(Cause::CutOff { node: "sentinel-1".to_owned() });
        let refusal = CausedFault::new(Code::NotOwner, "the lock \"Redis at r:1\" is held");
        for fault in [cut_off, refusal] {
            assert_eq!(redact_fault(fault.clone()), fault);
        }
    }
}
