//! The tokens in a backup. They come back only to a cluster with the same secret: to another one, they would let
//! strangers in.

use dsync_core::Code;
use dsync_core::access::ClusterTokens;

use crate::access::token::cluster;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};

/// Adds to the tokens of the cluster, and returns them; `None`: it has no secret, or an earlier version.
async fn merge(more: &ClusterTokens, ctx: &Ctx) -> Result<Option<ClusterTokens>> {
    match cluster::send(more, ctx).await {
        Ok(answers) => Ok(Some(answers.list)),
        Err(failure) if failure.fault.code == Code::Conflict => Ok(None),
        Err(failure) if failure.fault.code == Code::Incompatible && more.is_empty() => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// A comment for each authority by which this client knows the cluster.
fn origins(ctx: &Ctx) -> Vec<String> {
    let Some(access) = &ctx.settings.access else { return Vec::new() };
    let cluster = access.cluster.as_deref().unwrap_or("-");
    access.authorities.iter().map(|one| format!("# authority {one} {cluster}\n")).collect()
}

/// The text of the part, if the cluster keeps tokens.
pub(super) async fn save(ctx: &Ctx) -> Result<Option<String>> {
    let list = merge(&ClusterTokens::default(), ctx).await?;
    Ok(list.map(|list| origins(ctx).concat() + &list.print()))
}

/// Returns how many tokens were added, and for people what has changed.
pub(super) async fn restore(text: &str, ctx: &Ctx) -> Result<(Option<u64>, String)> {
    let list = ClusterTokens::parse(text)
        .map_err(|why| Failure::new(Code::InvalidArgument, format!("its tokens: {why}")))?;
    let Some(before) = merge(&ClusterTokens::default(), ctx).await? else {
        return Ok((None, "none: this cluster keeps no tokens".to_owned()));
    };
    if !origins(ctx).iter().any(|line| text.contains(line)) {
        // A TOKENS_FILE outlasts the secret, and may still have a revoked token.
        merge(&list.only_revocations(), ctx).await?;
        return Ok((
            None,
            "none: they were saved under another secret; create new ones".to_owned(),
        ));
    }
    let now = merge(&list, ctx).await?.unwrap_or_default();
    let (added, revoked) = (only_in(&now, &before), only_in(&before, &now));
    let changes = [("added", &added), ("revoked", &revoked)];
    let changes = changes.iter().filter(|(_, names)| !names.is_empty());
    let changes: Vec<_> =
        changes.map(|(how, names)| format!("{how} {}", names.join(", "))).collect();
    let text = if changes.is_empty() { "as they were".to_owned() } else { changes.join("; ") };
    Ok((u64::try_from(added.len()).ok(), text))
}

fn only_in<'a>(list: &'a ClusterTokens, other: &ClusterTokens) -> Vec<&'a str> {
    let only = list.entries().filter(|one| other.entries().all(|it| it.hash != one.hash));
    only.map(|one| one.name.as_str()).collect()
}
