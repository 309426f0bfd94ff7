//! `dsctl queue work`.

mod ack_gate;
pub(super) mod args;
mod job;
mod outage;
mod tail;

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use dsync::api::POP_WAIT_MAX_MS;
use dsync::queue::failed_jobs::FailedJobs;
use dsync::queue::intake::Intake;
use dsync::queue::{Consumer, ConsumerOptions, Delivered, JobGuard, QueueError};
use dsync_core::Code;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::child::{IdleGuardians, check_stoppable};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::signals::{Signals, exit_code_for_signal};
use crate::{connect, hints};

use self::ack_gate::AckGate;
use self::args::Work;
use crate::ctx::Ctx;
use crate::verbs::Execute;
use dsync_ops::policy::Unknown;
use dsync_ops::queue::service::find;
use job::{Ended, run_job};

/// Pause before the next pop from a queue whose limits hold back its jobs.
const LIMITED_QUEUE_DELAY: Duration = Duration::from_millis(200);
/// Timeout for requeuing the jobs that arrived after the worker stopped taking jobs.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed pop.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The stages of the worker's shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The worker is taking new jobs.
    Take,
    /// No more jobs are taken; running commands can finish.
    Finish,
    /// Running commands are stopped, and their jobs are returned to the queue.
    GiveBack,
}

/// The number of jobs with each outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Tally {
    taken: u64,
    done: u64,
    without_result: u64,
    cancelled: u64,
    too_slow: u64,
    too_slow_and_dead: u64,
    failed: u64,
    dead: u64,
    lost: u64,
    given_back: u64,
    unsettled: u64,
}

type Taken = std::result::Result<Vec<JobGuard>, QueueError>;
/// A pop, which also returns whether it got as many jobs as it asked for.
type Taking<'a> = Pin<Box<dyn Future<Output = (Taken, bool)> + 'a>>;

/// The state of the worker.
struct Worker<'a> {
    args: &'a Work,
    ctx: &'a Ctx,
    guardians: &'a IdleGuardians,
    gate: &'a AckGate,
    consumer: Consumer,
    intake: Intake,
    stage: watch::Sender<Stage>,
    tally: Tally,
    /// Stays empty without `--drain`.
    failed: FailedJobs,
    /// The signal that stopped the running commands.
    signal: Option<Signal>,
    /// When `--stop-timeout` expires, and the running commands are stopped.
    stops_at: Option<Instant>,
    /// The failure that ends the worker, if any.
    failure: Option<Failure>,
    /// Whether the last pop found no job, and no command has ended since.
    dry: bool,
    /// Whether the last pop got as many jobs as it asked for, so that more are probably ready.
    has_backlog: bool,
    /// Whether a command has ended since the last pop began. If so, an empty reply to that pop may
    /// be outdated.
    has_ended: bool,
    /// Notified when a command ends, because a limit of the queue may then let another job through.
    ends: watch::Sender<()>,
}

impl Execute for Work {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Runs a command for each job, until it is stopped or no job is left.
async fn run(args: Work, ctx: &Ctx) -> Result<Exit> {
    check_stoppable(&args.command)?;
    if ctx.settings.request_id.is_some() {
        ctx.out.note("`queue work` does not use the request id: every run takes new jobs");
    }
    let owner = ctx.settings.owner(args.owner.as_ref())?;
    let options = ConsumerOptions::new(owner.as_str()).lease(args.lease.unwrap_or_default());
    // A worker that runs for a long time waits while the cluster restarts.
    let client = connect::retrying_client(ctx.net(), &ctx.settings.endpoints);
    let consumer = Consumer::weighted(&client, &args.queues_with_weights()?, options)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let first = consumer.queue().clone();
    // Look up the queue first, so that a wrong endpoint is reported immediately.
    find(ctx, &first).await?;
    for queue in &args.queues {
        hints::warn_if_queue_mistyped(ctx, queue, Unknown::Remark).await;
    }
    let (guardians, gate) = (IdleGuardians::default(), AckGate::default());
    let mut worker = Worker {
        args: &args,
        ctx,
        guardians: &guardians,
        gate: &gate,
        consumer,
        intake: Intake::new(args.concurrency, args.prefetch),
        stage: watch::Sender::new(Stage::Take),
        tally: Tally::default(),
        failed: FailedJobs::default(),
        signal: None,
        stops_at: None,
        failure: None,
        dry: false,
        has_backlog: false,
        has_ended: false,
        ends: watch::Sender::new(()),
    };
    let mut signals = Signals::listen_for_termination_without_suspend()?;
    tokio::select! {
        () = worker.work(&mut signals) => {}
        never = outage::report_outages(client, &first, &ctx.out) => match never {},
        never = guardians.expire() => match never {},
    }
    let given_back =
        futures::future::join(worker.consumer.given_back(), worker.intake.given_back());
    drop(tokio::time::timeout(RELEASE_TIMEOUT, given_back).await);
    if let left @ 1.. = worker.intake.not_returned() {
        ctx.out.note(&format!(
            "prefetched jobs whose return to the queue was not confirmed: {left}; they lose an \
             attempt when their leases expire"
        ));
    }
    ctx.out.note(&worker.tally.summary());
    match (worker.failure, worker.signal) {
        // Report the failure on stderr, because stdout is reserved for the commands' output.
        (Some(failure), _) => Err(failure.on_stderr()),
        (None, Some(signal)) => Ok(exit_code_for_signal(signal)),
        // A stop by a signal counts as a success if the running commands were given their time to
        // finish.
        (None, None) => Ok(match worker.failed.check() {
            Ok(()) => Exit::Done,
            // These are the codes of `job wait` for a dead letter, and for a job that has not ended.
            Err(QueueError::JobsFailed { dead: 1.., .. }) => Exit::JobDead,
            Err(_) => Exit::Timeout,
        }),
    }
}

impl<'a> Worker<'a> {
    async fn work(&mut self, signals: &mut Signals) {
        let mut working = FuturesUnordered::new();
        let mut taking: Option<Taking<'a>> = None;
        loop {
            let is_taking = *self.stage.borrow() == Stage::Take;
            if !is_taking {
                self.intake.give_back();
            }
            while let Some((job, place)) = self.intake.start() {
                self.tally.taken += 1;
                let delivered = job.delivered();
                let stage = self.stage.subscribe();
                let running =
                    run_job(self.ctx, self.args, self.guardians, self.gate, job, place, stage);
                working.push(running.map(|ended| (delivered, ended)));
            }
            if taking.is_none() {
                (taking, self.has_ended) = (self.next_pop(working.len()), false);
            }
            if taking.is_none() && working.is_empty() && (self.intake.is_empty() || !is_taking) {
                if self.should_exit().await {
                    return;
                }
                continue;
            }
            let taken = async {
                match &mut taking {
                    Some(taking) => taking.await,
                    None => std::future::pending().await,
                }
            };
            let (taken, is_full) = tokio::select! {
                signal = signals.next_ending() => {
                    self.handle_signal(signal);
                    taking = None;
                    continue;
                }
                () = sleep_until_or_forever(self.stops_at) => {
                    self.stop_running_commands();
                    continue;
                }
                Some((job, ended)) = working.next() => {
                    self.record_outcome(&job, ended);
                    if *self.stage.borrow() != Stage::Take {
                        taking = None;
                    }
                    continue;
                }
                has_returned = self.intake.changed() => {
                    self.dry &= !has_returned;
                    continue;
                }
                taken = taken => taken,
            };
            (taking, self.has_backlog) = (None, is_full);
            self.handle_pop_result(taken);
        }
    }

    /// Returns whether the worker should exit. With `--drain`, an empty pop is not enough, because
    /// a queue's limits may be holding back jobs.
    async fn should_exit(&mut self) -> bool {
        let full = self.args.max_jobs.is_some_and(|most| self.tally.taken >= most);
        if !self.args.drain || !self.dry || full || *self.stage.borrow() != Stage::Take {
            return true;
        }
        let mut paused = Vec::new();
        for queue in &self.args.queues {
            self.ctx.renew_time();
            match find(self.ctx, queue).await.map(|seen| seen.map(|seen| seen.found)) {
                Ok(Some(stats)) if stats.ready > 0 => {
                    if let Some(why) = stats.paused {
                        let name =
                            if self.args.queues.len() > 1 { queue.as_str() } else { "the queue" };
                        paused.push(format!(
                            "{} jobs are left: {name} is paused: {why}",
                            stats.ready
                        ));
                        continue;
                    }
                }
                Ok(_) => continue,
                // Only log the error. The next pop fails too if the problem persists.
                Err(failure) => self.ctx.out.print_verbose(&failure.fault.message),
            }
            tokio::time::sleep(LIMITED_QUEUE_DELAY).await;
            self.dry = false;
            return false;
        }
        for note in paused {
            self.ctx.out.note(&note);
        }
        true
    }

    /// Returns a future for the next pop, or `None` if the worker cannot take more jobs now.
    fn next_pop(&self, working: usize) -> Option<Taking<'a>> {
        let taken = self.tally.taken + u64::from(self.intake.waiting());
        let rest = self.args.max_jobs.map_or(u64::MAX, |most| most - taken);
        let max = self.intake.room().min(u32::try_from(rest).unwrap_or(u32::MAX));
        // While commands run, a rate limit may let more jobs through, and a job may be returned to the queue.
        let pauses = self.args.drain && self.dry;
        if max == 0 || pauses && working == 0 || *self.stage.borrow() != Stage::Take {
            return None;
        }
        let consumer = self.consumer.clone();
        let mut ends = self.ends.subscribe();
        // With a backlog, a pop need not wait for jobs, and so may hold back acknowledgements.
        let gate = (self.has_backlog && self.args.concurrency > 1).then_some(self.gate);
        let wait = if self.args.drain || gate.is_some() { 0 } else { POP_WAIT_MAX_MS };
        Some(Box::pin(async move {
            if pauses {
                drop(tokio::time::timeout(LIMITED_QUEUE_DELAY, ends.changed()).await);
            }
            let pop = consumer.next_batch(max, Duration::from_millis(wait));
            let taken = match gate {
                Some(gate) => gate.close_during(pop).await,
                None => pop.await,
            };
            if taken.as_ref().is_err_and(QueueError::is_retryable) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            let is_full = taken.as_ref().is_ok_and(|jobs| u32::try_from(jobs.len()) == Ok(max));
            (taken, is_full)
        }))
    }

    /// Handles the result of a pop.
    fn handle_pop_result(&mut self, taken: Taken) {
        match taken {
            Ok(jobs) => {
                self.dry = jobs.is_empty() && !self.has_ended;
                self.intake.add(jobs);
            }
            Err(error) if error.is_retryable() => {
                self.ctx.out.note_in_background(format!("cannot take jobs: {error}; retrying"));
            }
            Err(error) => self.stop_with_failure(queue_error_to_failure(error)),
        }
    }

    fn handle_signal(&mut self, signal: Signal) {
        // SIGALRM means that a time limit expired. It is sent only once, so stop the commands
        // without waiting for a second signal.
        if *self.stage.borrow() != Stage::Take || signal == Signal::ALARM {
            self.signal = Some(signal);
            return self.stop_running_commands();
        }
        let note = "taking no more jobs; waiting for running commands (signal again to end them)";
        // Do not block on stderr: lease renewals would stop while the commands keep running.
        self.ctx.out.note_in_background(note.to_owned());
        self.stage.send_replace(Stage::Finish);
        self.stops_at = self.args.stop_timeout.and_then(|time| Instant::now().checked_add(time));
    }

    fn stop_running_commands(&mut self) {
        let note = "stopping the running commands and returning their jobs to the queue";
        self.ctx.out.note_in_background(note.to_owned());
        self.stage.send_replace(Stage::GiveBack);
        self.stops_at = None;
    }

    fn record_outcome(&mut self, job: &Delivered, ended: Ended) {
        if self.args.drain {
            self.failed.record(job, ended.fate());
        }
        (self.dry, self.has_ended) = (false, true);
        self.ends.send_replace(());
        let tally = &mut self.tally;
        match ended {
            Ended::Done => tally.done += 1,
            Ended::DoneWithoutResult => tally.without_result += 1,
            Ended::Cancelled => tally.cancelled += 1,
            Ended::TooSlow { is_dead: false } => tally.too_slow += 1,
            Ended::TooSlow { is_dead: true } => tally.too_slow_and_dead += 1,
            Ended::Failed => tally.failed += 1,
            Ended::Dead => tally.dead += 1,
            Ended::Lost => tally.lost += 1,
            Ended::GivenBack => tally.given_back += 1,
            Ended::Unsettled => tally.unsettled += 1,
            Ended::WorkerFailed(failure) => {
                tally.given_back += 1;
                self.stop_with_failure(failure);
            }
        }
    }

    /// Stops taking jobs because of a failure. Only the first failure is reported.
    fn stop_with_failure(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        self.stage.send_if_modified(|stage| {
            let taking = *stage == Stage::Take;
            *stage = (*stage).max(Stage::Finish);
            taking
        });
    }
}

impl Tally {
    fn summary(&self) -> String {
        let parts = [
            (self.done, "done"),
            (self.without_result, "done without a result (too large)"),
            (self.cancelled, "cancelled"),
            (self.too_slow, "over the time limit and requeued"),
            (self.too_slow_and_dead, "over the time limit, moved to dead letters"),
            (self.failed, "failed and requeued"),
            (self.dead, "moved to dead letters"),
            (self.lost, "lost (lease ended)"),
            (self.given_back, "returned to the queue"),
            (self.unsettled, "not confirmed, will be delivered again"),
        ];
        let parts: Vec<_> = parts
            .iter()
            .filter(|(number, _)| *number > 0)
            .map(|(number, what)| format!("{number} {what}"))
            .collect();
        // The worker may have run a requeued job again, and counted it twice.
        let unit = if self.failed + self.too_slow > 0 { "attempt" } else { "job" };
        match (self.taken, parts.as_slice()) {
            (0, _) => "no job was taken".to_owned(),
            (1, _) => format!("1 {unit}: {}", parts.join(", ")),
            (taken, _) => format!("{taken} {unit}s: {}", parts.join(", ")),
        }
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn sleep_until_or_forever(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Turns an error of the client library into a failure with an exit code.
fn queue_error_to_failure(error: QueueError) -> Failure {
    match error {
        QueueError::Fault(fault) => fault.into(),
        QueueError::Full { .. } => Failure::new(Code::LimitReached, error.to_string()),
        _ => Failure::new(Code::Conflict, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_lists_the_number_of_jobs_per_outcome() {
        assert_eq!(Tally::default().summary(), "no job was taken");
        let one = Tally { taken: 1, done: 1, ..Tally::default() };
        assert_eq!(one.summary(), "1 job: 1 done");
        let many = Tally { taken: 9, done: 6, failed: 2, lost: 1, ..Tally::default() };
        assert_eq!(
            many.summary(),
            "9 attempts: 6 done, 2 failed and requeued, 1 lost (lease ended)"
        );
    }
}
