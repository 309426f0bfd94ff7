//! Manages the tokens that a cluster stores. `dsctl` sends each change to every node. Nodes also
//! propagate changes to each other, but a node may fail before it has done so, and nodes of
//! different roles may not know each other.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo, TokenChange};
use dsync_core::Code;
use dsync_core::access::{ClusterTokens, Creation, Entry, Right, TokenList, check_name};
use dsync_ops::cluster::survey::fetch_process_infos;
use dsync_ops::node::{NodeRef, NodeReply, NodeRoute};
use dsync_ops::{Backend as _, Served};
use futures::future::join_all;
use serde_json::json;

use super::revoke_command;
use super::revoked;
use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::{Failure, Result};
use crate::settings::installed::Installed;
use crate::survey::find_unresponsive_endpoints;

/// Timeout for a request to one node. The node needs two fsyncs to store a change, and may have to
/// finish another write first.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The combined responses of all nodes to a token request.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// The stored token lists of all responding nodes, merged.
    pub(crate) list: ClusterTokens,
    /// The unrevoked tokens of all responding nodes, including expired tokens and tokens from a
    /// `TOKENS_FILE`.
    accepted: ClusterTokens,
    /// The addresses of all nodes.
    addresses: Vec<String>,
    /// The number of nodes that responded successfully.
    count: usize,
    /// The name and error of each node for which the request failed.
    failures: Vec<(String, Failure)>,
    /// User-specified endpoints that do not respond and that no running node knows. A change may
    /// never propagate to them.
    unreachable_endpoints: Vec<String>,
}

impl Answers {
    fn failed_node_names(&self) -> String {
        self.failures.iter().map(|(node, _)| node.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Formats the number of successful responses as "N of M nodes".
    fn format_success_count(&self) -> String {
        format!("{} of {} nodes", self.count, self.count + self.failures.len())
    }

    /// Returns whether the request succeeded on a majority of the nodes, counting all roles
    /// together.
    fn succeeded_on_majority(&self) -> bool {
        self.count > self.failures.len()
    }

    /// Returns an error unless a revocation stored on the responding nodes will propagate to all
    /// other nodes.
    fn check_revocation_propagates(&self, name: &str) -> Result<()> {
        let (why, fix) = if !self.succeeded_on_majority() {
            let first = self.failures.first().map(|(_, it)| it.fault.message.as_str());
            let why = format!(
                "only {} have stored the revocation ({})",
                self.format_success_count(),
                first.unwrap_or("-")
            );
            (
                why,
                format!("start or repair {}, and run this command again", self.failed_node_names()),
            )
        } else if !self.unreachable_endpoints.is_empty() {
            let why = format!("nothing answers at {}", self.unreachable_endpoints.join(", "));
            (
                why,
                "start those nodes, or remove them from the endpoints; then run this command again"
                    .into(),
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Code::Timeout, format!("token {name} may still be accepted: {why}"))
            .hint(fix))
    }
}

/// Sends a request to the node `known`. If the node is not found, retries through the other nodes:
/// when the roles do not know each other, only some endpoints can forward to it.
async fn ask_node(
    known: &NodeRef,
    request: AdminRequest,
    nodes: &[NodeReply<NodeInfo>],
    ctx: &Ctx,
) -> Result<Served<AdminReply>> {
    let route = ctx.route_to(known);
    let mut served = ctx.admin_within(&route, request.clone(), NODE_TIMEOUT).await;
    for through in nodes {
        let is_unknown = served.as_ref().is_err_and(|error| error.fault.code == Code::NotFound);
        if is_unknown && through.answer.is_ok() && route.target.is_some() {
            let direct = ctx.route_to(&through.known).direct;
            let other = NodeRoute { direct, target: route.target.clone(), role: route.role };
            served = ctx.admin_within(&other, request.clone(), NODE_TIMEOUT).await;
        }
    }
    served.map_err(Failure::from)
}

/// Merges `more` into the token list of every node. Pass an empty list to only read the lists.
///
/// # Errors
/// Fails if the request succeeded on no node. The code is `Conflict` if the nodes have no cluster
/// secret.
pub(crate) async fn merge_tokens_on_all_nodes(more: &ClusterTokens, ctx: &Ctx) -> Result<Answers> {
    merge_token_text_on_all_nodes(
        if more.is_empty() { String::new() } else { more.serialize_text() },
        ctx,
    )
    .await
}

async fn merge_token_text_on_all_nodes(list: String, ctx: &Ctx) -> Result<Answers> {
    ctx.renew_time();
    let nodes = fetch_process_infos(ctx).await?;
    let mut all = Answers::default();
    let ask = async |NodeReply { known, answer }: &NodeReply<_>| -> Result<_> {
        answer.as_ref().map_err(Clone::clone)?;
        let request = AdminRequest::Tokens(TokenChange { list: list.clone() });
        let Served { reply, by } = ask_node(known, request, &nodes, ctx).await?;
        let AdminReply::Tokens(report) = reply else { return Err(unexpected_reply_failure(&by)) };
        let parse = |text| ClusterTokens::parse(text).map_err(|_| unexpected_reply_failure(&by));
        Ok((parse(&report.list)?, parse(&report.accepted)?))
    };
    for (one, answer) in nodes.iter().zip(join_all(nodes.iter().map(ask)).await) {
        match answer {
            Ok((list, accepted)) => {
                (all.list, all.accepted) = (all.list.merged(&list), all.accepted.merged(&accepted));
                all.count += 1;
            }
            Err(failure) => all.failures.push((one.known.label().to_owned(), failure)),
        }
    }
    if all.count > 0 {
        all.addresses = nodes.iter().map(|one| one.known.address.clone()).collect();
        all.unreachable_endpoints = find_unresponsive_endpoints(&nodes, ctx).await;
        // Node files can name a role that is entirely down, and that the running nodes do not know.
        let answers = |role| nodes.iter().any(|one| one.known.role == role && one.answer.is_ok());
        let has_file =
            |one: &NodeRef| ctx.settings.expected.iter().any(|it| it.address == one.address);
        let isolated = nodes
            .iter()
            .map(|one| &one.known)
            .filter(|one| one.role.is_some() && has_file(one) && !answers(one.role));
        all.unreachable_endpoints.extend(isolated.map(|one| one.address.clone()));
        return Ok(all);
    }
    // Prefer an error that a node returned, because it is more informative than "node is down".
    let failures = all.failures.into_iter().map(|(_, failure)| failure);
    let first =
        failures.min_by_key(|it| matches!(it.fault.code, Code::Unavailable | Code::Timeout));
    Err(first.unwrap_or_else(|| Failure::new(Code::Unavailable, "no nodes were found")))
}

/// Returns the unrevoked tokens of the responding nodes, sorted by name, and the stored list, which
/// records who created each token and when.
pub(super) async fn list(ctx: &Ctx) -> Result<(TokenList, ClusterTokens)> {
    let all = merge_tokens_on_all_nodes(&ClusterTokens::default(), ctx).await?;
    if !all.failures.is_empty() {
        ctx.out.note(&format!("could not get the token list from {}", all.failed_node_names()));
    }
    let mut entries: Vec<Entry> = all.accepted.entries().cloned().collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok((TokenList { entries, revoked: Vec::new() }, all.list))
}

/// Stores a new token on the nodes, and returns a note to show to the user.
pub(super) async fn create(entry: Entry, ctx: &Ctx) -> Result<String> {
    let name = entry.name.clone();
    check_name(&name).map_err(Failure::usage)?;
    let before = merge_tokens_on_all_nodes(&ClusterTokens::default(), ctx).await?;
    // Require a majority. Otherwise the remaining nodes could neither list nor revoke the token.
    if !before.succeeded_on_majority() {
        return Err(Failure::new(
            Code::Unavailable,
            format!("cannot create the token: only {} answer", before.format_success_count()),
        )
        .hint(format!("nothing was done; start {}", before.failed_node_names())));
    }
    if before.accepted.entries().any(|one| one.name == name) {
        return Err(Failure::usage(format!("the cluster already has a token {name}")).hint(
            format!(
                "choose another name, or revoke that token first: {}",
                revoke_command(&name, "")
            ),
        ));
    }
    let own = ctx.settings.access.as_ref().map(|access| access.token.hash());
    let by =
        before.accepted.entries().find(|one| Some(one.hash) == own).map(|one| one.name.clone());
    let creation = (
        entry.revocation_id(),
        Creation { at_s: crate::output::human::since_1970().as_secs(), by },
    );
    let settings = client_setup_hint(&entry, &before.addresses, ctx);
    let all = merge_tokens_on_all_nodes(
        &ClusterTokens::from_parts([entry], []).with_creation_records([creation]),
        ctx,
    )
    .await?;
    let late = if all.failures.is_empty() {
        String::new()
    } else {
        format!(", and will forward it to {}", all.failed_node_names())
    };
    if !all.unreachable_endpoints.is_empty() {
        ctx.out.note(&format!(
            "nothing answers at {}: a node there may never receive the new token",
            all.unreachable_endpoints.join(", ")
        ));
    }
    Ok(format!("{} accept the token{late}; {settings}", all.format_success_count()))
}

/// Returns instructions for configuring a client to use a new token.
pub(super) fn client_setup_hint(entry: &Entry, nodes: &[String], ctx: &Ctx) -> String {
    if !entry.prefixes.is_empty() {
        return "a token with prefixes works over HTTP, Redis and SQS, but not in dsctl; `dsctl ca` prints the \
                certificate that those clients must trust".to_owned();
    }
    let access = ctx.settings.access.as_ref();
    let cluster = access
        .and_then(|access| access.cluster.as_ref())
        .map(|name| format!("DSCTL_CLUSTER to {name}, "));
    let is_installed = ctx.settings.has_default_endpoints && Installed::find().is_some();
    let endpoints = (is_installed && !nodes.is_empty())
        .then(|| format!("DSCTL_ENDPOINTS to {}, ", nodes.join(",")));
    let authorities = access.map_or_else(
        || "the authority that `dsctl init` printed".to_owned(),
        |access| access.authorities.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    );
    let more: String = endpoints.into_iter().chain(cluster).collect();
    format!("clients set {more}DSCTL_TOKEN to the token, and DSCTL_AUTHORITY to {authorities}")
}

/// Revokes a token on the nodes after it was removed from a tokens file, because the nodes may be
/// reading other copies of that file.
pub(super) async fn revoke_file_token(token: &Entry, ctx: &Ctx) -> Result<()> {
    let name = &token.name;
    let again = format!("run {}", revoke_command(name, ""));
    let unconfirmed = |why: &str| {
        Failure::new(Code::Timeout, format!("token {name} may still be accepted: {why}"))
    };
    match merge_token_text_on_all_nodes(ClusterTokens::revocation_text(&[token]), ctx).await {
        // Do not revoke a different token with the same name: it may be the replacement, or the
        // file may belong to another cluster.
        Ok(all) if all.accepted.entries().any(|one| one.name == *name) => {
            return Err(unconfirmed(
                "the nodes have a token with the same name that differs from the one in the file",
            )
            .hint(format!("to revoke that token too, {again}")));
        }
        Ok(all) if !all.succeeded_on_majority() => {
            return Err(unconfirmed(&format!(
                "only {} have stored the revocation",
                all.format_success_count()
            ))
            .hint(format!("start or repair {}, and {again}", all.failed_node_names())));
        }
        // Only warn, because a tokens file can be edited without a running cluster.
        Err(failure) if failure.fault.code != Code::Conflict => {
            let why = &failure.fault.message;
            ctx.out.note(&format!(
                "no node was notified of the revocation ({why}): unless the nodes read this same \
                 file, {again}"
            ));
        }
        // Warn about these endpoints here, because `wait_until_token_refused` does not count them.
        Ok(all) if !all.unreachable_endpoints.is_empty() => {
            let silent = all.unreachable_endpoints.join(", ");
            ctx.out.note(&format!(
                "nothing answers at {silent}: a node there may accept {name} until it reads this file"
            ));
        }
        Ok(_) | Err(_) => {}
    }
    revoked::wait_until_token_refused(token, ctx).await
}

/// Warns about tokens that were created, directly or indirectly, with the revoked token, because
/// its holder may still have them.
fn warn_about_tokens_created_by(name: &str, revoked: &[&Entry], list: &ClusterTokens, ctx: &Ctx) {
    let mut family = vec![name];
    while let Some(child) = list.entries().find(|entry| {
        let creator = list.creation(entry).and_then(|it| it.by.as_deref());
        creator.is_some_and(|it| family.contains(&it)) && !family.contains(&entry.name.as_str())
    }) {
        family.push(&child.name);
    }
    if let [_, children @ ..] = &family[..]
        && !children.is_empty()
    {
        ctx.out.note(&format!(
            "{name} has created tokens that stay valid until you revoke them: {}",
            children.join(", ")
        ));
    }
    let unknown =
        list.entries().filter(|entry| entry.name != name && list.creation(entry).is_none());
    let unknown: Vec<&str> = unknown.map(|entry| entry.name.as_str()).collect();
    if !unknown.is_empty() && revoked.iter().any(|entry| entry.right == Right::Admin) {
        ctx.out.note(&format!("it is unknown who created these tokens: {}", unknown.join(", ")));
    }
}

/// Revokes every token called `name`, including tokens from a node's `TOKENS_FILE`.
pub(super) async fn revoke(name: &str, ctx: &Ctx) -> Result<()> {
    let before = merge_tokens_on_all_nodes(&ClusterTokens::default(), ctx).await?;
    let tokens: Vec<&Entry> = before.accepted.entries().filter(|one| one.name == name).collect();
    let Some(first) = tokens.first() else {
        // Revocations do not record the token's name, so the user may be retrying a revocation that
        // has not reached all nodes yet.
        let text = format!(
            "{} were asked, and none accepts a token {name:?}",
            before.format_success_count()
        );
        before.check_revocation_propagates(name).inspect_err(|_| ctx.out.note(&text))?;
        return Err(Failure::new(Code::NotFound, text)
            .hint("run `dsctl token list` to see the existing tokens"));
    };
    let sent = merge_token_text_on_all_nodes(ClusterTokens::revocation_text(&tokens), ctx).await;
    warn_about_tokens_created_by(name, &tokens, &before.list, ctx);
    let own = ctx.settings.access.as_ref().map(|access| access.token.hash());
    if tokens.iter().any(|one| Some(one.hash) == own) {
        // This command revoked its own token, so the nodes may close the connections before they
        // reply. A denied ping confirms the revocation.
        let check = Ctx::fresh_copy(ctx).admin(AdminRequest::Ping, None).await;
        if check.is_err_and(|failure| failure.fault.code == Code::Denied) {
            before.check_revocation_propagates(name)?;
            let text = format!("{name} revoked: it was the token that this command used");
            return ctx.out.report_success("TokenRevoked", json!({"name": name}), &text);
        }
    }
    sent?.check_revocation_propagates(name)?;
    revoked::wait_until_token_refused(first, ctx).await
}
