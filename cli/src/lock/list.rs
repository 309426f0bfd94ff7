//! `dsctl lock list`, which prints the locks and, with `--watch`, then streams their events.

use clap::Args;
use dsync_core::lock::Event;
use dsync_ops::lock::{self, lock_of};
use dsync_ops::{Answer as _, Operation as _};

use super::watch::{Watched, print_state_and_follow_events};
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
        if self.watch {
            print_state_and_follow_events(ctx, self.verb).await
        } else {
            self.verb.execute(ctx).await
        }
    }
}

impl Watched for lock::List {
    async fn print_state(&mut self, ctx: &Ctx) -> Result<()> {
        ctx.out.show_next(&self.clone().run(ctx).await?.view())
    }

    /// Selects events of locks that match the prefix, and events that are not about a single lock.
    fn wants(&mut self, event: &Event) -> bool {
        lock_of(event).is_none_or(|lock| lock.starts_with(&self.prefix))
    }

    async fn refresh(&mut self, _: &Ctx) -> Result<()> {
        Ok(())
    }
}
