//! Dispatches each command to the method of the queue that executes it.

use super::extra::{QueueExtra, Readmission};
use super::machine::Step;
use super::pop::PopOptions;
use super::state::{Bucket, Queue};
use super::{Ack, Command, Limits, Outcome, Popped, Postpone, Settings, SettingsChange, Settled};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Returns the outcome of a command on a missing queue, or `None` if the command creates the queue.
pub(super) fn outcome_for_missing_queue(command: &Command) -> Option<Outcome> {
    match command {
        Command::Push(_)
        | Command::Pause { .. }
        | Command::Suspend(_)
        | Command::Limit { .. }
        | Command::Configure { .. }
        | Command::Adjust(_)
        | Command::SwapSchedule(_) => None,
        Command::Pop { .. } => Some(Outcome::Popped(Popped::default())),
        Command::Ack(_)
        | Command::Nack { .. }
        | Command::Reject { .. }
        | Command::Release { .. }
        | Command::Postpone(_)
        | Command::Extend { .. }
        | Command::Progress { .. } => Some(Outcome::Settled(vec![Settled::Stale; command.items()])),
        Command::Resume | Command::SetClock { .. } => Some(Outcome::Set),
        Command::Purge
        | Command::Delete
        | Command::Redrive { .. }
        | Command::PurgeDead { .. }
        | Command::GiveBack { .. }
        | Command::Abandon(_)
        | Command::Trim(_)
        | Command::ClearFence { .. } => Some(Outcome::Moved(0)),
        Command::ChangeJob { .. } => Some(Outcome::JobChanged { before: None, is_changed: false }),
        Command::Once { command, .. } => outcome_for_missing_queue(command),
    }
}

impl Queue {
    pub(super) fn execute_command(&mut self, step: &mut Step<'_>, command: &Command) -> Outcome {
        match command {
            Command::Push(push) => self.push(step, push),
            Command::Pop { request, max, lease_ms, ack, consumer } => {
                let lease_ms = Settings::lease_ms(self.extra.settings.as_ref(), *lease_ms);
                let options =
                    PopOptions { request: *request, max: *max, lease_ms, ack: *ack, consumer };
                Outcome::Popped(self.pop(step, &options))
            }
            Command::Ack(Ack { receipts, is_late: true, .. }) => {
                self.settle(step, receipts, Self::cancel_delivered)
            }
            Command::Ack(Ack { receipts, result, .. }) => {
                self.settle(step, receipts, |queue, step, r| queue.ack(step, r, result.as_ref()))
            }
            Command::Nack { receipts, delay_ms, error } => {
                self.settle(step, receipts, |queue, step, r| queue.nack(step, r, *delay_ms, error))
            }
            Command::Reject { receipts, error } => {
                self.settle(step, receipts, |queue, step, r| queue.reject(step, r, error))
            }
            Command::Release { receipts } => {
                self.settle(step, receipts, |queue, step, r| queue.release(step, r, 0, ""))
            }
            Command::Postpone(Postpone { receipts, delay_ms, note }) => {
                self.settle(step, receipts, |queue, step, r| {
                    queue.release(step, r, *delay_ms, note)
                })
            }
            Command::Extend { receipts, lease_ms } => {
                self.settle(step, receipts, |queue, step, r| queue.extend(step, r, *lease_ms))
            }
            Command::Progress { receipt, text } => {
                Outcome::Settled(vec![self.record_progress(step, receipt, text)])
            }
            Command::ChangeJob { id, change } => self.change_job(step, id, change),
            Command::Pause { reason } => self.pause(step, reason, None),
            Command::Suspend(pause) => self.pause(step, &pause.reason, Some(&pause.by)),
            Command::Resume => {
                step.woken |= self.paused.take().is_some();
                (self.paused_ms, self.paused_by) = (None, None);
                Outcome::Set
            }
            Command::Limit { limits } => self.set_limits(step, limits),
            Command::Configure { settings } => self.configure(step, settings),
            Command::ClearFence { name } => {
                Outcome::Moved(self.extra.fences.remove(name).is_some().into())
            }
            Command::Adjust(change) => self.apply_settings_change(step, change),
            Command::SwapSchedule(swap) => self.swap_schedule(step, swap),
            // `QueueMachine` has already set the clock.
            Command::SetClock { .. } => Outcome::Set,
            Command::Trim(trim) => Outcome::Moved(self.trim(step, *trim)),
            Command::Purge => Outcome::Moved(self.purge(step)),
            Command::Delete => {
                let gone = std::mem::take(self);
                let jobs = gone.jobs.len();
                step.dropped.push(gone);
                Outcome::Moved(u64::try_from(jobs).unwrap_or(u64::MAX))
            }
            Command::Redrive { ids, max } => Outcome::Moved(self.redrive(step, ids, *max)),
            Command::PurgeDead { ids, max } => Outcome::Moved(self.purge_dead(ids, *max)),
            Command::GiveBack { request } => Outcome::Moved(self.give_back(step, *request)),
            Command::Abandon(abandon) => {
                Outcome::Moved(self.requeue_popped_jobs(step, abandon.request))
            }
            Command::Once { command, .. } => self.execute_command(step, command),
        }
    }

    fn pause(&mut self, step: &Step<'_>, reason: &str, by: Option<&Name>) -> Outcome {
        if self.paused.replace(reason.to_owned()).is_none() && step.format.has(Replay::PauseDetails)
        {
            self.paused_ms = Some(step.now_ms);
        }
        self.paused_by = by.cloned();
        Outcome::Set
    }

    fn apply_settings_change(&mut self, step: &mut Step<'_>, change: &SettingsChange) -> Outcome {
        if change.only_if_new && self.extra.settings.is_some() {
            return Outcome::Set;
        }
        self.warn_after_ms = change.warn_after_ms.unwrap_or(self.warn_after_ms);
        self.deletes_dead_letters =
            change.deletes_dead_letters.unwrap_or(self.deletes_dead_letters);
        let settings = change.settings_or(self.extra.settings, Settings::default_in(step.format));
        self.set_limits(step, &change.limits(&self.limits));
        settings.map_or(Outcome::Set, |settings| self.configure(step, &settings))
    }

    fn set_limits(&mut self, step: &mut Step<'_>, limits: &Limits) -> Outcome {
        // Clear the exact rate, which would otherwise override the change from a client that knows
        // only whole rates per second.
        if let Some(settings) = &mut self.extra.settings
            && limits.rate_per_s != self.limits.rate_per_s
        {
            settings.rate = None;
        }
        step.woken = true;
        self.limits = limits.clone();
        Outcome::Set
    }

    fn configure(&mut self, step: &mut Step<'_>, settings: &Settings) -> Outcome {
        let before = self
            .extra
            .settings
            .replace(*settings)
            .unwrap_or_else(|| Settings::default_in(step.format));
        if before.max_per_group != settings.max_per_group {
            self.extra.readmission = Some(Readmission::default());
            self.readmit(step);
        }
        if let Some(rate) = settings.rate.filter(|rate| before.rate != Some(*rate)) {
            // Start with a full bucket. Otherwise, at a rate of one job per day, the first job
            // would wait for a day.
            self.bucket = Bucket::full(step.now_ms, rate, &self.limits);
        }
        step.woken = true;
        Outcome::Set
    }

    /// Returns whether the queue holds nothing but its counters, so that it may be removed to make
    /// room for another queue.
    pub(super) fn is_spare(&self, now: u64) -> bool {
        self.jobs.is_empty()
            && self.order.done.last().is_none_or(|((until, _), ())| *until <= now)
            && !self.recent.has_acked_ids(now)
            && self.paused.is_none()
            && self.limits == Limits::default()
            && self.extra == QueueExtra::default()
    }

    /// Returns whether the queue is empty and has no data that later commands need.
    pub(super) fn is_unused(&self) -> bool {
        self.totals == super::Totals::default()
            && self.done.is_empty()
            && self.pops.is_empty()
            && self.is_spare(0)
    }
}
