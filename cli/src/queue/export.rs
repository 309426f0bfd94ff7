//! `dsctl queue export`.

pub(crate) mod format;
pub(crate) mod source;

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use dsync_core::Code;
use dsync_core::node::{ClusterId, Role};
use dsync_core::protocol::name::Name;
use dsync_ops::cluster::survey::node_infos;
use dsync_ops::parse;
use dsync_ops::queue::service::get;
use serde_json::json;

use crate::backup::data_loss;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, View};
use crate::signals::{Signals, interrupted_error};

use self::format::{End, Head, Line};
use self::source::{Copied, Source};
use crate::ctx::Ctx;
use crate::verbs::Execute;

/// More than the length of the first line of any export.
const HEAD_MAX: u64 = 64 * 1024;

/// Write a queue as JSON lines, without changing it
///
/// It writes the jobs, dead letters, limits, defaults and schedules, for `queue import`. Leased jobs are
/// written as ready ones. Results and fences are left out. It has every job that
/// is in the queue from its start to its end; to move a queue, stop its producers and pause it first.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue export mails mails.jsonl")]
#[group(skip)]
pub(crate) struct Export {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    queue: Name,
    /// File to write; - or nothing: stdout. Replacing one needs a confirmation or --yes, unless a script replaces its export of this queue
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Has no effect, because dead letters are always included
    #[arg(long = "dead")]
    _dead: bool,
}

impl Execute for Export {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Builds the output of an export to a file.
pub(super) fn export_view(queue: &Name, file: &str, counts: End, changed: bool) -> View {
    let End { jobs, schedules } = counts;
    let fields = json!({"queue": queue, "file": file, "jobs": jobs, "schedules": schedules, "changed": changed});
    View::document("QueueExport", fields)
        .with_column_table("QUEUE:queue,FILE:file,JOBS:jobs")
        .with_name_field("file")
}

/// The destination of an export.
enum Sink {
    Stdout,
    /// A file: the writer of the temporary file, its path, and the final path.
    File(BufWriter<File>, PathBuf, PathBuf),
}

async fn run(args: Export, ctx: &Ctx) -> Result<Exit> {
    let stats = get(ctx, &args.queue).await?.found;
    let file = destination(args.file.as_deref())?;
    let mut cluster = None;
    if let Some(file) = &file {
        cluster = fetch_cluster_id(ctx).await?.map(|id| id.to_string());
        confirm_replacement(file, &args.queue, cluster.as_deref(), ctx)?;
    }
    let mut signals = Signals::listen_for_termination()?;
    let mut sink = Sink::open(file.as_deref())?;
    let mut write = |line: &str| sink.write(ctx, line);
    let copied = tokio::select! {
        copied = Source::new(ctx, &stats, &mut write).write_export(cluster) => copied,
        signal = signals.next_ending() => Err(interrupted_error(signal).on_stderr()),
    };
    let copied = match (copied, &file) {
        (Ok(copied), Some(file)) => confirm_after_data_loss(file, ctx).await.map(|()| copied),
        (copied, _) => copied,
    };
    let copied = copied.and_then(|copied| match &file {
        Some(file) if copied.counts.jobs == 0 && has_jobs_of_unknown_origin(file) => {
            let question = format!(
                "{} has jobs that may be from another cluster, and this export has none. Replace it?",
                file.display()
            );
            output::confirm(&question, ctx.settings.yes).map(|()| copied)
        }
        _ => Ok(copied),
    });
    let Copied { counts, has_changed } = match copied {
        Ok(copied) => copied,
        Err(failure) => {
            sink.remove();
            return Err(failure);
        }
    };
    if let Some(file) = sink.close()? {
        ctx.out.show(&export_view(
            &args.queue,
            &file.display().to_string(),
            counts,
            has_changed,
        ))?;
    }
    if has_changed {
        ctx.out.note(&format!(
            "warning: {} has changed during the export, so newly pushed jobs may be missing, and some exported jobs may already be done; to move it, stop its producers, pause it, and export it again",
            args.queue
        ));
    }
    Ok(Exit::Done)
}

/// Returns the file to write, or `None` for stdout.
fn destination(file: Option<&Path>) -> Result<Option<PathBuf>> {
    let Some(file) = file.filter(|file| *file != Path::new("-") && !output::is_stdout(file)) else {
        return Ok(None);
    };
    output::resolve_output_file(file).map(Some)
}

/// Returns the id of the Raft group or the Redis store that holds the queues.
pub(crate) async fn fetch_cluster_id(ctx: &Ctx) -> Result<Option<ClusterId>> {
    ctx.renew_time();
    let infos = node_infos(ctx).await?.into_iter().filter_map(|reply| reply.answer.ok());
    Ok(infos.filter(|info| info.role == Role::Queue).find_map(|info| info.cluster))
}

/// Asks for confirmation before a file is replaced. A nightly script may replace its own earlier
/// export.
fn confirm_replacement(file: &Path, queue: &Name, cluster: Option<&str>, ctx: &Ctx) -> Result<()> {
    if !output::has_contents(file) {
        return Ok(());
    }
    let what = match read_head(file) {
        None => "exists, and is not an export",
        Some(head) if head.queue != queue.as_str() => "is an export of another queue",
        Some(head) if head.cluster.as_deref().is_some_and(|old| Some(old) != cluster) => {
            "is an export from another cluster"
        }
        Some(_) if output::is_interactive() => "exists",
        Some(_) => return Ok(()),
    };
    output::confirm(&format!("{} {what}. Replace it?", file.display()), ctx.settings.yes)
}

/// Asks for confirmation before a file is replaced that may have the only copy of lost jobs.
async fn confirm_after_data_loss(file: &Path, ctx: &Ctx) -> Result<()> {
    if ctx.settings.yes || !output::has_contents(file) {
        return Ok(());
    }
    let Some(loss) = data_loss::find(ctx).await? else { return Ok(()) };
    output::confirm(
        &format!("{loss}. {} may have the lost jobs. Replace it?", file.display()),
        false,
    )
}

/// Returns whether a file is an export with jobs that does not name its cluster, as one from stdout.
fn has_jobs_of_unknown_origin(file: &Path) -> bool {
    read_head(file).is_some_and(|head| head.cluster.is_none())
        && File::open(file).is_ok_and(|open| {
            let mut lines = BufReader::new(open).lines().map_while(std::io::Result::ok);
            lines.any(|line| !Line::is_metadata_line(&line))
        })
}

fn read_head(file: &Path) -> Option<Head> {
    let line = BufReader::new(File::open(file).ok()?.take(HEAD_MAX)).lines().next()?.ok()?;
    if let Ok(Line::Export(head)) = serde_json::from_str(&line) { Some(head) } else { None }
}

impl Sink {
    fn open(file: Option<&Path>) -> Result<Self> {
        let Some(file) = file else { return Ok(Self::Stdout) };
        // The file is replaced only when the export is complete.
        let draft = output::draft_path(file);
        // The file contains payloads, so only its owner may read it.
        let open = File::options().write(true).create_new(true).mode(0o600).open(&draft);
        let open = open.map_err(|error| write_error(&draft, &error))?;
        Ok(Self::File(BufWriter::new(open), draft, file.to_owned()))
    }

    fn write(&mut self, ctx: &Ctx, line: &str) -> Result<()> {
        let line = dsync_ops::human::printable_json(line);
        match self {
            Self::Stdout => {
                ctx.out.print_raw(&line)?;
                let cut =
                    || Failure::new(Code::Internal, "the export is incomplete: stdout was closed");
                if ctx.out.is_closed() { Err(cut().on_stderr()) } else { Ok(()) }
            }
            Self::File(open, draft, _) => {
                open.write_all(line.as_bytes()).map_err(|error| write_error(draft, &error))
            }
        }
    }

    /// Syncs the temporary file, renames it to its final path, and returns that path.
    fn close(self) -> Result<Option<PathBuf>> {
        let Self::File(mut open, draft, file) = self else { return Ok(None) };
        let synced = open.flush().and_then(|()| open.get_ref().sync_all());
        let placed = synced.and_then(|()| fs::rename(&draft, &file));
        // The user may delete the queue next, so the new name must survive a power failure too.
        let placed = placed.and_then(|()| output::sync_parent_dir(&file));
        if let Err(error) = placed {
            fs::remove_file(&draft).unwrap_or_default();
            return Err(write_error(&file, &error));
        }
        Ok(Some(file))
    }

    fn remove(self) {
        if let Self::File(_, draft, _) = self {
            fs::remove_file(draft).unwrap_or_default();
        }
    }
}

fn write_error(file: &Path, error: &std::io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", file.display());
    let failure = Failure::new(Code::Internal, message);
    match error.kind() {
        std::io::ErrorKind::NotFound => failure.with_exit_code(Exit::NotFound),
        _ => failure,
    }
}
