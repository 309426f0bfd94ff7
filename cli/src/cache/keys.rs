//! `dsctl cache keys`: all pages, printed as they arrive where the format allows it.

use clap::Args;
use dsync_ops::cache::{self, CacheKeyList};
use dsync_ops::{Answer as _, parse};

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::style::Format;
use crate::verbs::Execute;

/// The maximum number of keys requested per page.
const PAGE_SIZE: u64 = 1_000;

/// List keys with their types and sizes, sorted by name
///
/// LENGTH is the number of elements of a Redis collection; `dsctl cache inspect` shows them.
/// With -o jsonl, plain and name, keys are printed as they arrive.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cache keys --prefix user/ --limit 100")]
#[group(skip)]
pub(crate) struct Keys {
    #[command(flatten)]
    verb: cache::Keys,
    /// Maximum number of keys [default: all]
    #[arg(long, short = 'n', value_name = "N", value_parser = parse::positive_integer, allow_negative_numbers = true)]
    limit: Option<u64>,
}

impl Execute for Keys {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let is_stream = matches!(ctx.settings.output, Format::Jsonl | Format::Plain | Format::Name);
        let mut verb = self.verb;
        let mut left = self.limit.unwrap_or(u64::MAX);
        let mut found = Vec::new();
        let more = loop {
            // A long list takes time, so each page gets the full timeout.
            ctx.renew_time();
            verb.page_size = u32::try_from(left.min(PAGE_SIZE)).unwrap_or(u32::MAX);
            let (keys, more) = verb.fetch_page(ctx).await?;
            left = left.saturating_sub(u64::try_from(keys.len()).unwrap_or(u64::MAX));
            verb.after = keys.last().map(|one| one.key.clone());
            if is_stream {
                ctx.out.show(&CacheKeyList::from_page(&keys, more).view())?;
            } else {
                found.extend(keys);
            }
            if !more || verb.after.is_none() || left == 0 || ctx.out.check_reader_gone() {
                break more;
            }
        };
        if !is_stream {
            ctx.out.show(&CacheKeyList::from_page(&found, more).view())?;
        }
        Ok(Exit::Done)
    }
}
