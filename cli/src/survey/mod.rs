//! Asks all nodes at the same time. A node that does not answer is part of the result.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::{Code, Fault};
use futures::future::join_all;

use crate::ctx::{Ctx, unexpected};
use crate::error::Result;

use self::route::NodeRoute;

pub(crate) use dsync_ops::documents::node::{NodeRef, NodeReply};

pub(crate) mod raft;
pub(crate) mod route;
pub(crate) mod upgrade;

/// Maximum time for one node.
pub(crate) const EACH: Duration = Duration::from_secs(1);
/// How often nodes that others name are asked in turn.
const ROUNDS: usize = 3;

/// Adds a node unless it is known; fills in what was unknown of it.
pub(crate) fn learn(all: &mut Vec<NodeRef>, news: NodeRef) {
    match all.iter_mut().find(|old| old.same(&news)) {
        Some(old) => {
            old.node = old.node.take().or(news.node);
            old.role = old.role.take().or(news.role);
        }
        None => all.push(news),
    }
}

/// Every node that the cluster or a node file names.
pub(crate) async fn directory(ctx: &Ctx) -> Result<Vec<NodeRef>> {
    let mut all: Vec<NodeRef> = Vec::new();
    let answer = ctx.admin(AdminRequest::Directory, None).await;
    match answer {
        Ok(answer) => match answer.result {
            Ok(AdminReply::Directory(entries)) => {
                for entry in entries {
                    let node = Some(entry.node.to_string());
                    learn(
                        &mut all,
                        NodeRef { node, role: Some(entry.role), address: entry.address },
                    );
                }
                let node = Some(answer.served_by);
                learn(&mut all, NodeRef { node, role: None, address: answer.address });
            }
            _ => return Err(unexpected(&answer.served_by)),
        },
        // With node files there is a list to show even if no node answers.
        Err(failure) if ctx.settings.expected.is_empty() => return Err(failure),
        Err(_) => {}
    }
    for expected in &ctx.settings.expected {
        let (node, role) = (expected.node.clone(), expected.role);
        learn(&mut all, NodeRef { node, role, address: expected.address.clone() });
    }
    Ok(all)
}

/// The information of every node. Nodes that only others name are asked too.
pub(crate) async fn node_infos(ctx: &Ctx) -> Result<Vec<NodeReply<NodeInfo>>> {
    let known = directory(ctx).await?;
    Ok(node_infos_of(ctx, known).await)
}

/// The information of these nodes and of nodes that they name, and of all endpoints that answer: they
/// may belong to another cluster, of which these know nothing.
pub(crate) async fn node_infos_of(ctx: &Ctx, known: Vec<NodeRef>) -> Vec<NodeReply<NodeInfo>> {
    let others = strangers(ctx, &known);
    let others = join_all(others.into_iter().map(|one| node_info(ctx, one)));
    let (mut said, others) = tokio::join!(infos_around(ctx, known), others);
    said.extend(others.into_iter().filter(|one| one.answer.is_ok()));
    said.sort_by_key(|one| (one.known.role, one.known.label().to_owned()));
    without_doubles(said)
}

/// The endpoints that nobody names. One that does not answer may be another address of a known node.
fn strangers(ctx: &Ctx, known: &[NodeRef]) -> Vec<NodeRef> {
    let endpoints = ctx.settings.endpoints.iter();
    let unknown = endpoints.filter(|address| known.iter().all(|one| one.address != **address));
    unknown.map(|address| NodeRef { node: None, role: None, address: address.clone() }).collect()
}

async fn infos_around(ctx: &Ctx, mut known: Vec<NodeRef>) -> Vec<NodeReply<NodeInfo>> {
    let mut said: Vec<NodeReply<NodeInfo>> = Vec::new();
    for _ in 0..ROUNDS {
        let asked = said.len();
        let unasked = known.get(asked..).unwrap_or_default().to_vec();
        if unasked.is_empty() {
            break;
        }
        let answers = join_all(unasked.into_iter().map(|one| node_info(ctx, one))).await;
        for one in answers {
            if let Ok(info) = &one.answer {
                for peer in configured(info).filter(is_there) {
                    learn(&mut known, peer);
                }
            }
            said.push(one);
        }
    }
    said
}

/// Removes duplicates: nodes that were found both by address and by name.
fn without_doubles<T>(said: Vec<NodeReply<T>>) -> Vec<NodeReply<T>> {
    let mut kept: Vec<NodeReply<T>> = Vec::new();
    for one in said {
        match kept.iter_mut().find(|old| old.known.same(&one.known)) {
            Some(old) if old.answer.is_err() && one.answer.is_ok() => *old = one,
            Some(_) => {}
            None => kept.push(one),
        }
    }
    kept
}

async fn node_info(ctx: &Ctx, mut known: NodeRef) -> NodeReply<NodeInfo> {
    let info = |reply| match reply {
        AdminReply::Node(info) => Some((info.address.clone(), *info)),
        _ => None,
    };
    let answer = ask_itself(ctx, &known, AdminRequest::NodeInfo, info).await;
    if let Ok(info) = &answer {
        known.node = Some(info.node.clone());
        known.role = Some(info.role);
    }
    NodeReply { known, answer }
}

/// The nodes in a node's configuration. Those in `PEER_ADDRESSES` have its role; the role of those
/// in `CLUSTER_ADDRESSES` is unknown.
fn configured(info: &NodeInfo) -> impl Iterator<Item = NodeRef> {
    let is_in = |key: &str, address: &str| {
        let setting = info.settings.iter().find(|setting| setting.key == key);
        setting.is_some_and(|setting| setting.value.split(',').any(|one| one.trim() == address))
    };
    info.peers.iter().map(move |peer| {
        let address = peer.address.clone();
        let elsewhere = is_in("CLUSTER_ADDRESSES", &address) && !is_in("PEER_ADDRESSES", &address);
        let role = (!elsewhere).then_some(info.role);
        NodeRef { node: peer.node.clone(), role, address }
    })
}

/// Whether a configured node of another role has ever answered. Until then it is only planned, and
/// only `cluster topology` shows it.
fn is_there(one: &NodeRef) -> bool {
    one.role.is_some() || one.node.is_some()
}

/// Addresses of other roles at which nothing has answered yet.
pub(crate) fn unheard(said: &[NodeReply<NodeInfo>]) -> Vec<String> {
    let infos = said.iter().filter_map(|one| one.answer.as_ref().ok());
    let planned = infos.flat_map(configured).filter(|one| !is_there(one));
    let is_known = |one: &NodeRef| said.iter().any(|met| met.known.address == one.address);
    let mut unheard: Vec<String> =
        planned.filter(|one| !is_known(one)).map(|one| one.address).collect();
    unheard.sort_unstable();
    unheard.dedup();
    unheard
}

/// Every node that is known or planned: the directory, and the configuration of the node that
/// answered.
pub(crate) async fn planned(ctx: &Ctx) -> Result<Vec<NodeRef>> {
    let mut all = directory(ctx).await?;
    if let Ok(answer) = ctx.admin(AdminRequest::NodeInfo, None).await
        && let Ok(AdminReply::Node(info)) = answer.result
    {
        for one in configured(&info) {
            learn(&mut all, one);
        }
    }
    Ok(all)
}

/// Asks a node about itself. If another node has the same name, the one at the known address counts.
/// `of`: its address, and the answer.
async fn ask_itself<T>(
    ctx: &Ctx,
    known: &NodeRef,
    request: AdminRequest,
    of: impl Fn(AdminReply) -> Option<(String, T)>,
) -> std::result::Result<T, Fault> {
    let read = |reply: AdminReply| of(reply).ok_or_else(|| unexpected(known.label()).fault);
    let said = ask(ctx, known, request.clone()).await.and_then(read);
    let is_it = match &said {
        Ok((address, _)) => *address == known.address,
        Err(fault) => fault.code != Code::WrongRole,
    };
    let by_name = NodeRoute::of(known, ctx).target.is_some() && known.node.is_some();
    if is_it || !by_name {
        return said.map(|(_, answer)| answer);
    }
    let there = NodeRef { node: None, ..known.clone() };
    let there = ask(ctx, &there, request).await.and_then(read);
    there.or(said).map(|(_, answer)| answer)
}

/// Asks one node, for at most a second.
async fn ask(
    ctx: &Ctx,
    known: &NodeRef,
    request: AdminRequest,
) -> std::result::Result<AdminReply, Fault> {
    let way = NodeRoute::of(known, ctx);
    let options = ctx.options(EACH, way.target);
    way.client.admin(request, options).await?.result
}

#[cfg(test)]
mod tests {
    use dsync::api::{PeerView, Setting};
    use dsync_core::node::Role;

    use crate::cluster::view::sample;

    use super::*;

    fn known(node: Option<&str>, address: &str) -> NodeRef {
        NodeRef { node: node.map(str::to_owned), role: None, address: address.to_owned() }
    }

    #[test]
    fn a_node_is_known_once() {
        let mut all = Vec::new();
        learn(&mut all, known(Some("a"), "h:1"));
        learn(&mut all, known(None, "h:1"));
        learn(&mut all, known(Some("a"), "other:1"));
        learn(&mut all, known(None, "h:2"));
        learn(&mut all, known(Some("b"), "h:2"));
        assert_eq!(all, [known(Some("a"), "h:1"), known(Some("b"), "h:2")]);
    }

    #[test]
    fn of_two_rows_for_one_node_the_answer_stays() {
        let silent = NodeReply::<u8> {
            known: known(Some("a"), "h:1"),
            answer: Err(Fault::unavailable("x")),
        };
        let good = NodeReply::<u8> { known: known(Some("a"), "h:9"), answer: Ok(1) };
        for rows in [vec![good.clone(), silent.clone()], vec![silent, good]] {
            let kept = without_doubles(rows);
            assert_eq!(kept.len(), 1);
            assert!(kept.first().unwrap().answer.is_ok());
        }
    }

    fn lock_node() -> NodeInfo {
        let view = |address: &str, node: Option<&str>| PeerView {
            address: address.to_owned(),
            node: node.map(str::to_owned),
            last_hello_ms_ago: None,
            last_error: None,
        };
        let setting = |key: &str, value: &str| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
            source: "test".to_owned(),
        };
        NodeInfo {
            peers: vec![view("h:8002", None), view("h:9001", None), view("h:7001", Some("cache"))],
            settings: vec![
                setting("PEER_ADDRESSES", "h:8002"),
                setting("CLUSTER_ADDRESSES", "h:9001, h:7001"),
            ],
            ..sample::info(1)
        }
    }

    #[test]
    fn the_role_of_an_address_elsewhere_is_unknown_and_it_counts_once_it_was_heard() {
        let peer = NodeRef { role: Some(Role::Lock), ..known(None, "h:8002") };
        let (queue, cache) = (known(None, "h:9001"), known(Some("cache"), "h:7001"));
        let all: Vec<NodeRef> = configured(&lock_node()).collect();
        assert_eq!(all, [peer.clone(), queue, cache.clone()]);
        let there: Vec<NodeRef> = all.into_iter().filter(is_there).collect();
        assert_eq!(there, [peer.clone(), cache]);
        let said = [NodeReply { known: peer, answer: Ok(lock_node()) }];
        assert_eq!(unheard(&said), ["h:9001"]);
    }
}
