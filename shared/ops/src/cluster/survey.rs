//! Queries all nodes concurrently. Nodes that do not answer are included in the result.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::{Code, Fault};
use futures::future::join_all;

use crate::node::{NodeRef, NodeReply, NodeRoute};
use crate::{Backend, Error, Result};

/// Timeout for the request to each node of a survey.
pub const EACH: Duration = Duration::from_secs(1);
/// Maximum number of query rounds. Each round queries the nodes that were discovered in the
/// previous one.
pub(crate) const ROUNDS: usize = 3;

/// Adds a node to `all`. If the node is already listed, fills in its missing name and role instead.
pub fn add_or_merge_node(all: &mut Vec<NodeRef>, news: NodeRef) {
    match all.iter_mut().find(|old| old.is_same_node(&news)) {
        Some(old) => {
            old.node = old.node.take().or(news.node);
            old.role = old.role.take().or(news.role);
        }
        None => all.push(news),
    }
}

/// Fetches the `NodeInfo` of every node, including nodes that are known only from the peer lists of
/// others.
pub async fn node_infos(backend: &dyn Backend) -> Result<Vec<NodeReply<NodeInfo>>> {
    let known = backend.nodes().await?;
    Ok(fetch_node_infos_from(backend, known).await)
}

/// Like [`node_infos`], but returns one reply per process instead of one per role. Use this for
/// data that the roles of a process share, such as its log.
pub async fn fetch_process_infos(backend: &dyn Backend) -> Result<Vec<NodeReply<NodeInfo>>> {
    let mut all = node_infos(backend).await?;
    let mut met = BTreeSet::new();
    all.retain(|one| met.insert((one.known.node.clone(), one.known.address.clone())));
    Ok(all)
}

/// Fetches the `NodeInfo` of the `known` nodes, of their peers, and of all other endpoints that
/// answer. Such endpoints may belong to another cluster that the known nodes are unaware of.
pub async fn fetch_node_infos_from(
    backend: &dyn Backend,
    known: Vec<NodeRef>,
) -> Vec<NodeReply<NodeInfo>> {
    let others = unknown_endpoints(backend, &known);
    let others = join_all(others.into_iter().map(|one| node_info(backend, one)));
    let (mut replies, others) = futures::join!(discover_node_infos(backend, known), others);
    let others: Vec<_> = others.into_iter().filter(|one| one.answer.is_ok()).collect();
    let behind = query_peers_through(backend, &others, &replies).await;
    replies.extend(others.into_iter().chain(behind));
    replies.sort_by_key(|one| (one.known.role, one.known.label().to_owned()));
    deduplicate_replies(replies)
}

/// Returns the caller's endpoints that are not in `known`. An endpoint that does not answer may
/// just be another address of a known node.
pub(crate) fn unknown_endpoints(backend: &dyn Backend, known: &[NodeRef]) -> Vec<NodeRef> {
    let endpoints = backend.endpoints().iter();
    let unknown = endpoints.filter(|address| known.iter().all(|one| one.address != **address));
    unknown.map(|address| NodeRef { node: None, role: None, address: address.clone() }).collect()
}

/// Returns the caller's endpoints that are missing from `replies` and do not answer. Each may be a
/// node that is down and that no other node lists.
pub async fn find_unreachable_endpoints(
    backend: &dyn Backend,
    replies: &[NodeReply<NodeInfo>],
) -> Vec<String> {
    let known: Vec<NodeRef> = replies.iter().map(|one| one.known.clone()).collect();
    let asked = unknown_endpoints(backend, &known).into_iter().map(|one| node_info(backend, one));
    let silent = join_all(asked).await.into_iter().filter(|one| one.answer.is_err());
    silent.map(|one| one.known.address).collect()
}

/// Queries the peers that only `strangers` list, by forwarding through those nodes. Otherwise such
/// a peer could be down without being reported.
async fn query_peers_through(
    backend: &dyn Backend,
    strangers: &[NodeReply<NodeInfo>],
    asked: &[NodeReply<NodeInfo>],
) -> Vec<NodeReply<NodeInfo>> {
    let mut met: Vec<NodeRef> =
        asked.iter().chain(strangers).map(|one| one.known.clone()).collect();
    let mut asking = Vec::new();
    for NodeReply { known: through, answer } in strangers {
        for known in answer.iter().flat_map(configured_nodes).filter(is_peer_or_has_answered) {
            if met.iter().any(|one| one.is_same_node(&known)) {
                continue;
            }
            met.push(known.clone());
            let route =
                NodeRoute { target: Some(known.address.clone()), ..backend.route_to(through) };
            asking.push(async move {
                let served = backend.admin_within(&route, AdminRequest::NodeInfo, EACH).await;
                let info = served.and_then(|served| {
                    let AdminReply::Node(info) = served.reply else {
                        return Err(Error::unexpected_reply(known.label()));
                    };
                    Ok(*info)
                });
                identified_reply(known, info.map_err(Error::into_fault))
            });
        }
    }
    join_all(asking).await
}

async fn discover_node_infos(
    backend: &dyn Backend,
    mut known: Vec<NodeRef>,
) -> Vec<NodeReply<NodeInfo>> {
    let mut replies: Vec<NodeReply<NodeInfo>> = Vec::new();
    for _ in 0..ROUNDS {
        let asked = replies.len();
        let unasked = known.get(asked..).unwrap_or_default().to_vec();
        if unasked.is_empty() {
            break;
        }
        let answers = join_all(unasked.into_iter().map(|one| node_info(backend, one))).await;
        for one in answers {
            if let Ok(info) = &one.answer {
                for peer in configured_nodes(info).filter(is_peer_or_has_answered) {
                    add_or_merge_node(&mut known, peer);
                }
            }
            replies.push(one);
        }
    }
    replies
}

/// Removes duplicates: nodes that were found both by address and by name.
pub(crate) fn deduplicate_replies<T>(replies: Vec<NodeReply<T>>) -> Vec<NodeReply<T>> {
    let mut kept: Vec<NodeReply<T>> = Vec::new();
    for one in replies {
        match kept.iter_mut().find(|old| old.known.is_same_node(&one.known)) {
            Some(old) if old.answer.is_err() && one.answer.is_ok() => *old = one,
            Some(_) => {}
            None => kept.push(one),
        }
    }
    kept
}

pub(crate) async fn node_info(backend: &dyn Backend, known: NodeRef) -> NodeReply<NodeInfo> {
    let info = |reply| {
        let AdminReply::Node(info) = reply else { return None };
        Some((info.address.clone(), *info))
    };
    let answer = query_node_about_itself(backend, &known, AdminRequest::NodeInfo, info).await;
    identified_reply(known, answer)
}

fn identified_reply(
    mut known: NodeRef,
    answer: std::result::Result<NodeInfo, Fault>,
) -> NodeReply<NodeInfo> {
    if let Ok(info) = &answer {
        known.node = Some(info.node.clone());
        known.role = Some(info.role);
    }
    NodeReply { known, answer }
}

/// Returns the peers in a node's configuration. Those in `PEER_ADDRESSES` have the node's own role;
/// the role of those in `CLUSTER_ADDRESSES` is unknown.
pub(crate) fn configured_nodes(info: &NodeInfo) -> impl Iterator<Item = NodeRef> {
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

/// Returns false for a configured node of another role that has never answered. Such a node is only
/// planned, and only `cluster topology` shows it.
fn is_peer_or_has_answered(one: &NodeRef) -> bool {
    one.role.is_some() || one.node.is_some()
}

/// Returns the configured addresses of other roles at which no node has ever answered.
pub fn never_reached_addresses(replies: &[NodeReply<NodeInfo>]) -> Vec<String> {
    let infos = replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let planned = infos.flat_map(configured_nodes).filter(|one| !is_peer_or_has_answered(one));
    let is_known = |one: &NodeRef| replies.iter().any(|met| met.known.address == one.address);
    let mut unheard: Vec<String> =
        planned.filter(|one| !is_known(one)).map(|one| one.address).collect();
    unheard.sort_unstable();
    unheard.dedup();
    unheard
}

/// Returns every known or planned node: those in the node directory, and those in the configuration
/// of the node that answered.
pub(super) async fn known_and_planned_nodes(backend: &dyn Backend) -> Result<Vec<NodeRef>> {
    let mut all = backend.nodes().await?;
    if let Ok(answer) = backend.admin_at(&NodeRoute::default(), AdminRequest::NodeInfo).await
        && let AdminReply::Node(info) = answer.reply
    {
        for one in configured_nodes(&info) {
            add_or_merge_node(&mut all, one);
        }
    }
    Ok(all)
}

/// Asks a node about itself. If two nodes have the same name, prefers the one at the known address.
/// `of` extracts the node's address and the result from the reply.
pub(crate) async fn query_node_about_itself<T>(
    backend: &dyn Backend,
    known: &NodeRef,
    request: AdminRequest,
    of: fn(AdminReply) -> Option<(String, T)>,
) -> std::result::Result<T, Fault> {
    let read = |reply: AdminReply| {
        of(reply).ok_or_else(|| Error::unexpected_reply(known.label()).into_fault())
    };
    let replies = send_admin_request(backend, known, request.clone()).await.and_then(read);
    let is_it = match &replies {
        Ok((address, _)) => *address == known.address,
        Err(fault) => fault.code != Code::WrongRole,
    };
    let by_name = backend.route_to(known).target.is_some() && known.node.is_some();
    if is_it || !by_name {
        return replies.map(|(_, answer)| answer);
    }
    let there = NodeRef { node: None, ..known.clone() };
    let there = send_admin_request(backend, &there, request).await.and_then(read);
    there.or(replies).map(|(_, answer)| answer)
}

/// Sends an admin request to one node, with a timeout of one second.
pub(super) async fn send_admin_request(
    backend: &dyn Backend,
    known: &NodeRef,
    request: AdminRequest,
) -> std::result::Result<AdminReply, Fault> {
    let served = backend.admin_within(&backend.route_to(known), request, EACH).await;
    served.map(|served| served.reply).map_err(Error::into_fault)
}

#[cfg(test)]
mod tests {
    use dsync::api::{PeerView, Setting};
    use dsync_core::node::Role;

    use crate::cluster::sample;

    use super::*;

    fn node_ref(node: Option<&str>, address: &str) -> NodeRef {
        NodeRef { node: node.map(str::to_owned), role: None, address: address.to_owned() }
    }

    #[test]
    fn learn_merges_references_to_the_same_node() {
        let mut all = Vec::new();
        add_or_merge_node(&mut all, node_ref(Some("a"), "h:1"));
        add_or_merge_node(&mut all, node_ref(None, "h:1"));
        add_or_merge_node(&mut all, node_ref(Some("a"), "other:1"));
        add_or_merge_node(&mut all, node_ref(None, "h:2"));
        add_or_merge_node(&mut all, node_ref(Some("b"), "h:2"));
        assert_eq!(all, [node_ref(Some("a"), "h:1"), node_ref(Some("b"), "h:2")]);
    }

    #[test]
    fn deduplication_prefers_the_successful_reply() {
        let silent = NodeReply::<u8> {
            known: node_ref(Some("a"), "h:1"),
            answer: Err(Fault::unavailable("x")),
        };
        let good = NodeReply::<u8> { known: node_ref(Some("a"), "h:9"), answer: Ok(1) };
        for rows in [vec![good.clone(), silent.clone()], vec![silent, good]] {
            let kept = deduplicate_replies(rows);
            assert_eq!(kept.len(), 1);
            assert!(kept.first().unwrap().answer.is_ok());
        }
    }

    fn lock_node_info() -> NodeInfo {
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
            ..sample::sample_node_info(1)
        }
    }

    #[test]
    fn cluster_addresses_have_no_role_and_count_only_after_answering() {
        let peer = NodeRef { role: Some(Role::Lock), ..node_ref(None, "h:8002") };
        let queue = node_ref(None, "h:9001");
        let cache = node_ref(Some("cache"), "h:7001");
        let all: Vec<NodeRef> = configured_nodes(&lock_node_info()).collect();
        assert_eq!(all, [peer.clone(), queue, cache.clone()]);
        let there: Vec<NodeRef> = all.into_iter().filter(is_peer_or_has_answered).collect();
        assert_eq!(there, [peer.clone(), cache]);
        let replies = [NodeReply { known: peer, answer: Ok(lock_node_info()) }];
        assert_eq!(never_reached_addresses(&replies), ["h:9001"]);
    }
}
