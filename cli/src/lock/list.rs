//! `dsctl lock list`: once, or followed by events.

use clap::Args;
use dsync_core::lock::Event;
use dsync_ops::lock::{self, lock_of};
use dsync_ops::{Answer as _, Operation as _};

use super::watch::{EventFilter, events_from_now, follow};
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct List {
    #[command(flatten)]
    verb: lock::List,
    /// Keep running, and print events as they happen
    #[arg(long)]
    watch: bool,
}

impl Execute for List {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if !self.watch {
            return self.verb.execute(ctx).await;
        }
        // The events start before the listing, so that no change is missed.
        let mut next = events_from_now(ctx).await?;
        let mut filter = NamePrefix(&self.verb.prefix);
        loop {
            ctx.out.show_next(&self.verb.clone().run(ctx).await?.view())?;
            match follow(ctx, next, &mut filter).await? {
                Some(anew) => next = anew,
                None => return Ok(Exit::Done),
            }
        }
    }
}

/// Selects locks by the beginning of their names, and events that concern no single lock.
struct NamePrefix<'a>(&'a str);

impl EventFilter for NamePrefix<'_> {
    fn wants(&mut self, event: &Event) -> bool {
        lock_of(event).is_none_or(|lock| lock.starts_with(self.0))
    }

    async fn refresh(&mut self, _: &Ctx) -> Result<()> {
        Ok(())
    }
}
