//! `dsctl queue import`.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Limits, PAYLOAD_MAX, SettingsChange};
use dsync_core::schedule::ScheduleChange;
use dsync_ops::queue::service::{execute_with_options, fetch_details, none_if_unsupported};
use dsync_ops::queue::{JobFields, cron};
use dsync_ops::{Call, parse};

use super::export::format::{HEAD, Head, Line, ScheduleLine, VERSION, downgrade_job_line};
use super::lines::{OtherLines, push_lines};
use crate::ctx::{Ctx, random_id};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::{bad_data_error, open_file};
use crate::verbs::Execute;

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
        let mut from = match self.file.as_deref() {
            None => Box::new(io::stdin()),
            Some(file) if file == Path::new("-") => Box::new(io::stdin()),
            Some(file) => open_file(file)?,
        };
        let queue = &self.queue;
        let are_nodes_old = none_if_unsupported(fetch_details(ctx, queue).await)?.is_none();
        let left_out = Arc::new(AtomicBool::new(false));
        if are_nodes_old {
            from = Box::new(LegacyExportReader::new(from, Arc::clone(&left_out)));
        }
        let mut rest =
            MetadataImporter { ctx, queue, are_nodes_old, left_out, limits: None, is_open: false };
        let pushed = push_lines(ctx, queue, &self.fields, from, &mut rest).await;
        if let Err(failure) = rest.set_limits().await {
            ctx.out.note(&format!(
                "cannot apply the --max-jobs limit to {queue}: {}",
                failure.fault.message
            ));
        }
        if rest.left_out.load(Ordering::Relaxed) {
            ctx.out.note(UNSUPPORTED_DATA_WARNING);
        }
        let exit = pushed?;
        // Report the error on stderr, because the result was already printed to stdout.
        if rest.is_open { Err(truncated_export_error().on_stderr()) } else { Ok(exit) }
    }
}

const UNSUPPORTED_DATA_WARNING: &str = "warning: the upgrade of these nodes to format 3 is not finished, so these \
    were left out: defaults, schedules, dead letters, jobs that follow others, and the groups, \
    time limits, retention, attempts and errors of jobs";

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

    async fn take(&mut self, line: &str) -> Result<()> {
        parse_export_line(line).map(drop)
    }
}

fn parse_export_line(line: &str) -> Result<Line> {
    serde_json::from_str(line).map_err(|error| {
        let text = error.to_string();
        // Drop the position from serde's message, because it would be mistaken for a line number of
        // the file.
        let why = text.split(" at line ").next().unwrap_or_default();
        bad_data_error(format!("the line is not in the export format: {why}"))
    })
}

/// Imports the lines of an export that are not jobs: the header, the schedules and the end line.
struct MetadataImporter<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    are_nodes_old: bool,
    left_out: Arc<AtomicBool>,
    /// The limits to apply after the jobs are imported, because a queue may hold more jobs than its
    /// limit allows.
    limits: Option<Limits>,
    /// Whether an export's header has been read, but not yet its end line.
    is_open: bool,
}

impl OtherLines for MetadataImporter<'_> {
    fn claims(&self, line: &str) -> bool {
        Line::is_metadata_line(line)
    }

    async fn take(&mut self, line: &str) -> Result<()> {
        match parse_export_line(line)? {
            Line::Export(_) if self.is_open => Err(truncated_export_error()),
            Line::Export(head) => self.apply_header(head).await,
            Line::Schedule(schedule) => self.add_schedule(schedule).await,
            Line::End(_) => {
                self.is_open = false;
                self.set_limits().await
            }
        }
    }
}

impl MetadataImporter<'_> {
    async fn apply_header(&mut self, head: Head) -> Result<()> {
        if head.version > VERSION {
            let why =
                format!("the export has version {}, and this dsctl reads {VERSION}", head.version);
            return Err(bad_data_error(why).hint("use the version of dsctl that wrote the export"));
        }
        self.is_open = true;
        if let Some(reason) = head.paused {
            self.send(Command::Pause { reason }).await?;
        }
        if let Some(limits) = head.limits.map(Limits::from) {
            self.send(Command::Limit { limits: Limits { max_jobs: 0, ..limits } }).await?;
            self.limits = (limits.max_jobs > 0).then_some(limits);
        }
        match head.settings {
            Some(_) if self.are_nodes_old => self.left_out.store(true, Ordering::Relaxed),
            Some(settings) => self.send(Command::Configure { settings: settings.into() }).await?,
            None => {}
        }
        let none = SettingsChange::default;
        let later_settings = [
            head.warn_after_ms.map(|ms| SettingsChange { warn_after_ms: Some(Some(ms)), ..none() }),
            head.deletes_dead_letters
                .then(|| SettingsChange { deletes_dead_letters: Some(true), ..none() }),
        ];
        for change in later_settings.into_iter().flatten() {
            // Skip a setting on nodes of earlier versions, which do not support it.
            none_if_unsupported(self.send(Command::Adjust(Box::new(change))).await)?;
        }
        Ok(())
    }

    async fn add_schedule(&mut self, schedule: ScheduleLine) -> Result<()> {
        let (name, new) = schedule.parse_schedule().map_err(bad_data_error)?;
        if self.are_nodes_old {
            self.left_out.store(true, Ordering::Relaxed);
            return Ok(());
        }
        self.set_limits().await?;
        self.ctx.renew_time();
        cron::change_schedule(self.ctx, self.queue, &name, ScheduleChange::Put(Box::new(new)))
            .await?;
        Ok(())
    }

    async fn set_limits(&mut self) -> Result<()> {
        if let Some(limits) = self.limits.clone() {
            // Set only `max_jobs`, because the other limits may have been changed during the
            // import.
            let change =
                SettingsChange { max_jobs: Some(limits.max_jobs), ..SettingsChange::default() };
            if none_if_unsupported(self.send(Command::Adjust(Box::new(change))).await)?.is_none() {
                self.send(Command::Limit { limits }).await?;
            }
            self.limits = None;
        }
        Ok(())
    }

    async fn send(&self, command: Command) -> dsync_ops::Result<()> {
        self.ctx.renew_time();
        // Use a new request id for each command. Otherwise the second `Limit` would be treated as a
        // retry of the first.
        let call = Call::with_id(random_id());
        execute_with_options(self.ctx, self.queue, command, call, None).await?.set()
    }
}

/// A reader that strips from an export the data that nodes before format 3 would reject. Other
/// input passes through unchanged.
struct LegacyExportReader {
    from: BufReader<Box<dyn Read + Send>>,
    line: Cursor<Vec<u8>>,
    is_export: bool,
    left_out: Arc<AtomicBool>,
}

impl LegacyExportReader {
    fn new(from: Box<dyn Read + Send>, left_out: Arc<AtomicBool>) -> Self {
        Self { from: BufReader::new(from), line: Cursor::default(), is_export: false, left_out }
    }
}

impl Read for LegacyExportReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.line.fill_buf()?.is_empty() {
            let mut line = Vec::new();
            // No export has a longer line, even with every byte of a payload escaped.
            let most = u64::try_from(8 * PAYLOAD_MAX).unwrap_or(u64::MAX);
            self.from.by_ref().take(most).read_until(b'\n', &mut line)?;
            self.is_export |= line.starts_with(HEAD.as_bytes());
            if self.is_export
                && let Some(reduced) = downgrade_job_line(&line)
            {
                self.left_out.store(true, Ordering::Relaxed);
                line = reduced.into_bytes();
            }
            self.line = Cursor::new(line);
        }
        self.line.read(into)
    }
}
