//! `dsctl queue push`: the payload comes from an argument, a file or stdin.

use std::io::Read;
use std::path::Path;

use clap::Args;
use dsync_core::queue::PAYLOAD_MAX;
use dsync_ops::queue::delay_until;
use dsync_ops::{Operation as _, human};

use super::job::print_result;
use super::line_reader::open_lines;
use super::lines::push_lines;
use super::plain_lines::PlainLines;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::{InputFlags, Source, bytes, empty_stdin_warning};
use crate::output::style::Format;
use crate::verbs::{Execute, print};

/// Hint for a payload that is too large.
const TOO_LARGE_HINT: &str = "store the payload elsewhere, and push a reference to it";

/// Push a job; with --lines or --jsonl, one for each line
///
/// A queue is created by its first job. The payload is the argument, stdin (-) or a file
/// (--file). The result is created or duplicate: if a job with the same id waits or runs, or was
/// acknowledged or died within the dedup window, nothing is added, unless --if-exists says
/// otherwise. With --jsonl each line of a file or of stdin is a job: {"payload": JSON | "payload_base64": TEXT,
/// "id", "priority", "delay", "at", "group", "headers": {}, …}; flags give the defaults for fields
/// that a line omits. A line that cannot be read ends the command with exit code 65; the error
/// says how many jobs were pushed before it.
#[derive(Debug, Args)]
#[command(
    before_help = "Example:\n  dsctl queue push mails hello --priority 5 --delay 10m\n  dsctl queue push mails - --jsonl"
)]
#[group(skip)]
pub(crate) struct Push {
    #[command(flatten)]
    verb: dsync_ops::queue::Push,
    /// The payload; - or nothing reads stdin
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    payload: Option<String>,
    #[command(flatten)]
    input: InputFlags,
    /// Read one job in JSON from each line of stdin or of a file
    #[arg(long, conflicts_with_all = ["id", "wait", "literal"])]
    jsonl: bool,
    /// Push each line of stdin or of a file as a job, without its line end; skip blank ones
    #[arg(long, conflicts_with_all = ["id", "wait", "jsonl", "literal"])]
    lines: bool,
}

impl Execute for Push {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let mut verb = self.verb;
        let given = self.payload.as_deref();
        // Wrong flags are refused before the user types the payload.
        verb.fields.template(ctx)?;
        if self.jsonl || self.lines {
            let source = match given {
                // If the argument could be data too, untrusted data could name a file.
                Some(text) if self.jsonl && text.trim_start().starts_with(['{', '[']) => {
                    return Err(Failure::usage("with --jsonl, the argument is the name of a file")
                        .hint("pass the JSON on stdin"));
                }
                Some(file) => Source::from_file_argument(file),
                None => Source::from_argument(None, self.input, "payload")?,
            };
            let file = if let Source::File(file) = source { Some(Path::new(file)) } else { None };
            let lines: Box<dyn Read + Send> = Box::new(open_lines(file)?);
            let lines = if self.lines { Box::new(PlainLines::new(lines)) } else { lines };
            return push_lines(ctx, &verb.queue, &verb.fields, lines, &mut super::import::OnlyJobs)
                .await;
        }
        let source = Source::from_argument(given, self.input, "payload")?;
        verb.payload = bytes(&source, "payload", PAYLOAD_MAX, TOO_LARGE_HINT)?;
        if let Some(warning) = empty_stdin_warning(given, &verb.payload, "payload")
            .or_else(|| multiline_payload_warning(given, &verb.payload))
        {
            ctx.out.note(&warning);
        }
        let at_ms = verb.fields.template(ctx)?.at_ms;
        // Typing the payload may have taken the user some time.
        ctx.renew_time();
        let answer = verb.run(ctx).await?;
        if let Some(job) = &answer.job {
            return print_result(ctx, &answer, job);
        }
        let exit = print(ctx, &answer)?;
        if let Some(at_ms) =
            at_ms.filter(|_| answer.status != "duplicate" && ctx.out.format() == Format::Table)
        {
            ctx.out.print_raw(&format!("{}\n", format_due_time(at_ms)))?;
        }
        Ok(exit)
    }
}

fn multiline_payload_warning(given: Option<&str>, payload: &[u8]) -> Option<String> {
    let lines = std::str::from_utf8(payload).ok().filter(|_| given.is_none())?.lines().count();
    let is_json = || serde_json::from_slice::<serde::de::IgnoredAny>(payload).is_ok();
    (lines > 1 && !is_json()).then(|| {
        format!(
            "the {lines} lines of stdin are pushed as one job: pass - if that is intended, or \
                 --lines for one job per line"
        )
    })
}

fn format_due_time(at_ms: u64) -> String {
    match delay_until(at_ms) {
        0 => format!("due at {}, which has passed", human::format_utc(at_ms)),
        ms => format!("due at {}, in {}", human::format_utc(at_ms), human::ms(ms)),
    }
}
