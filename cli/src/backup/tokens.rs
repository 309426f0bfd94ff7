//! Backs up and restores access tokens. Tokens are restored only to a cluster with the same secret,
//! because their holders must not gain access to a different cluster.

use dsync_core::Code;
use dsync_core::access::ClusterTokens;

use crate::access::token::cluster;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};

/// Merges `more` into the cluster's tokens, and returns the resulting list. Returns `None` if the
/// cluster has no secret.
async fn merge_into_cluster(more: &ClusterTokens, ctx: &Ctx) -> Result<Option<ClusterTokens>> {
    match cluster::merge_tokens_on_all_nodes(more, ctx).await {
        Ok(answers) => Ok(Some(answers.list)),
        Err(failure) if failure.fault.code == Code::Conflict => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns one comment line for each certificate authority that this client trusts. These lines
/// identify the cluster that a backup came from.
fn trusted_ca_comment_lines(ctx: &Ctx) -> Vec<String> {
    let Some(access) = &ctx.settings.access else { return Vec::new() };
    let cluster = access.cluster.as_deref().unwrap_or("-");
    access.authorities.iter().map(|one| format!("# authority {one} {cluster}\n")).collect()
}

/// Returns the contents of the backup's `tokens` part, or `None` if the cluster cannot store
/// tokens.
pub(super) async fn save(ctx: &Ctx) -> Result<Option<String>> {
    let list = merge_into_cluster(&ClusterTokens::default(), ctx).await?;
    Ok(list.map(|list| trusted_ca_comment_lines(ctx).concat() + &list.serialize_text()))
}

/// Restores the tokens in `text`. Returns the number of added tokens and a human-readable summary
/// of the changes. Scripts may match the summary, so its released wording must not change.
pub(super) async fn restore(text: &str, ctx: &Ctx) -> Result<(Option<u64>, String)> {
    let list = ClusterTokens::parse(text).map_err(|why| {
        Failure::new(Code::InvalidArgument, format!("invalid token list in the backup: {why}"))
    })?;
    let Some(before) = merge_into_cluster(&ClusterTokens::default(), ctx).await? else {
        return Ok((None, "none: this cluster keeps no tokens".to_owned()));
    };
    if !trusted_ca_comment_lines(ctx).iter().any(|line| text.contains(line)) {
        // Restore the revocations anyway: a TOKENS_FILE stays valid when the secret changes, and
        // may still contain a revoked token.
        merge_into_cluster(&list.only_revocations(), ctx).await?;
        return Ok((
            None,
            "none: they were saved under another secret; create new ones".to_owned(),
        ));
    }
    let now = merge_into_cluster(&list, ctx).await?.unwrap_or_default();
    let added = token_names_missing_from_other(&now, &before);
    let revoked = token_names_missing_from_other(&before, &now);
    let changes = [("added", &added), ("revoked", &revoked)];
    let changes = changes.iter().filter(|(_, names)| !names.is_empty());
    let changes: Vec<_> =
        changes.map(|(how, names)| format!("{how} {}", names.join(", "))).collect();
    let text = if changes.is_empty() { "as they were".to_owned() } else { changes.join("; ") };
    Ok((u64::try_from(added.len()).ok(), text))
}

fn token_names_missing_from_other<'a>(
    list: &'a ClusterTokens,
    other: &ClusterTokens,
) -> Vec<&'a str> {
    let only = list.entries().filter(|one| other.entries().all(|it| it.hash != one.hash));
    only.map(|one| one.name.as_str()).collect()
}
