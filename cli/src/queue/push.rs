//! `dsctl queue push`: the payload comes from an argument, a file or stdin.

use clap::Args;
use dsync_core::queue::PAYLOAD_MAX;

use super::lines::push_lines;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::{bytes, open};
use crate::verbs::Execute;

/// Hint for a payload that is too large.
const ELSEWHERE: &str = "store it elsewhere, and push a reference to it";

/// Push a job, or one per line of stdin
///
/// A queue is created by its first job. The payload is the argument, stdin (-) or a file
/// (@FILE). Text from others belongs on stdin: as an argument that begins with @, it would name a
/// file. The result is created or duplicate: if a job with the same id is in the queue, or was
/// acknowledged within the dedup window, nothing is added. With --jsonl each line of the
/// payload is a job: {"payload": TEXT | "payload_base64": TEXT, "id", "priority", "delay_ms",
/// "max_attempts", "backoff_ms", "ttl_ms", "headers": {}}; flags give the defaults for fields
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
    /// Read one job in JSON from each line of the payload
    #[arg(long, conflicts_with = "id")]
    jsonl: bool,
}

impl Execute for Push {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let (mut verb, given) = (self.verb, self.payload.as_deref());
        let template = verb.fields.template(ctx)?;
        if template.ttl_ms > 0 && template.ttl_ms <= template.delay_ms {
            ctx.out.note(
                "the time to live is over before the job is due, so nobody will get it: --ttl \
                 counts from the push",
            );
        }
        if self.jsonl {
            let lines = open(given, "payload")?;
            let pushed = push_lines(ctx, &verb.queue, &template, &verb.fields, lines).await;
            return pushed.map_err(|failure| named_lines(failure, given));
        }
        verb.payload = bytes(given, "payload", (PAYLOAD_MAX, ELSEWHERE))?;
        // Typing the payload may have taken the user some time.
        ctx.renew_time();
        verb.execute(ctx).await
    }
}

/// Adds a hint if the name of a file was given in place of the lines.
fn named_lines(failure: Failure, given: Option<&str>) -> Failure {
    let is_text = |text: &&str| *text != "-" && !text.starts_with('@');
    match given.filter(is_text) {
        Some(text) if failure.exit == Exit::Data && !text.trim_start().starts_with('{') => failure
            .hint("the argument itself was read as a job; for the jobs in a file, use @FILE or < FILE"),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_in_place_of_lines_is_noticed() {
        let hint = |given| {
            let failure = crate::input::bad_data("line 1: it is not a JSON object".to_owned());
            named_lines(failure, given).fault.hint
        };
        assert!(hint(Some("jobs.jsonl")).unwrap().contains("@FILE"));
        for read in [None, Some("-"), Some("@jobs.jsonl"), Some(r#"{"payload": 1}"#)] {
            assert_eq!(hint(read), None, "{read:?}");
        }
    }
}
