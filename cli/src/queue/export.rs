//! `dsctl queue export`.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{JobId, JobView, State};
use dsync_ops::parse;
use dsync_ops::queue::service::get;
use dsync_ops::queue::{Peek, is_truncated};
use serde_json::json;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::bad_data;
use crate::output::{self, View};
use crate::signals::{Signals, interrupted};

use super::jsonl;
use super::pages::Pages;
use crate::ctx::Ctx;
use crate::verbs::Execute;

/// Jobs of one page.
const PAGE: u32 = 100;
/// Maximum number of skipped jobs that the message names.
const NAMED: usize = 3;

/// Write jobs as JSON lines, without removing them
///
/// The output can be read by `queue push --jsonl`, but has no backoff, ttl or attempts. Leased
/// jobs are skipped, because a consumer works on them. Jobs with a payload of more than 4 KiB
/// are skipped too, and the exit code is then 65. If consumers are running, pause the queue
/// first.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue export mails mails.jsonl")]
#[group(skip)]
pub(crate) struct Export {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    queue: Name,
    /// File to write; - or nothing: stdout
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Include dead letters; when imported, they are new jobs
    #[arg(long)]
    dead: bool,
}

impl Execute for Export {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// The result of an export to a file.
pub(super) fn exported(queue: &Name, file: &str, jobs: u64) -> View {
    View::document("QueueExport", json!({"queue": queue, "file": file, "jobs": jobs}))
        .columns("QUEUE:queue,FILE:file,JOBS:jobs")
        .named("file")
}

/// Where the lines are written.
enum Sink {
    Stdout,
    /// A file: the open draft, its path, and the final path.
    File(File, PathBuf, PathBuf),
}

/// Writes all jobs that are not leased, without removing them.
async fn run(args: Export, ctx: &Ctx) -> Result<Exit> {
    get(ctx, &args.queue).await?;
    let mut signals = Signals::ending()?;
    let mut sink = Sink::open(args.file.as_deref())?;
    let copied = tokio::select! {
        copied = copy(&args, ctx, &mut sink) => copied,
        signal = signals.next_ending() => Err(interrupted(signal).on_stderr()),
    };
    let (jobs, cut) = match copied {
        Ok(copied) => copied,
        Err(failure) => {
            sink.remove();
            return Err(failure);
        }
    };
    if let Some(file) = sink.close()? {
        ctx.out.show(&exported(&args.queue, &file.display().to_string(), jobs))?;
    }
    if cut.is_empty() {
        return Ok(Exit::Done);
    }
    let names: Vec<_> = cut.iter().take(NAMED).map(JobId::to_string).collect();
    let more = if cut.len() > NAMED { ", …" } else { "" };
    let names = names.join(", ");
    let why = match cut.len() {
        1 => format!("{names} was left out: its payload is too long to peek at"),
        some => format!(
            "{some} jobs were left out: their payloads are too long to peek at: {names}{more}"
        ),
    };
    let failure = bad_data(why).hint("take them with `dsctl queue pop`").on_stderr();
    Err(failure)
}

/// Writes one state after the other. Returns the number of jobs, and the skipped ones with
/// incomplete payloads.
async fn copy(args: &Export, ctx: &Ctx, sink: &mut Sink) -> Result<(u64, Vec<JobId>)> {
    // A job that becomes due meanwhile is then found among the ready ones.
    let states = [State::Delayed, State::Ready, State::Dead];
    let (mut pages, mut cut, mut jobs) = (Pages::default(), Vec::new(), 0_u64);
    for state in states.into_iter().take(if args.dead { 3 } else { 2 }) {
        pages.begin();
        loop {
            ctx.renew_time();
            let (items, more) = Peek::page(ctx, &args.queue, state, pages.skip, PAGE).await?;
            let Some(new) = pages.read(items, more) else { continue };
            for job in new {
                if is_truncated(&job) {
                    cut.push(job.id.clone());
                } else {
                    sink.write(ctx, &job)?;
                    jobs += 1;
                }
            }
            if pages.over {
                break;
            }
        }
    }
    Ok((jobs, cut))
}

impl Sink {
    fn open(file: Option<&Path>) -> Result<Self> {
        let Some(file) = file.filter(|file| *file != Path::new("-") && !output::is_stdout(file))
        else {
            return Ok(Self::Stdout);
        };
        let file = &output::replaceable(file)?;
        // The file is replaced only when the export is complete.
        let draft = file.with_extension(format!("part.{}", std::process::id()));
        // The file contains payloads, so only its owner may read it.
        let open = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft);
        let open = open.map_err(|error| cannot(&draft, &error))?;
        Ok(Self::File(open, draft, file.to_owned()))
    }

    fn write(&mut self, ctx: &Ctx, job: &JobView) -> Result<()> {
        let line = jsonl::write(job);
        match self {
            Self::Stdout => ctx.out.raw(&line),
            Self::File(open, draft, _) => {
                open.write_all(line.as_bytes()).map_err(|error| cannot(draft, &error))
            }
        }
    }

    /// Moves the draft to its final path, which is returned.
    fn close(self) -> Result<Option<PathBuf>> {
        let Self::File(open, draft, file) = self else { return Ok(None) };
        let placed = open.sync_all().and_then(|()| fs::rename(&draft, &file));
        if let Err(error) = placed {
            fs::remove_file(&draft).unwrap_or_default();
            return Err(cannot(&file, &error));
        }
        Ok(Some(file))
    }

    fn remove(self) {
        if let Self::File(_, draft, _) = self {
            fs::remove_file(draft).unwrap_or_default();
        }
    }
}

fn cannot(file: &Path, error: &std::io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", file.display());
    let failure = Failure::new(Code::Internal, message);
    match error.kind() {
        std::io::ErrorKind::NotFound => failure.exit(Exit::NotFound),
        _ => failure,
    }
}
