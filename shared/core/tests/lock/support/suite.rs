//! Runs a history against the real machine, and checks it with the invariants and then the
//! reference model.

use dsync_core::lock::{
    Applied, Batch, EventKind, LockMachine, Outcome, RequestKey, SessionId, Settings, Snapshot,
};
use dsync_core::raft::LogPosition;

use super::history::{Clients, Event, Op};
use super::invariants::Checkers;
use super::reference::Reference;

/// A failed check, with the name of the checker that detected it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the checker: `L1` to `L9`, `reference` or `snapshot`.
    pub(crate) checker: &'static str,
    pub(crate) what: String,
}

/// Short durations, so that many deadlines expire within a short history.
pub(crate) const SETTINGS: Settings = Settings {
    new_term_grace_ms: 1_500,
    lock_delay_ms: 400,
    wound_grace_ms: 700,
    min_ttl_ms: 1_200,
};

/// Selects which checks a run performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Judge {
    /// Checks the invariants, then compares with the reference model and checks the snapshots.
    #[default]
    All,
    /// Checks only the invariants.
    Invariants,
}

/// Runs a history; every entry is checked.
pub(crate) fn run(history: &[Event], judge: Judge) -> Result<Run, Violation> {
    let mut run = Run { judge, ..Run::default() };
    let mut batch = Batch { settings: SETTINGS, ..Batch::default() };
    for event in history {
        let alone =
            matches!(event.op, Op::Retry { .. } | Op::NewTerm { .. } | Op::Restore | Op::Tick)
                || matches!(event.op, Op::Backup { .. } | Op::NewCluster);
        if alone || !event.joined {
            run.flush(&mut batch)?;
            run.t_ms += u64::from(event.pause) * 10;
        }
        match &event.op {
            Op::NewTerm { clock_behind } => {
                run.term += 1;
                run.apply_and_check_batch(&mut batch, u64::from(*clock_behind) * 10)?;
            }
            Op::Tick => run.apply_and_check_batch(&mut batch, 0)?,
            Op::Restore if judge == Judge::All => run.check_snapshot_round_trip()?,
            Op::Restore => {}
            Op::Backup { take } => {
                run.apply_and_check_batch(&mut batch, 0)?;
                run.take_or_restore_backup(*take)?;
                run.apply_and_check_batch(&mut batch, 0)?;
            }
            Op::NewCluster => run.replace_cluster()?,
            Op::Retry { .. } => {
                // Time does not advance, so any effect must come from the repeated request.
                run.apply_and_check_batch(&mut batch, 0)?;
                run.clients.add_to_batch(&event.op, &mut batch);
                run.checkers.expect_no_effect = true;
                run.flush(&mut batch)?;
                run.checkers.expect_no_effect = false;
            }
            op => run.clients.add_to_batch(op, &mut batch),
        }
    }
    run.flush(&mut batch)?;
    run.expire_everything()?;
    Ok(run)
}

/// The state of a history that is being run.
#[derive(Debug, Default)]
pub(crate) struct Run {
    judge: Judge,
    pub(crate) machine: LockMachine,
    reference: Reference,
    clients: Clients,
    checkers: Checkers,
    backup: Option<Snapshot>,
    /// The reference model of the lost cluster, until its backup is restored.
    foreign: Option<Reference>,
    restores: u64,
    index: u64,
    term: u64,
    t_ms: u64,
    /// Counts of outcomes, used to check that a run is not vacuous.
    pub(crate) seen: Coverage,
}

/// Counts of the outcomes and events in a run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Coverage {
    pub(crate) granted: u32,
    pub(crate) queued: u32,
    pub(crate) deadlocks: u32,
    pub(crate) wounded: u32,
    pub(crate) expired: u32,
    pub(crate) timeouts: u32,
    pub(crate) converted: u32,
    pub(crate) revoked: u32,
    /// Requests that re-entered a grant held by another session.
    pub(crate) entered: u32,
    /// Entries after which a nested command waited for its turn.
    pub(crate) turns: u32,
    /// Deadlocks that were caused by a grant instead of a new request.
    pub(crate) closed: u32,
    /// Grants that were restored from a backup.
    pub(crate) restored: u32,
}

impl Run {
    fn flush(&mut self, batch: &mut Batch) -> Result<(), Violation> {
        if batch.requests.is_empty() && batch.keep_alives.is_empty() {
            return Ok(());
        }
        self.apply_and_check_batch(batch, 0)
    }

    fn apply_and_check_batch(
        &mut self,
        batch: &mut Batch,
        behind_ms: u64,
    ) -> Result<(), Violation> {
        self.index += 1;
        let t_ms = self.t_ms.saturating_sub(behind_ms);
        let at = LogPosition { index: self.index, term: self.term, t_ms };
        let applied = self.machine.apply(at, batch);
        self.seen.count_outcomes(&applied);
        self.checkers.check(at, batch, &applied, &self.machine)?;
        self.seen.turns += u32::from(self.checkers.has_turn_waiters());
        self.clients.record_outcomes(batch, &applied);
        if self.judge == Judge::All {
            self.compare_with_reference(at, batch, &applied)?;
        }
        batch.requests.clear();
        batch.keep_alives.clear();
        Ok(())
    }

    fn compare_with_reference(
        &mut self,
        at: LogPosition,
        batch: &Batch,
        applied: &Applied,
    ) -> Result<(), Violation> {
        let mut expected = self.reference.apply(at, batch, victims(applied).collect());
        let mut got = applied.clone();
        clear_unmodeled_details(&mut expected);
        clear_unmodeled_details(&mut got);
        check_equal("what was done", &got, &expected)?;
        check_equal(
            "the locks",
            &self.machine.list("", false, None, 1_000).0,
            &self.reference.locks(),
        )?;
        let sessions = self.machine.sessions(SessionId(0), 1_000).0;
        check_equal("the sessions", &sessions, &self.reference.sessions())
    }

    /// Checks that a machine restored from a snapshot equals the original, including its indexes.
    fn check_snapshot_round_trip(&mut self) -> Result<(), Violation> {
        let violation = |what: String| Violation { checker: "snapshot", what };
        let bytes = postcard::to_stdvec(&self.machine.frozen()).unwrap();
        let snapshot: Snapshot = postcard::from_bytes(&bytes).unwrap();
        let restored =
            LockMachine::restore(snapshot).map_err(|fault| violation(fault.to_string()))?;
        if restored != self.machine {
            return Err(violation(format!("{restored:#?}\nis not\n{:#?}", self.machine)));
        }
        let again = postcard::to_stdvec(&restored.snapshot()).unwrap();
        if again != bytes {
            return Err(violation("the bytes differ".to_owned()));
        }
        self.machine = restored;
        Ok(())
    }

    /// Takes a backup, or restores the last one. A restore must not affect live clients.
    fn take_or_restore_backup(&mut self, take: bool) -> Result<(), Violation> {
        if take {
            (self.backup, self.foreign) = (Some(self.machine.snapshot()), None);
            return Ok(());
        }
        let Some(backup) = self.backup.clone() else { return Ok(()) };
        let violation = |what: String| Violation { checker: "backup", what };
        // Simulate a clock that has advanced beyond all tokens and session ids issued so far.
        self.restores += 1;
        let floor = self.restores << 40;
        let restored = backup
            .restored_from_backup(&self.machine, floor)
            .and_then(LockMachine::restore)
            .map_err(|fault| violation(fault.to_string()))?;
        self.checkers.check_restore(&restored)?;
        let brought = restored.counts().grants - self.machine.counts().grants;
        self.seen.restored += u32::try_from(brought).unwrap();
        self.machine = restored;
        self.reference.restore(self.foreign.as_ref(), floor);
        if self.foreign.take().is_some() {
            self.clients.reset_from(&self.machine);
        }
        Ok(())
    }

    /// Replaces the cluster with an empty one, keeping only a backup.
    fn replace_cluster(&mut self) -> Result<(), Violation> {
        self.take_or_restore_backup(true)?;
        self.foreign = Some(std::mem::take(&mut self.reference));
        (self.machine, self.checkers, self.index) = (LockMachine::new(), Checkers::default(), 0);
        self.clients.reset_from(&self.machine);
        Ok(())
    }

    /// Lets all deadlines expire without keep-alives, and checks that no sessions or locks remain.
    fn expire_everything(&mut self) -> Result<(), Violation> {
        for _ in 0..1_000 {
            let Some(next) = self.machine.next_deadline() else { break };
            self.t_ms = self.t_ms.max(next);
            self.apply_and_check_batch(&mut Batch { settings: SETTINGS, ..Batch::default() }, 0)?;
        }
        let counts = self.machine.counts();
        if (counts.sessions, counts.locks, counts.grants, counts.tickets) != (0, 0, 0, 0) {
            let what = format!("left over when all deadlines have passed: {counts:?}");
            return Err(Violation { checker: "L4", what });
        }
        Ok(())
    }
}

impl Coverage {
    fn count_outcomes(&mut self, applied: &Applied) {
        self.closed += u32::try_from(victims(applied).count()).unwrap();
        for outcome in applied.outcomes.iter().chain(applied.settled.iter().map(|(_, o)| o)) {
            if let Outcome::Taken { grants, .. } = outcome {
                self.entered += u32::from(grants.iter().any(|grant| grant.count > 1));
            }
            let count = match outcome {
                Outcome::Granted(_) | Outcome::Taken { .. } => &mut self.granted,
                Outcome::Queued { .. } | Outcome::Waits { .. } => &mut self.queued,
                Outcome::Deadlock(_) => &mut self.deadlocks,
                Outcome::Wounded { .. } => &mut self.wounded,
                Outcome::Timeout => &mut self.timeouts,
                Outcome::Converted(_) => &mut self.converted,
                _ => continue,
            };
            *count += 1;
        }
        for event in &applied.events {
            match event.kind {
                EventKind::SessionExpired { .. } => self.expired += 1,
                EventKind::Revoke { .. } => self.revoked += 1,
                _ => {}
            }
        }
    }
}

/// Returns the requests that were refused as deadlocks after they had begun to wait.
fn victims(applied: &Applied) -> impl Iterator<Item = RequestKey> {
    let refused = applied.settled.iter().filter(|(_, o)| matches!(o, Outcome::Deadlock(_)));
    refused.map(|(key, _)| *key)
}

/// Clears the details that the reference model does not reproduce, such as error messages and the
/// steps of a reported cycle.
fn clear_unmodeled_details(applied: &mut Applied) {
    // Only watchers and metrics read the notes, and the reference models only the locking rules.
    applied.notes.clear();
    applied.held_ms.clear();
    applied.waited_ms.clear();
    let settled = applied.settled.iter_mut().map(|(_, outcome)| outcome);
    for outcome in applied.outcomes.iter_mut().chain(settled) {
        match outcome {
            Outcome::Invalid(text) => text.clear(),
            Outcome::Deadlock(cycle) => cycle.clear(),
            _ => {}
        }
    }
    for event in &mut applied.events {
        if let EventKind::Deadlock(cycle) = &mut event.kind {
            cycle.clear();
        }
    }
}

fn check_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    got: &T,
    want: &T,
) -> Result<(), Violation> {
    if got == want {
        return Ok(());
    }
    let what = format!("{what} differ: machine {got:#?}\nreference {want:#?}");
    Err(Violation { checker: "reference", what })
}
