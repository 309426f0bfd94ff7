//! `dsctl cluster status`.

use crate::error::Result;
use crate::exit::Exit;

use super::{Ctx, survey, upgrade_view, view};

/// Shows every node. Exit code 69 if no node answers.
pub(super) async fn run(ctx: &Ctx) -> Result<Exit> {
    let said = survey::node_infos(ctx).await?;
    let told = survey::upgrade::upgrades(ctx, &said, None).await;
    let upgrades: Vec<_> = told.into_iter().flatten().map(|one| one.upgrade).collect();
    ctx.out.show(&upgrade_view::unfinished(view::status(&said), &upgrades))?;
    Ok(if said.iter().any(|one| one.answer.is_ok()) { Exit::Done } else { Exit::Unavailable })
}
