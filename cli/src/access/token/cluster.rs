//! The tokens of a cluster. Every node is asked and told directly: nodes tell each other too, but one may be lost
//! before it has, and roles need not know each other.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo, TokenChange};
use dsync_core::Code;
use dsync_core::access::{ClusterTokens, Creation, Entry, Right, TokenList, check_name};
use dsync_ops::cluster::survey::processes;
use dsync_ops::node::{NodeRef, NodeReply, NodeRoute};
use dsync_ops::{Backend as _, Served};
use futures::future::join_all;
use serde_json::json;

use super::revoked;
use crate::ctx::{Ctx, unexpected};
use crate::error::{Failure, Result};
use crate::settings::installed::Installed;
use crate::survey::silent_endpoints;

/// Maximum time for one node, which writes to its disk with two syncs, perhaps after another write.
const EACH: Duration = Duration::from_secs(5);

/// What the nodes have answered.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// Their lists, merged.
    pub(crate) list: ClusterTokens,
    /// The tokens that any of them accepts, with those in files.
    accepted: ClusterTokens,
    /// The addresses of all nodes.
    addresses: Vec<String>,
    /// How many have answered.
    count: usize,
    /// The others.
    failures: Vec<(String, Failure)>,
    /// Endpoints that are silent, and that no running node knows: none may ever tell them.
    strangers: Vec<String>,
}

impl Answers {
    fn missing(&self) -> String {
        self.failures.iter().map(|(node, _)| node.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// The nodes that have answered, for a message.
    fn counted(&self) -> String {
        format!("{} of {} nodes", self.count, self.count + self.failures.len())
    }

    /// Any working cluster has a node of a majority.
    fn is_majority(&self) -> bool {
        self.count > self.failures.len()
    }

    /// The nodes that know only their `TOKENS_FILE`.
    fn earlier(&self) -> Vec<&str> {
        let earlier = self.failures.iter().filter(|(_, it)| it.fault.code == Code::Incompatible);
        earlier.map(|(node, _)| node.as_str()).collect()
    }

    /// Fails unless what these nodes know of a revocation reaches all others.
    fn reach_all(&self, name: &str) -> Result<()> {
        let (why, fix) = if !self.earlier().is_empty() {
            let why = format!("{} run an earlier version", self.earlier().join(", "));
            (why, format!("run `dsctl token revoke {name} --file FILE` with their TOKENS_FILE"))
        } else if !self.is_majority() {
            let first = self.failures.first().map(|(_, it)| it.fault.message.as_str());
            let why = format!("only {} have stored it ({})", self.counted(), first.unwrap_or("-"));
            (why, format!("start or mend {}, and run this again", self.missing()))
        } else if !self.strangers.is_empty() {
            let why = format!("nothing answers at {}", self.strangers.join(", "));
            (
                why,
                "start those nodes, or take them out of the endpoints; then run this again".into(),
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Code::Timeout, format!("{name} may still be accepted: {why}")).hint(fix))
    }
}

/// Asks one of the nodes. If the roles do not know each other, only some endpoints can forward to it.
async fn ask_node(
    known: &NodeRef,
    request: AdminRequest,
    nodes: &[NodeReply<NodeInfo>],
    ctx: &Ctx,
) -> Result<Served<AdminReply>> {
    let route = ctx.route_to(known);
    let mut served = ctx.admin_within(&route, request.clone(), EACH).await;
    for through in nodes {
        let is_unknown = served.as_ref().is_err_and(|error| error.fault.code == Code::NotFound);
        if is_unknown && through.answer.is_ok() && route.target.is_some() {
            let direct = ctx.route_to(&through.known).direct;
            let other = NodeRoute { direct, target: route.target.clone(), role: route.role };
            served = ctx.admin_within(&other, request.clone(), EACH).await;
        }
    }
    served.map_err(Failure::from)
}

/// Adds to the list of every node; with an empty one it only reads.
///
/// # Errors
/// No node has done so. `Conflict`: they have no secret. `Incompatible`: they run an earlier version.
pub(crate) async fn send(more: &ClusterTokens, ctx: &Ctx) -> Result<Answers> {
    send_text(if more.is_empty() { String::new() } else { more.print() }, ctx).await
}

async fn send_text(list: String, ctx: &Ctx) -> Result<Answers> {
    ctx.renew_time();
    let (nodes, mut all) = (processes(ctx).await?, Answers::default());
    let ask = async |NodeReply { known, answer }: &NodeReply<_>| -> Result<_> {
        answer.as_ref().map_err(Clone::clone)?;
        let request = AdminRequest::Tokens(TokenChange { list: list.clone() });
        let Served { reply, by } = ask_node(known, request, &nodes, ctx).await?;
        let AdminReply::Tokens(report) = reply else { return Err(unexpected(&by)) };
        let parse = |text| ClusterTokens::parse(text).map_err(|_| unexpected(&by));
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
        all.strangers = silent_endpoints(&nodes, ctx).await;
        return Ok(all);
    }
    // A refusal tells more than a node that is down.
    let failures = all.failures.into_iter().map(|(_, failure)| failure);
    let first =
        failures.min_by_key(|it| matches!(it.fault.code, Code::Unavailable | Code::Timeout));
    Err(first.unwrap_or_else(|| Failure::new(Code::Unavailable, "no node is known")))
}

/// The tokens that some node accepts, by name, and the stored list, which tells how they were created.
pub(super) async fn list(ctx: &Ctx) -> Result<(TokenList, ClusterTokens)> {
    let all = send(&ClusterTokens::default(), ctx).await?;
    if !all.failures.is_empty() {
        ctx.out.note(&format!("no list from {}", all.missing()));
    }
    let mut entries: Vec<Entry> = all.accepted.entries().cloned().collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok((TokenList { entries, revoked: Vec::new() }, all.list))
}

/// Gives the nodes a new token, and returns what the user should know.
pub(super) async fn create(entry: Entry, ctx: &Ctx) -> Result<String> {
    let name = entry.name.clone();
    check_name(&name).map_err(Failure::usage)?;
    let before = send(&ClusterTokens::default(), ctx).await?;
    if let Some(node) = before.earlier().first() {
        let text = format!("{node} runs an earlier version, and would not know the token");
        return Err(Failure::new(Code::Incompatible, text).hint("upgrade it first, or use --file"));
    }
    // Otherwise the others could neither list nor revoke it.
    if !before.is_majority() {
        return Err(Failure::new(Code::Unavailable, format!("only {} answer", before.counted()))
            .hint(format!("nothing was done; start {}", before.missing())));
    }
    if before.accepted.entries().any(|one| one.name == name) {
        return Err(Failure::usage(format!("the cluster already has a token {name}")).hint(
            format!("choose another name, or end that token first: dsctl token revoke {name}"),
        ));
    }
    let own = ctx.settings.access.as_ref().map(|access| access.token.hash());
    let by =
        before.accepted.entries().find(|one| Some(one.hash) == own).map(|one| one.name.clone());
    let creation =
        (entry.revocation(), Creation { at_s: crate::output::human::since_1970().as_secs(), by });
    let settings = client_settings(&entry, &before.addresses, ctx);
    let all = send(&ClusterTokens::of([entry], []).with_creations([creation]), ctx).await?;
    let late = if all.failures.is_empty() {
        String::new()
    } else {
        format!(", and pass it on to {}", all.missing())
    };
    if !all.strangers.is_empty() {
        ctx.out.note(&format!(
            "nothing answers at {}: a node there may never learn of it",
            all.strangers.join(", ")
        ));
    }
    Ok(format!("{} accept it{late}; {settings}", all.counted()))
}

/// Tells which variables a client needs for a new token.
pub(super) fn client_settings(entry: &Entry, nodes: &[String], ctx: &Ctx) -> String {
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

/// Ends a token that was taken out of a file. The nodes may read other copies of that.
pub(super) async fn revoke_of_file(token: &Entry, ctx: &Ctx) -> Result<()> {
    let name = &token.name;
    let again = format!("run `dsctl token revoke {name}`");
    let doubt =
        |why: &str| Failure::new(Code::Timeout, format!("{name} may still be accepted: {why}"));
    match send_text(ClusterTokens::revoking(&[token]), ctx).await {
        // It is left alone: it may be the successor, or the file may be for another cluster.
        Ok(all) if all.accepted.entries().any(|one| one.name == *name) => {
            return Err(doubt("the nodes have another token of that name than the file had")
                .hint(format!("to end that too, {again}")));
        }
        // Nodes of an earlier version store nothing, but the check asks them.
        Ok(all) if all.count + all.earlier().len() <= all.failures.len() - all.earlier().len() => {
            return Err(doubt(&format!("only {} have stored it", all.counted()))
                .hint(format!("start or mend {}, and {again}", all.missing())));
        }
        // No failure, because a file can be prepared without a cluster.
        Err(failure) if !matches!(failure.fault.code, Code::Conflict | Code::Incompatible) => {
            let why = &failure.fault.message;
            ctx.out.note(&format!(
                "no node was told ({why}): unless they read this very file, {again}"
            ));
        }
        // The check does not count them.
        Ok(all) if !all.strangers.is_empty() => {
            let silent = all.strangers.join(", ");
            ctx.out.note(&format!(
                "nothing answers at {silent}: a node there may accept {name} until it reads this file"
            ));
        }
        Ok(_) | Err(_) => {}
    }
    revoked::check(token, ctx).await
}

/// Names the tokens that the holder of a revoked one may still have.
fn note_descendants(name: &str, revoked: &[&Entry], list: &ClusterTokens, ctx: &Ctx) {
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

/// Ends every token of that name, also those in the files of nodes.
pub(super) async fn revoke(name: &str, ctx: &Ctx) -> Result<()> {
    let before = send(&ClusterTokens::default(), ctx).await?;
    let tokens: Vec<&Entry> = before.accepted.entries().filter(|one| one.name == name).collect();
    let Some(first) = tokens.first() else {
        // A revocation keeps no name, so this may be the repetition of one that has not reached all.
        let text = format!("{} were asked, and none accepts a token {name:?}", before.counted());
        before.reach_all(name).inspect_err(|_| ctx.out.note(&text))?;
        return Err(Failure::new(Code::NotFound, text).hint("`dsctl token list` lists them"));
    };
    let sent = send_text(ClusterTokens::revoking(&tokens), ctx).await;
    note_descendants(name, &tokens, &before.list, ctx);
    if tokens.iter().any(|one| before.list.entries().all(|other| other != *one)) {
        ctx.out.note(&format!(
            "{name} is from a TOKENS_FILE, and nodes of an earlier version accept it while it is there: also run \
             `dsctl token revoke {name} --file FILE`"
        ));
    }
    let own = ctx.settings.access.as_ref().map(|access| access.token.hash());
    if tokens.iter().any(|one| Some(one.hash) == own) {
        // The nodes end the connections before they can answer.
        let check = Ctx::again(ctx).admin(AdminRequest::Ping, None).await;
        if check.is_err_and(|failure| failure.fault.code == Code::Denied) {
            before.reach_all(name)?;
            let text = format!("{name} revoked: it was the token of this command");
            return ctx.out.done("TokenRevoked", json!({"name": name}), &text);
        }
    }
    sent?.reach_all(name)?;
    revoked::check(first, ctx).await
}
