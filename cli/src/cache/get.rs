//! `dsctl cache get` and `mget`. With `-o plain`, they print values in full.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dsync::cache::Tag;
use dsync_ops::{Operation as _, cache, parse};

use super::load;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::style::Format;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Get {
    #[command(flatten)]
    verb: cache::Get,
    /// If the key is missing, run COMMAND and store its output; of all who ask, only one runs it
    #[arg(long, requires = "command", conflicts_with = "max_stale")]
    or_load: bool,
    /// Time until a loaded value expires [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_key, allow_hyphen_values = true, requires = "or_load")]
    ttl: Option<Duration>,
    /// A tag for a loaded value; may be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = parse::name, requires = "or_load")]
    tags: Vec<Tag>,
    /// While another caller loads, accept a value that has expired at most this long ago
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true, requires = "or_load")]
    stale_while_loading: Option<Duration>,
    /// Maximum time to wait for another loader [default: as long as it runs]
    #[arg(long, value_name = "DURATION", value_parser = parse::wait, allow_hyphen_values = true, requires = "or_load")]
    wait: Option<Duration>,
    /// The loader, with its arguments
    #[arg(last = true, value_name = "COMMAND", requires = "or_load")]
    command: Vec<OsString>,
}

impl Execute for Get {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if self.or_load {
            let stale = self.stale_while_loading.unwrap_or_default();
            let mut options = dsync::cache::Load::new().stale_while_loading(stale);
            options = self.ttl.into_iter().fold(options, dsync::cache::Load::ttl);
            options = self.wait.into_iter().fold(options, dsync::cache::Load::wait);
            let options = self.tags.iter().try_fold(options, |all, tag| all.tag(tag.as_str()))?;
            let stored_as = (self.ttl, self.tags);
            return load::run(ctx, &self.verb.key, (&options, stored_as), &self.command).await;
        }
        if ctx.settings.output != Format::Plain {
            return self.verb.execute(ctx).await;
        }
        ctx.out.bytes(self.verb.fetch(ctx).await?.as_bytes().unwrap_or_default())?;
        Ok(Exit::Done)
    }
}

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Mget {
    #[command(flatten)]
    verb: cache::Mget,
}

impl Execute for Mget {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if ctx.settings.output != Format::Plain {
            return self.verb.execute(ctx).await;
        }
        ctx.out.show(&self.verb.run(ctx).await?.untruncated_view())?;
        Ok(Exit::Done)
    }
}
