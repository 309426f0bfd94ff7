//! `dsctl cache set` and `mset`: values come from arguments, a file or stdin.

use clap::Args;
use dsync::cache::{LongKey as Key, VALUE_MAX};
use dsync_ops::cache::{self, ValueFields};
use dsync_ops::parse;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::{self, InputFlags, Source};
use crate::verbs::Execute;

/// Hint for a value that is too large.
const TOO_LARGE_HINT: &str = "store the value elsewhere, and cache a reference to it";

/// Set a key
///
/// The value is the argument, stdin (-) or a file (--file). The tags and the time to live of the key
/// are replaced too. Exit code 73 if the condition of --nx, --xx or --if-version is not met, or the
/// key has seen a larger token than --fence; then nothing was changed.
#[derive(Debug, Args)]
#[command(
    before_help = "Example:\n  dsctl cache set user/17 ada --ttl 10m --tag users\n  dsctl cache set user/17 --file ada.json --if-version 3"
)]
#[group(skip)]
pub(crate) struct Set {
    #[command(flatten)]
    verb: cache::Set,
    /// The value; - or nothing reads stdin
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<String>,
    #[command(flatten)]
    input: InputFlags,
}

impl Execute for Set {
    async fn execute(mut self, ctx: &Ctx) -> Result<Exit> {
        let source = Source::from_argument(self.value.as_deref(), self.input, "value")?;
        self.verb.value = input::bytes(&source, "value", VALUE_MAX, TOO_LARGE_HINT)?;
        if let Some(warning) =
            input::empty_stdin_warning(self.value.as_deref(), &self.verb.value, "value")
        {
            ctx.out.note(&warning);
        }
        // Typing the value may have taken the user some time.
        ctx.renew_time();
        self.verb.execute(ctx).await
    }
}

/// Set several keys, one by one
///
/// This is not atomic: others can see some keys changed and others not yet, and if one fails,
/// the earlier ones stay changed. The result of each key is listed.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cache mset user/17=ada user/18=bob --ttl 10m")]
#[group(skip)]
pub(crate) struct Mset {
    /// Keys and values; the first = ends the key
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pairs: Vec<(Key, String)>,
    #[command(flatten)]
    fields: ValueFields,
    #[command(flatten)]
    input: InputFlags,
}

impl Execute for Mset {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let mut keys: Vec<_> = self.pairs.iter().map(|(key, _)| key).collect();
        keys.sort();
        if let Some((twice, _)) = keys.iter().zip(keys.iter().skip(1)).find(|(a, b)| a == b) {
            return Err(Failure::usage(format!("{twice} is given twice"))
                .hint("give each key one value; nothing was set"));
        }
        let read = |(key, value): (Key, String)| {
            let source = match Source::from_argument(Some(&value), self.input, "value")? {
                // Several values cannot share stdin.
                Source::Stdin if self.input.file => Source::File(&value),
                Source::Stdin => Source::Text(&value),
                source @ (Source::Text(_) | Source::File(_)) => source,
            };
            Ok((key, input::bytes(&source, "value", VALUE_MAX, TOO_LARGE_HINT)?))
        };
        let pairs = self.pairs.into_iter().map(read).collect::<Result<_>>()?;
        cache::Mset::from_pairs(pairs, &self.fields).execute(ctx).await
    }
}
