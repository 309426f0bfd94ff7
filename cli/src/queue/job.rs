//! `dsctl queue job …`.

use clap::Args;
use dsync_ops::human::printable;
use dsync_ops::jobs::{self, QueueJobStatus};
use dsync_ops::{Answer, Operation as _, Verdict};

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::style::Format;
use crate::verbs::{Execute, print, subcommands};

dsync_ops::job_verbs!(subcommands);

/// Show, wait for, cancel or reschedule one job by its id
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue job show mails order-17")]
pub(crate) struct Job {
    #[command(subcommand)]
    verb: Verb,
}

impl Execute for Job {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        self.verb.run(ctx).await
    }
}

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Wait {
    #[command(flatten)]
    verb: jobs::Wait,
}

impl Execute for Wait {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let answer = self.verb.run(ctx).await?;
        print_result(ctx, &answer, &answer.job)
    }
}

/// Prints the result of a job that was waited for, or the whole answer in formats that have documents.
pub(super) fn print_result(ctx: &Ctx, answer: &impl Answer, job: &QueueJobStatus) -> Result<Exit> {
    match (ctx.out.format(), job.result()) {
        (Format::Plain, result) | (Format::Table, result @ []) => ctx.out.bytes(result)?,
        (Format::Table, result) => {
            // The result comes from another program, and must not control the terminal.
            let text = String::from_utf8_lossy(result);
            let shown: String = if crate::output::is_terminal() {
                // Escape newlines, so that the user cannot mistake later lines of the result for
                // messages from dsctl.
                printable(text.trim_end_matches(['\r', '\n'])) + "\n"
            } else {
                text.lines().map(|line| printable(line) + "\n").collect()
            };
            ctx.out.print_raw(&shown)?;
            if shown.as_bytes().trim_ascii_end() != result.trim_ascii_end() {
                ctx.out.note("the result is shown as text; `-o plain` prints its bytes unchanged");
            }
        }
        _ => return print(ctx, answer),
    }
    if let Verdict::Partly(error) = answer.verdict() { Err(error.into()) } else { Ok(Exit::Done) }
}
