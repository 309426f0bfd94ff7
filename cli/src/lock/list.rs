//! `dsctl lock list`.

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{Event, LockView};
use dsync_core::name::Name;

use crate::error::Result;
use crate::exit::Exit;

use super::args::List;
use super::view::{event_lock, list};
use super::watch::{EventFilter, events_from_now, follow};
use super::{Ctx, unexpected};

/// Locks of one page.
const PAGE: u32 = 1_000;

/// Lists locks; with --watch, prints events afterwards.
pub(super) async fn run(args: List, ctx: &Ctx) -> Result<Exit> {
    if !args.watch {
        ctx.out.show(&list(&all(ctx, &args).await?))?;
        return Ok(Exit::Done);
    }
    // The events start before the listing, so that no change is missed.
    let mut next = events_from_now(ctx).await?;
    let mut filter = NamePrefix(&args.prefix);
    loop {
        ctx.out.show_next(&list(&all(ctx, &args).await?))?;
        match follow(ctx, next, &mut filter).await? {
            Some(anew) => next = anew,
            None => return Ok(Exit::Done),
        }
    }
}

/// Selects locks by the beginning of their names, and events that concern no single lock.
struct NamePrefix<'a>(&'a str);

impl EventFilter for NamePrefix<'_> {
    fn wants(&mut self, event: &Event) -> bool {
        event_lock(event).is_none_or(|lock| lock.starts_with(self.0))
    }

    async fn refresh(&mut self, _: &Ctx) -> Result<()> {
        Ok(())
    }
}

/// The locks of all pages.
async fn all(ctx: &Ctx, args: &List) -> Result<Vec<LockView>> {
    let mut found: Vec<LockView> = Vec::new();
    loop {
        let after = found.last().map(|lock| lock.name.clone());
        let (items, more) = page(ctx, &args.prefix, args.waiting, after).await?;
        let done = !more || items.is_empty();
        found.extend(items);
        if done {
            return Ok(found);
        }
    }
}

/// One page, sorted by name, and whether more follow.
pub(crate) async fn page(
    ctx: &Ctx,
    prefix: &str,
    waiting: bool,
    after: Option<Name>,
) -> Result<(Vec<LockView>, bool)> {
    let request = LockRequest::List { prefix: prefix.to_owned(), waiting, after, limit: PAGE };
    let answer = ctx.lock(request).await?;
    match answer.result {
        Ok(LockReply::Locks { items, more }) => Ok((items, more)),
        _ => Err(unexpected(&answer.served_by)),
    }
}
