//! Pushes jobs from lines as they are read.

use std::io::Read;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::Effect;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{BATCH_BYTES_MAX, BATCH_MAX, Command, IfExists, NewJob, Outcome, Pushed};
use dsync_ops::Call;
use dsync_ops::queue::service::execute_with_options;
use dsync_ops::queue::{JobFields, SentJob, blank_job, durability_error, read_job};
use indicatif::ProgressBar;
use serde_json::json;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::bad_data_error;
use crate::output::ids::hex_id;
use crate::output::{View, progress};
use crate::signals::{INTERRUPTED, Signals, interrupted_error};

use super::imported_letters::ImportedLetters;
use super::line_reader::BackgroundLines;
use crate::ctx::{Ctx, random_id};

/// How long a job waits to be batched with later jobs before it is pushed.
const LINGER: Duration = Duration::from_millis(20);

/// Handles the input lines that are not jobs.
pub(super) trait OtherLines {
    /// Whether the input must have a line, as every export has.
    const NEEDS_A_LINE: bool = false;

    /// Returns whether `line` should be passed to `take` instead of being parsed as a job.
    fn claims(&self, line: &str) -> bool;

    /// Handles a claimed line. Called after all jobs before it were pushed. `follows_new_job` is
    /// whether the last of them was added, and not a duplicate.
    async fn take(&mut self, line: &str, follows_new_job: bool) -> Result<()>;
}

/// Pushes the jobs of all lines in order, and prints their number. A line that cannot be read ends
/// the command, after all lines before it were pushed.
pub(super) async fn push_lines<O: OtherLines>(
    ctx: &Ctx,
    queue: &Name,
    fields: &JobFields,
    from: Box<dyn Read + Send>,
    others: &mut O,
) -> Result<Exit> {
    let template = fields.template(ctx)?;
    let mut lines = BackgroundLines::start(from);
    let mut stream =
        Stream { durability: fields.durability.map(Into::into), ..Stream::new(ctx, queue) };
    let mut signals = Signals::listen_for_termination()?;
    let result = tokio::select! {
        result = stream.push_all(&mut lines, &template, others) => result,
        signal = signals.next_ending() => Err(interrupted_error(signal)),
    };
    stream.bar.finish_and_clear();
    let count = stream.count;
    if let Err(mut failure) = result {
        if failure.name == Some(INTERRUPTED) {
            failure = stream.with_progress_at_interrupt(failure);
        }
        return Err(failure.with_pushed_jobs(count.all(), ctx.request_id));
    }
    if stream.is_empty && O::NEEDS_A_LINE {
        return Err(bad_data_error("the input is empty, so nothing was imported".to_owned())
            .hint("even the export of an empty queue has lines: check whether the export failed"));
    }
    if stream.is_empty {
        ctx.out.note(
            "warning: the input is empty, so nothing was pushed: check whether the \
                      command that produced the input failed",
        );
    }
    ctx.out.show(&bulk_push_view(queue, &count))?;
    let shortfall =
        |reached| durability_error(stream.durability, reached, "the jobs are", ctx.request_id);
    // Report the error on stderr, because the result was already printed to stdout.
    count
        .durability
        .and_then(shortfall)
        .map_or(Ok(Exit::Done), |error| Err(Failure::from(error).on_stderr()))
}

/// Pushes the jobs of a backup, and prints nothing.
pub(super) async fn restore_lines(
    ctx: &Ctx,
    queue: &Name,
    from: Box<dyn Read + Send>,
    others: &mut impl OtherLines,
) -> Result<()> {
    // The queue was just deleted, so the stored replies of an earlier attempt must not be reused.
    let mut stream =
        Stream { request_id: random_id(), is_restore: true, ..Stream::new(ctx, queue) };
    let pushed = stream.push_all(&mut BackgroundLines::start(from), &blank_job(), others).await;
    stream.bar.finish_and_clear();
    pushed
}

/// How many jobs were pushed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    /// The number of new jobs, including those that replace or follow another job.
    pub(super) created: u64,
    pub(super) duplicates: u64,
    /// The weakest durability of all batches.
    pub(super) durability: Option<Durability>,
}

impl Count {
    /// Returns the number of created and duplicate jobs, none of which must be pushed again.
    const fn all(&self) -> u64 {
        self.created + self.duplicates
    }
}

/// Builds the output of a bulk push.
pub(super) fn bulk_push_view(queue: &Name, count: &Count) -> View {
    let fields = json!({
        "queue": queue,
        "pushed": count.all(),
        "created": count.created,
        "duplicates": count.duplicates,
        "durability": count.durability.map(Durability::as_str),
    });
    View::document("QueuePushSummary", fields)
        .with_column_table(
            "QUEUE:queue,CREATED:created,DUPLICATES:duplicates,DURABILITY:durability",
        )
        .with_name_field("queue")
}

/// Describes how many jobs were pushed before a failure, for its error message.
fn describe_pushed_jobs(queue: &Name, jobs: u64, effect: Effect) -> String {
    match jobs {
        0 if effect == Effect::Unknown => format!("no push to {queue} was confirmed"),
        0 => format!("nothing was pushed to {queue}"),
        1 => format!("the preceding job was pushed to {queue}"),
        some => format!("the preceding {some} jobs were pushed to {queue}"),
    }
}

/// Reads lines and pushes their jobs in batches.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
struct Stream<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    /// The id from which the request ids of the batches are derived.
    request_id: u128,
    /// Whether the jobs are from a backup.
    is_restore: bool,
    /// Whether the last job that was pushed, other than a successor, was added.
    is_last_job_new: bool,
    durability: Option<Durability>,
    /// The jobs of the next batch, each with the number of its line.
    batch: Vec<(u64, NewJob)>,
    /// The total size of the jobs in `batch`.
    bytes: usize,
    /// Whether all input lines so far were blank.
    is_empty: bool,
    /// The notes that were printed; each is printed only for its first line.
    noted: Vec<&'static str>,
    /// Whether a batch has been sent and is awaiting its reply.
    is_batch_in_flight: bool,
    letters: ImportedLetters,
    count: Count,
    bar: ProgressBar,
}

impl<'a> Stream<'a> {
    fn new(ctx: &'a Ctx, queue: &'a Name) -> Self {
        Self {
            ctx,
            queue,
            request_id: ctx.request_id,
            is_restore: false,
            is_last_job_new: false,
            durability: None,
            batch: Vec::new(),
            bytes: 0,
            is_empty: true,
            noted: Vec::new(),
            is_batch_in_flight: false,
            letters: ImportedLetters::default(),
            count: Count::default(),
            bar: progress::spinner(&ctx.out, format!("pushing to {queue}")),
        }
    }

    async fn push_all(
        &mut self,
        lines: &mut BackgroundLines,
        template: &NewJob,
        others: &mut impl OtherLines,
    ) -> Result<()> {
        let mut number = 0_u64;
        loop {
            let line = if self.batch.is_empty() {
                lines.next().await
            } else if let Ok(line) = tokio::time::timeout(LINGER, lines.next()).await {
                line
            } else {
                self.flush().await?;
                continue;
            };
            number += 1;
            self.is_empty &=
                line.as_ref().is_none_or(|line| line.as_ref().is_ok_and(String::is_empty));
            let failure = match line {
                None => return self.flush().await,
                Some(Ok(line)) if line.is_empty() => continue,
                Some(Ok(line)) if others.claims(&line) => {
                    self.flush().await?;
                    self.ctx.renew_time();
                    others
                        .take(&line, self.is_last_job_new)
                        .await
                        .map_err(|why| self.with_line_numbers(&[number], why))?;
                    continue;
                }
                Some(Ok(line)) => {
                    match read_job(&line, template, self.derive_job_id_bits(&line, number)) {
                        Ok(job) => {
                            self.add(job, number).await?;
                            continue;
                        }
                        Err(error) => {
                            let fault = error.into_fault();
                            fault
                                .hint
                                .into_iter()
                                .fold(bad_data_error(fault.message), Failure::hint)
                        }
                    }
                }
                Some(Err(error)) => bad_data_error(error.to_string()),
            };
            self.flush().await?;
            return Err(self.with_line_numbers(&[number], failure));
        }
    }

    /// Derives the id of a job that has none from the request id, the line number and the content.
    /// A retry with the same request id then pushes no job twice, but a changed line is a new job.
    fn derive_job_id_bits(&self, line: &str, number: u64) -> u128 {
        // Retry jitter is derived from the low bits of the id, so these must differ for identical
        // lines.
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(line.as_bytes(), number);
        self.ctx.request_id.wrapping_add(u128::from(number) << 64 | u128::from(hash))
    }

    async fn add(&mut self, job: NewJob, number: u64) -> Result<()> {
        let size = job.size();
        if self.batch.len() == BATCH_MAX || self.bytes + size > BATCH_BYTES_MAX {
            self.flush().await?;
        }
        self.bytes += size;
        self.batch.push((number, job));
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let (numbers, jobs): (Vec<_>, Vec<_>) = self.batch.drain(..).unzip();
        self.bytes = 0;
        let Some(first) = numbers.first() else { return Ok(()) };
        let sent: Vec<_> = jobs.iter().map(SentJob::from_job).collect();
        self.ctx.renew_time();
        self.is_batch_in_flight = true;
        // Give each batch its own request id. Identical batches are still separate requests,
        // because their job ids may have become free again.
        let call = Call::with_id(self.request_id.wrapping_add(u128::from(*first)).max(1));
        let last = jobs.iter().rposition(|job| job.if_exists != IfExists::Again);
        // A restore starts with an empty queue, so no other job has the id of a dead letter.
        let letters = if self.is_restore { Vec::new() } else { ImportedLetters::candidates(&jobs) };
        let push =
            if self.is_restore { Command::restoring_push(jobs) } else { Command::push(jobs) };
        let pushed = execute_with_options(self.ctx, self.queue, push, call, self.durability).await;
        self.is_batch_in_flight = false;
        let done = pushed.map_err(|mut error| {
            // Show the request id of the whole command, because that is the one to retry with.
            let batch = hex_id(call.id);
            let run = hex_id(self.ctx.request_id);
            error.fault.message = error.fault.message.replace(&batch, &run);
            self.with_line_numbers(&numbers, error.into())
        })?;
        let Outcome::Pushed(states) = &done.outcome else {
            return Err(self.with_line_numbers(&numbers, done.unexpected_outcome_error().into()));
        };
        if let Some(state) = last.and_then(|last| states.get(last)) {
            self.is_last_job_new = state.is_accepted();
        }
        self.count.durability = Some(weaker_durability(self.count.durability, done.durability));
        let mut states = states.clone();
        let renamed = self.push_missing_letters(letters, &mut states).await;
        renamed.map_err(|error| self.with_line_numbers(&numbers, error.into()))?;
        self.count_outcomes(&numbers, &sent, &states)
    }

    /// Pushes the dead letters whose ids other jobs have under new ids, and updates their `states`.
    async fn push_missing_letters(
        &mut self,
        letters: Vec<(usize, NewJob)>,
        states: &mut [Pushed],
    ) -> dsync_ops::Result<()> {
        for (at, job) in self.letters.rename_missing(self.ctx, self.queue, letters, states).await? {
            self.ctx.renew_time();
            // Push each one alone, because the longer ids could make the batch too large.
            let (push, call) = (Command::push(vec![job]), Call::with_id(random_id()));
            let done =
                execute_with_options(self.ctx, self.queue, push, call, self.durability).await?;
            let Outcome::Pushed(pushed) = &done.outcome else {
                return Err(done.unexpected_outcome_error());
            };
            if let (Some(state), Some(pushed)) = (states.get_mut(at), pushed.first()) {
                state.clone_from(pushed);
            }
            self.count.durability = Some(weaker_durability(self.count.durability, done.durability));
        }
        Ok(())
    }

    /// Counts the outcomes of a batch. A refused job ends the command.
    fn count_outcomes(
        &mut self,
        numbers: &[u64],
        sent: &[SentJob],
        states: &[Pushed],
    ) -> Result<()> {
        let mut refused = None;
        for ((number, job), state) in numbers.iter().zip(sent).zip(states) {
            match job.refusal_error(self.queue, state) {
                Some(error) => refused.get_or_insert((*number, error, 0_u64)).2 += 1,
                None if state.is_accepted() => self.count.created += 1,
                None => self.count.duplicates += 1,
            }
            if let Some(note) =
                job.will_not_run_warning(state).filter(|note| !self.noted.contains(note))
            {
                self.noted.push(note);
                self.bar.suspend(|| self.ctx.out.note(&format!("line {number}: {note}")));
            }
        }
        self.bar.set_message(format!("{} pushed to {}", self.count.all(), self.queue));
        let Some((number, error, lines)) = refused else { return Ok(()) };
        let mut failure = Failure::from(error);
        let message = &failure.fault.message;
        let pushed = match self.count.all() {
            1 => "1 job was pushed".to_owned(),
            some => format!("{some} jobs were pushed"),
        };
        failure.fault.message = match lines {
            1 => format!("{message}: line {number} was refused; {pushed}"),
            some => format!("{message}: {some} lines from line {number} on were refused; {pushed}"),
        };
        Err(failure)
    }

    /// Adds the line numbers of the batch to its failure.
    fn with_line_numbers(&self, numbers: &[u64], mut failure: Failure) -> Failure {
        let message = &failure.fault.message;
        failure.fault.message = match numbers {
            [] => message.clone(),
            [one] => format!("line {one}: {message}"),
            [first, .., last] => format!("lines {first} to {last}: {message}"),
        };
        self.with_pushed_count(failure)
    }

    /// Adds the progress of the push to the failure after a signal. The outcome is unknown if a
    /// batch was in flight.
    fn with_progress_at_interrupt(&self, mut failure: Failure) -> Failure {
        if self.is_batch_in_flight {
            failure.fault.effect = Effect::Unknown;
        }
        self.with_pushed_count(failure)
    }

    /// Adds the number of jobs pushed so far to a failure.
    fn with_pushed_count(&self, mut failure: Failure) -> Failure {
        let so_far = describe_pushed_jobs(self.queue, self.count.all(), failure.fault.effect);
        failure.fault.message = format!("{}; {so_far}", failure.fault.message);
        failure
    }
}

/// Returns the weaker of two durability levels.
fn weaker_durability(known: Option<Durability>, new: Durability) -> Durability {
    let is = |one: &Durability| Some(*one) == known || *one == new;
    Durability::ALL.into_iter().find(is).unwrap_or(new)
}
