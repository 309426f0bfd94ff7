//! `dsctl queue cron …`.

use clap::Args;
use dsync_core::schedule::PAYLOAD_MAX;
use dsync_ops::Error;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::input::{InputFlags, Source, bytes};
use crate::verbs::{Execute, subcommands};

dsync_ops::cron_verbs!(subcommands);

/// Push jobs at recurring times, as cron does
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue cron list reports")]
pub(crate) struct Cron {
    #[command(subcommand)]
    verb: Verb,
}

impl Execute for Cron {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        self.verb.run(ctx).await
    }
}

/// Add a schedule, or replace the one with its name
///
/// The queue gets one job for each time of the schedule. Adding the same schedule again changes
/// nothing.
#[derive(Debug, Args)]
#[command(
    before_help = "Example:\n  dsctl queue cron add reports nightly '0 3 * * 1-5' --tz Europe/Berlin sales\n  dsctl queue cron add checks ping --every 10s hello"
)]
#[group(skip)]
pub(crate) struct Add {
    #[command(flatten)]
    verb: dsync_ops::cron::Add,
    /// Its times, in quotes: minute, hour, day of the month, month, day of the week; not with --every
    #[arg(
        value_name = "EXPRESSION",
        required_unless_present = "every",
        allow_negative_numbers = true
    )]
    first: Option<String>,
    /// The payload of its jobs; - reads stdin
    #[arg(value_name = "PAYLOAD", allow_negative_numbers = true)]
    second: Option<String>,
    #[command(flatten)]
    input: InputFlags,
}

fn looks_like_cron_expression(text: &str) -> bool {
    text.split_whitespace().count() >= 5
        && text.trim_start().starts_with(|c: char| c == '*' || c.is_ascii_digit())
}

impl Execute for Add {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let Self { mut verb, first, second, input } = self;
        let payload = if verb.every.is_none() {
            verb.expression = first;
            second
        } else if second.is_some() {
            return Err(Error::usage("give either an expression or --every").into());
        } else {
            if let Some(text) = first.as_deref().filter(|text| looks_like_cron_expression(text)) {
                ctx.out.note(&format!(
                    "with --every, {text:?} is the payload of the jobs, not a cron expression"
                ));
            }
            first
        };
        // Require a payload. Otherwise a deploy script that omits it would silently schedule empty
        // jobs.
        let missing = || {
            Error::usage("the payload is missing")
                .hint("pass the payload as an argument, or - for stdin")
        };
        let payload = payload.ok_or_else(missing)?;
        let hint = "store the payload elsewhere, and give the schedule a reference to it";
        let source = Source::from_argument(Some(&payload), input, "payload")?;
        verb.payload = bytes(&source, "payload", PAYLOAD_MAX, hint)?;
        // Typing the payload may have taken the user some time.
        ctx.renew_time();
        verb.execute(ctx).await
    }
}
