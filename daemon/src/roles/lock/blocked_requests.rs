//! Counts the requests that are blocked by a held lock. [`dsync_core::work::SkippedLocks`] decides
//! when the count is reported as a finding.

use dsync::api::LockReply;
use dsync_core::lock::{AdjustAge as _, Command, LockMachine, Outcome};
use dsync_core::protocol::name::Name;
use dsync_core::work::Finding;

use super::{LockRole, LockState};

/// Maximum number of findings in a reply.
const FINDINGS_MAX: usize = 100;
/// Locks with more holders than this get no finding, which bounds the work.
const HOLDERS_MAX: usize = 32;

impl LockRole {
    pub(super) fn count_if_blocked(&self, command: &Command, reply: &LockReply) {
        let LockReply::Outcome(
            Outcome::WouldBlock { holders, .. }
            | Outcome::Queued { blockers: holders, .. }
            | Outcome::Waits { blockers: holders, .. },
        ) = reply
        else {
            return;
        };
        // Count against the newest holder, so that a shared lock which keeps getting new holders is
        // not reported as stuck.
        let Some(token) = holders.iter().map(|holder| holder.token).max() else { return };
        self.engine().peek(|LockState { machine, .. }| {
            let is_held = |lock: &Name, token| machine.validate(lock.as_str(), token).is_some();
            for lock in command.lock_names().into_iter().flatten().filter(|it| is_held(it, token)) {
                self.skipped.lock().record_blocked_request(machine.now_ms(), lock, token, is_held);
            }
        });
    }

    /// Returns the findings about locks that clients repeatedly fail to acquire, warnings first.
    /// `only` selects a single lock. Locks with waiters are excluded, because they get a different
    /// finding.
    pub(super) fn diagnose_failed_acquires(
        &self,
        machine: &LockMachine,
        now: u64,
        only: Option<&Name>,
    ) -> Vec<(Name, Finding)> {
        let skipped = self.skipped.lock();
        let age = now.saturating_sub(machine.now_ms());
        let finding = |lock: &Name| {
            let newest = machine.holders(std::slice::from_ref(lock), HOLDERS_MAX).pop()?.aged(age);
            // Do not report `--hold-at-least`, whose purpose is to make other clients skip their
            // run.
            let finding = skipped
                .finding(now, &newest)
                .filter(|_| !machine.is_scheduled_to_close(newest.holder.session))?;
            (!machine.has_waiters(lock)).then(|| (lock.clone(), finding))
        };
        let locks = skipped.locks().filter(|lock| only.is_none_or(|only| only == *lock));
        let mut findings: Vec<_> = locks.filter_map(finding).collect();
        findings.sort_by_key(|(_, finding)| !finding.is_warning);
        findings.truncate(FINDINGS_MAX);
        findings
    }
}
