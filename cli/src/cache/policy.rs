//! `dsctl cache set-policy`, which asks before it exposes data to eviction.

use clap::Args;
use dsync::api::{CacheReply, CacheRequest};
use dsync_core::cache::places::Places;
use dsync_core::cache::statistics::KeyCounts;
use dsync_ops::{Backend as _, Call};

use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::Result;
use crate::exit::Exit;
use crate::output;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct SetPolicy {
    #[command(flatten)]
    verb: dsync_ops::cache::SetPolicy,
}

impl Execute for SetPolicy {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let places = self.verb.places()?;
        if !places.is_empty() && !ctx.settings.yes {
            let KeyCounts { keys, expiring } = count_data(places.clone(), ctx).await?;
            let lasting = keys.saturating_sub(expiring);
            let question = format!(
                "This also exposes keys without a time to live ({lasting}), which may be jobs or \
                 records. Let them be evicted?"
            );
            output::confirm(&question, lasting == 0)?;
            ctx.renew_time();
        }
        self.verb.execute(ctx).await
    }
}

/// Counts the keys in some places that are never evicted.
pub(super) async fn count_data(places: Places, ctx: &Ctx) -> Result<KeyCounts> {
    let served = ctx.cache(CacheRequest::Census(places), Call::for_backend(ctx)).await?;
    let CacheReply::Census(census) = served.reply else {
        return Err(unexpected_reply_failure(&served.by));
    };
    Ok(census.data)
}
