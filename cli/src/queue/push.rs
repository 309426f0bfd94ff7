//! `dsctl queue push`: the payload comes from an argument, a file or stdin.

use std::path::Path;

use clap::Args;
use dsync_core::queue::PAYLOAD_MAX;
use dsync_ops::Operation as _;

use super::job::print_result;
use super::lines::push_lines;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::input::{bytes, open, open_file};
use crate::verbs::{Execute, print};

/// Hint for a payload that is too large.
const ELSEWHERE: &str = "store it elsewhere, and push a reference to it";

/// Push a job, or one per line of stdin
///
/// A queue is created by its first job. The payload is the argument, stdin (-) or a file
/// (@FILE). Text from others belongs on stdin: as an argument that begins with @, it would name a
/// file. The result is created or duplicate: if a job with the same id is in the queue, or was
/// acknowledged within the dedup window, nothing is added, unless --if-exists says otherwise. With
/// --jsonl each line of a file or of stdin is a job: {"payload": JSON | "payload_base64": TEXT,
/// "id", "priority", "delay", "at", "group", "headers": {}, …}; flags give the defaults for fields
/// that a line omits. A line that cannot be read ends the command with exit code 65; the lines
/// before it were pushed.
#[derive(Debug, Args)]
#[command(
    before_help = "Example:\n  dsctl queue push mails hello --priority 5 --delay 10m\n  dsctl queue push mails - --jsonl"
)]
#[group(skip)]
pub(crate) struct Push {
    #[command(flatten)]
    verb: dsync_ops::queue::Push,
    /// The payload; @FILE reads a file, - or nothing reads stdin
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    payload: Option<String>,
    /// Read one job in JSON from each line; PAYLOAD may be the name of a file
    #[arg(long, conflicts_with_all = ["id", "wait"])]
    jsonl: bool,
}

impl Execute for Push {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let (mut verb, given) = (self.verb, self.payload.as_deref());
        // Wrong flags are refused before the user types the payload.
        verb.fields.template(ctx)?;
        if self.jsonl {
            let lines = match given.filter(|text| names_a_file(text)) {
                Some(file) => open_file(Path::new(file))?,
                None => open(given, "payload")?,
            };
            return push_lines(ctx, &verb.queue, &verb.fields, lines, &mut super::import::OnlyJobs)
                .await;
        }
        verb.payload = bytes(given, "payload", (PAYLOAD_MAX, ELSEWHERE))?;
        // Typing the payload may have taken the user some time.
        ctx.renew_time();
        let answer = verb.run(ctx).await?;
        match &answer.job {
            Some(job) => print_result(ctx, &answer, job),
            None => print(ctx, &answer),
        }
    }
}

/// Whether the argument of --jsonl can only be the name of a file: it is neither JSON nor `-` or `@FILE`.
fn names_a_file(text: &str) -> bool {
    let start = text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    text != "-" && !start.is_empty() && !start.starts_with(['@', '{', '['])
}
