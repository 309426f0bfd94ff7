//! `dsctl queue import`.

use std::io::Read;
use std::path::PathBuf;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    BATCH_MAX, Command, Fence, JobChange, JobId, Limits, NewJob, SettingsChange,
};
use dsync_core::schedule::{NewSchedule, ScheduleChange};
use dsync_ops::queue::service::{CommandReply, execute_with_options};
use dsync_ops::queue::{JobFields, blank_job, cron};
use dsync_ops::{Call, parse};

use super::export::format::{FenceFields, Head, Line, ScheduleLine, VERSION};
use super::line_reader::open_lines;
use super::lines::{OtherLines, push_lines, restore_lines};
use crate::ctx::{Ctx, random_id};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::bad_data_error;
use crate::verbs::Execute;

/// The reason for the pause of a queue while it is restored.
const RESTORING: &str = "a restore has not finished; if it was interrupted, run it again";

/// Bring back what `queue export` wrote, from a file or stdin
///
/// The limits and defaults in the file replace those of the queue. Jobs whose ids it has are not
/// added again. Flags fill in what the line of a job leaves out.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue import mails mails.jsonl")]
#[group(skip)]
pub(crate) struct Import {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    queue: Name,
    /// File to read; - or nothing: stdin
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: JobFields,
}

impl Execute for Import {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        self.fields.template(ctx)?;
        let from = Box::new(open_lines(self.file.as_deref())?);
        let queue = &self.queue;
        let mut rest = MetadataImporter::new(ctx, queue);
        let pushed = push_lines(ctx, queue, &self.fields, from, &mut rest).await;
        if let Err(failure) = rest.set_limits().await {
            ctx.out.note(&format!(
                "cannot apply the --max-jobs limit to {queue}: {}",
                failure.fault.message
            ));
        }
        let exit = pushed?;
        // Report the error on stderr, because the result was already printed to stdout.
        if rest.is_open { Err(truncated_export_error().on_stderr()) } else { Ok(exit) }
    }
}

/// Recreates a deleted queue from the header of its export in a backup, and leaves it paused.
pub(crate) async fn prepare_queue(ctx: &Ctx, queue: &Name, head: &Head) -> Result<()> {
    // Workers would otherwise take jobs before those that are ahead of them have arrived.
    send_command(ctx, queue, Command::Pause { reason: RESTORING.to_owned() }).await?.set()?;
    restore_fences(ctx, queue, &head.fences).await?;
    MetadataImporter::new(ctx, queue).apply_header(head.clone()).await
}

/// Only a push sets a fence, and it does so even if its job is a duplicate. So this pushes one
/// placeholder job with each token, and then cancels it. The queue must be paused.
async fn restore_fences(ctx: &Ctx, queue: &Name, fences: &[FenceFields]) -> Result<()> {
    if fences.is_empty() {
        return Ok(());
    }
    let id = JobId::parse(&format!("restore-{:x}", random_id()))?;
    let placeholder = |FenceFields { name, token }: &FenceFields| NewJob {
        id: id.clone(),
        fence: Some(Fence { name: name.clone(), token: *token }),
        ..blank_job()
    };
    for batch in fences.chunks(BATCH_MAX) {
        // A stale token is no error: a producer has already sent a larger one.
        let push = Command::restoring_push(batch.iter().map(placeholder).collect());
        send_command(ctx, queue, push).await?;
    }
    send_command(ctx, queue, Command::ChangeJob { id, change: JobChange::Cancel }).await?;
    Ok(())
}

/// Fills a [prepared](prepare_queue) queue from its export in a backup. `is_paused` is whether it was
/// paused then.
pub(crate) async fn restore_queue(
    ctx: &Ctx,
    queue: &Name,
    from: Box<dyn Read + Send>,
    is_paused: bool,
) -> Result<()> {
    restore_lines(ctx, queue, from, &mut MetadataImporter::new(ctx, queue)).await?;
    if !is_paused {
        send_command(ctx, queue, Command::Resume).await?.set()?;
    }
    Ok(())
}

/// Sends a command under a new request id, so that it is never taken for a retry of an equal one.
pub(crate) async fn send_command(
    ctx: &Ctx,
    queue: &Name,
    command: Command,
) -> dsync_ops::Result<CommandReply> {
    ctx.renew_time();
    execute_with_options(ctx, queue, command, Call::with_id(random_id()), None).await
}

pub(crate) async fn put_schedule(
    ctx: &Ctx,
    queue: &Name,
    name: &JobId,
    new: NewSchedule,
) -> Result<()> {
    ctx.renew_time();
    cron::change_schedule(ctx, queue, name, ScheduleChange::Put(Box::new(new))).await?;
    Ok(())
}

fn truncated_export_error() -> Failure {
    bad_data_error("the export is truncated: its last line is missing".to_owned())
        .hint("import the whole file; the jobs that were imported are not added again")
}

/// Validates and skips the non-job lines of an export, because `push --jsonl` imports only the
/// jobs.
pub(super) struct OnlyJobs;

impl OtherLines for OnlyJobs {
    fn claims(&self, line: &str) -> bool {
        Line::is_metadata_line(line)
    }

    async fn take(&mut self, line: &str, _: bool) -> Result<()> {
        parse_export_line(line).map(drop)
    }
}

pub(crate) fn parse_export_line(line: &str) -> Result<Line> {
    serde_json::from_str(line).map_err(|error| {
        let text = error.to_string();
        // Drop the position from serde's message, because it would be mistaken for a line number of
        // the file.
        let why = text.split(" at line ").next().unwrap_or_default();
        bad_data_error(format!("the line is not in the export format: {why}"))
    })
}

/// Imports the lines of an export that are not jobs: the header, moves, schedules and the end line.
struct MetadataImporter<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    /// The limits to apply after the jobs are imported, because a queue may hold more jobs than its
    /// limit allows.
    limits: Option<Limits>,
    /// Whether an export's header has been read, but not yet its end line.
    is_open: bool,
}

impl OtherLines for MetadataImporter<'_> {
    const NEEDS_A_LINE: bool = true;

    fn claims(&self, line: &str) -> bool {
        Line::is_metadata_line(line)
    }

    async fn take(&mut self, line: &str, follows_new_job: bool) -> Result<()> {
        match parse_export_line(line)? {
            Line::Export(_) if self.is_open => Err(truncated_export_error()),
            Line::Export(head) => self.apply_header(head).await,
            Line::Move { id } if follows_new_job => self.move_to_tail(&id).await,
            // An earlier import has made this move, and later jobs may be behind the job by now.
            Line::Move { .. } => Ok(()),
            Line::Schedule(schedule) => self.add_schedule(schedule).await,
            Line::End(_) => {
                self.is_open = false;
                self.set_limits().await
            }
        }
    }
}

/// Fails if this program could lose data of the export.
pub(crate) fn check_version(head: &Head) -> Result<()> {
    if head.version > VERSION {
        let why =
            format!("the export has version {}, and this dsctl reads {VERSION}", head.version);
        return Err(bad_data_error(why).hint("use the version of dsctl that wrote the export"));
    }
    Ok(())
}

impl<'a> MetadataImporter<'a> {
    const fn new(ctx: &'a Ctx, queue: &'a Name) -> Self {
        Self { ctx, queue, limits: None, is_open: false }
    }

    async fn apply_header(&mut self, head: Head) -> Result<()> {
        check_version(&head)?;
        self.is_open = true;
        if let Some(reason) = head.paused {
            self.send(Command::Pause { reason }).await?;
        }
        if let Some(limits) = head.limits.map(Limits::from) {
            self.send(Command::Limit { limits: Limits { max_jobs: 0, ..limits } }).await?;
            self.limits = (limits.max_jobs > 0).then_some(limits);
        }
        if let Some(settings) = head.settings {
            self.send(Command::Configure { settings: settings.into() }).await?;
        }
        let none = SettingsChange::default;
        let later_settings = [
            head.warn_after_ms.map(|ms| SettingsChange { warn_after_ms: Some(Some(ms)), ..none() }),
            head.deletes_dead_letters
                .then(|| SettingsChange { deletes_dead_letters: Some(true), ..none() }),
        ];
        for change in later_settings.into_iter().flatten() {
            self.send(Command::Adjust(Box::new(change))).await?;
        }
        Ok(())
    }

    async fn add_schedule(&mut self, schedule: ScheduleLine) -> Result<()> {
        let (name, new) = schedule.parse_schedule().map_err(bad_data_error)?;
        self.set_limits().await?;
        put_schedule(self.ctx, self.queue, &name, new).await
    }

    async fn move_to_tail(&self, id: &str) -> Result<()> {
        let id = JobId::parse(id).map_err(|fault| bad_data_error(fault.message))?;
        let change = JobChange::Reschedule { delay_ms: 0, at_ms: None };
        // The outcome does not matter: a worker may have taken the job already.
        send_command(self.ctx, self.queue, Command::ChangeJob { id, change }).await?;
        Ok(())
    }

    async fn set_limits(&mut self) -> Result<()> {
        if let Some(limits) = self.limits.clone() {
            // Set only `max_jobs`, because the other limits may have been changed during the
            // import.
            let change =
                SettingsChange { max_jobs: Some(limits.max_jobs), ..SettingsChange::default() };
            self.send(Command::Adjust(Box::new(change))).await?;
            self.limits = None;
        }
        Ok(())
    }

    async fn send(&self, command: Command) -> dsync_ops::Result<()> {
        send_command(self.ctx, self.queue, command).await?.set()
    }
}
