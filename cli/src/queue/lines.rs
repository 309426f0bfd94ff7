//! Pushes jobs from lines as they are read.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Read};
use std::time::Duration;

use dsync::api::Durability;
use dsync::queue::Batcher;
use dsync_core::Effect;
use dsync_core::name::Name;
use dsync_core::queue::{Command, NewJob, Outcome, Pushed};
use dsync_ops::Call;
use dsync_ops::queue::service::execute_as;
use dsync_ops::queue::{JobFields, durability_not_reached, queue_full};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::mpsc;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::{bad_data, unreadable};
use crate::output::ids::hex_id;
use crate::output::{View, progress};
use crate::signals::{INTERRUPTED, Signals, interrupted};

use super::jsonl;
use crate::ctx::Ctx;

/// Maximum length of a line: the longest payload with every byte escaped, and the other fields.
const LINE_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of lines that are read ahead of the current batch.
const AHEAD: usize = 64;
/// How long a job waits for others, so that they are pushed in one batch.
const LINGER: Duration = Duration::from_millis(20);

/// Pushes the jobs of all lines in order, and prints their number. A line that cannot be read ends
/// the command, after all lines before it were pushed.
pub(super) async fn push_lines(
    ctx: &Ctx,
    queue: &Name,
    template: &NewJob,
    fields: &JobFields,
    from: Box<dyn Read + Send>,
) -> Result<Exit> {
    let mut lines = read_in_background(from);
    let mut stream = Stream {
        ctx,
        queue,
        durability: fields.durability.map(Into::into),
        fields,
        batcher: Batcher::new(),
        numbers: VecDeque::new(),
        under_way: false,
        count: Count::default(),
        bar: progress::spinner(&ctx.out, format!("pushing to {queue}")),
    };
    let mut signals = Signals::ending()?;
    let result = tokio::select! {
        result = stream.all(&mut lines, template) => result,
        signal = signals.next_ending() => Err(interrupted(signal)),
    };
    stream.bar.finish_and_clear();
    let count = stream.count;
    if let Err(mut failure) = result {
        if failure.name == Some(INTERRUPTED) {
            failure = stream.interrupted(failure);
        }
        return Err(failure.after_pushing(count.all(), ctx.request_id));
    }
    ctx.out.show(&pushed_many(queue, &count))?;
    let shortfall = |reached| {
        durability_not_reached(stream.durability, reached, "the jobs are", ctx.request_id)
    };
    // Stdout has the result.
    count
        .durability
        .and_then(shortfall)
        .map_or(Ok(Exit::Done), |error| Err(Failure::from(error).on_stderr()))
}

/// How many jobs were pushed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) created: u64,
    pub(super) duplicates: u64,
    /// The weakest durability of all batches.
    pub(super) durability: Option<Durability>,
}

impl Count {
    /// All that need not be pushed again.
    const fn all(&self) -> u64 {
        self.created + self.duplicates
    }
}

/// The result of pushing many jobs.
pub(super) fn pushed_many(queue: &Name, count: &Count) -> View {
    let fields = json!({
        "queue": queue,
        "pushed": count.all(),
        "created": count.created,
        "duplicates": count.duplicates,
        "durability": count.durability.map(Durability::as_str),
    });
    View::document("QueuePushSummary", fields)
        .columns("QUEUE:queue,CREATED:created,DUPLICATES:duplicates,DURABILITY:durability")
        .named("queue")
}

/// The queue's name for a message, with the number of jobs pushed so far.
fn so_far(queue: &Name, jobs: u64) -> String {
    match jobs {
        0 => format!("nothing was pushed to {queue}"),
        1 => format!("the job before it was pushed to {queue}"),
        some => format!("the {some} jobs before it were pushed to {queue}"),
    }
}

/// A line, or the error that ended the input.
type LineResult = std::io::Result<Vec<u8>>;

/// Reads lines on a thread of its own, because a pipe may block for any time.
fn read_in_background(from: Box<dyn Read + Send>) -> mpsc::Receiver<LineResult> {
    let (sender, lines) = mpsc::channel(AHEAD);
    // The thread ends with its input, or when nobody receives its lines any more.
    drop(tokio::task::spawn_blocking(move || {
        let mut from = BufReader::new(from);
        loop {
            let mut line = Vec::new();
            let most = u64::try_from(LINE_MAX + 1).unwrap_or(u64::MAX);
            let read = from.by_ref().take(most).read_until(b'\n', &mut line);
            let last = !matches!(read, Ok(some) if some > 0 && line.len() <= LINE_MAX);
            let told = match read {
                Ok(0) => return,
                Ok(_) => sender.blocking_send(Ok(line)),
                Err(error) => sender.blocking_send(Err(error)),
            };
            if last || told.is_err() {
                return;
            }
        }
    }));
    lines
}

/// Reads lines and pushes their jobs in batches.
struct Stream<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    durability: Option<Durability>,
    fields: &'a JobFields,
    batcher: Batcher,
    /// The line numbers of the jobs in the batcher.
    numbers: VecDeque<u64>,
    /// A batch was sent and is not answered yet.
    under_way: bool,
    count: Count,
    bar: ProgressBar,
}

impl Stream<'_> {
    async fn all(
        &mut self,
        lines: &mut mpsc::Receiver<LineResult>,
        template: &NewJob,
    ) -> Result<()> {
        let mut number = 0_u64;
        loop {
            let line = if self.batcher.is_empty() {
                lines.recv().await
            } else if let Ok(line) = tokio::time::timeout(LINGER, lines.recv()).await {
                line
            } else {
                self.flush().await?;
                continue;
            };
            number += 1;
            let Some(line) = line else { return self.flush().await };
            let line = match line {
                Ok(line) => line,
                Err(error) => {
                    self.flush().await?;
                    return Err(self.stopped(unreadable(&format!("line {number}"), &error)));
                }
            };
            if line.len() <= LINE_MAX && line.trim_ascii().is_empty() {
                continue;
            }
            match self.job(&line, template, number) {
                Ok(job) => self.add(job, number).await?,
                Err(why) => {
                    self.flush().await?;
                    return Err(self.stopped(bad_data(format!("line {number}: {why}"))));
                }
            }
        }
    }

    fn job(
        &self,
        line: &[u8],
        template: &NewJob,
        number: u64,
    ) -> std::result::Result<NewJob, String> {
        if line.len() > LINE_MAX {
            return Err(format!("it is longer than {LINE_MAX} bytes"));
        }
        // The ids are derived from the request id, the line number and the line's content: a
        // repetition with the same request id pushes no job twice, but a changed line is a new job.
        let hash = xxhash_rust::xxh3::xxh3_64(line.trim_ascii());
        let place = u128::from(number) << 64 | u128::from(hash);
        let bits = self.ctx.request_id.wrapping_add(place);
        let template = NewJob { delay_ms: self.fields.schedule.delay_ms(), ..template.clone() };
        jsonl::read(line, &template, bits)
    }

    async fn add(&mut self, job: NewJob, number: u64) -> Result<()> {
        let full = self.batcher.add(job);
        self.numbers.push_back(number);
        match full {
            Some(batch) => self.push(batch).await,
            None => Ok(()),
        }
    }

    async fn flush(&mut self) -> Result<()> {
        let batch = self.batcher.take();
        if batch.is_empty() { Ok(()) } else { self.push(batch).await }
    }

    async fn push(&mut self, jobs: Vec<NewJob>) -> Result<()> {
        self.ctx.renew_time();
        let numbers: Vec<_> = self.numbers.drain(..jobs.len().min(self.numbers.len())).collect();
        self.under_way = true;
        // Equal batches are different requests: the ids in them may be free again.
        let first = numbers.first().copied().map_or(0, u128::from);
        let call = Call::with_id(self.ctx.request_id.wrapping_add(first).max(1));
        let pushed =
            execute_as(self.ctx, self.queue, Command::Push { jobs }, call, self.durability).await;
        self.under_way = false;
        let done = pushed.map_err(|mut error| {
            // The id of the whole run is the one to repeat it with.
            let (batch, run) = (hex_id(call.id), hex_id(self.ctx.request_id));
            error.fault.message = error.fault.message.replace(&batch, &run);
            self.stopped_at(&numbers, error.into())
        })?;
        let Outcome::Pushed(states) = &done.outcome else {
            return Err(self.stopped_at(&numbers, done.unexpected().into()));
        };
        self.count.durability = Some(weaker(self.count.durability, done.durability));
        let mut no_room = None;
        for (state, number) in states.iter().zip(&numbers) {
            match state {
                Pushed::Created => self.count.created += 1,
                Pushed::Duplicate { .. } => self.count.duplicates += 1,
                Pushed::Refused(limit) => {
                    no_room.get_or_insert_with(|| (*number, limit.clone(), 0_u64)).2 += 1;
                }
            }
        }
        self.bar.set_message(format!("{} pushed to {}", self.count.all(), self.queue));
        match no_room {
            None => Ok(()),
            Some((number, limit, lines)) => {
                let mut failure = Failure::from(queue_full(self.queue, &limit));
                let (message, pushed) = (&failure.fault.message, self.count.all());
                let pushed = match pushed {
                    1 => "1 job was pushed".to_owned(),
                    some => format!("{some} jobs were pushed"),
                };
                failure.fault.message = match lines {
                    1 => format!("{message}: line {number} was refused; {pushed}"),
                    some => format!(
                        "{message}: {some} lines from line {number} on were refused; {pushed}"
                    ),
                };
                Err(failure)
            }
        }
    }

    /// Adds the line numbers of the batch to its failure.
    fn stopped_at(&self, numbers: &[u64], mut failure: Failure) -> Failure {
        let message = &failure.fault.message;
        failure.fault.message = match numbers {
            [] => message.clone(),
            [one] => format!("line {one}: {message}"),
            [first, .., last] => format!("lines {first} to {last}: {message}"),
        };
        self.stopped(failure)
    }

    /// The failure after a signal. The batch that was being sent may or may not have been pushed.
    fn interrupted(&self, mut failure: Failure) -> Failure {
        if self.under_way {
            failure.fault.effect = Effect::Unknown;
        }
        let so_far = so_far(self.queue, self.count.all());
        failure.fault.message = format!("{}; {so_far}", failure.fault.message);
        failure
    }

    /// Adds the number of jobs pushed so far to a failure.
    fn stopped(&self, mut failure: Failure) -> Failure {
        let so_far = so_far(self.queue, self.count.all());
        failure.fault.message = format!("{}; {so_far}", failure.fault.message);
        failure
    }
}

/// The weaker of two durability levels.
fn weaker(known: Option<Durability>, new: Durability) -> Durability {
    let is = |one: &Durability| Some(*one) == known || *one == new;
    Durability::ALL.into_iter().find(is).unwrap_or(new)
}
