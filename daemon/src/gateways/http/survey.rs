//! Asks all nodes at the same time. A node that does not answer is part of the result.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RequestHeader};
use dsync::documents::node::{NodeRef, NodeReply};
use tokio::time::Instant;

use super::context::{Asked, ForNode, Said};
use super::problem::{Problem, Result};
use crate::task::join_few;

/// Maximum time for one node.
const EACH: Duration = Duration::from_secs(1);

/// Asks one node: the one that answers, or the target.
pub(super) async fn ask_one<R: ForNode>(
    asked: &Asked,
    target: Option<String>,
    request: R,
    until: Instant,
) -> Result<Said<R::Reply>> {
    let head = RequestHeader { request_id: asked.id, hops: 0, target };
    asked.node.ask(request, &head, until).await
}

/// Every node that this one knows, itself included; and who said so.
pub(super) async fn directory(asked: &Asked) -> Result<(Vec<NodeRef>, String)> {
    let said = ask_one(asked, None, AdminRequest::Directory, asked.until).await?;
    let AdminReply::Directory(entries) = said.reply else {
        return Err(Problem::unexpected(&said.by));
    };
    let known = entries.into_iter().map(|entry| NodeRef {
        node: Some(entry.node.to_string()),
        role: Some(entry.role),
        address: entry.address,
    });
    Ok((known.collect(), said.by))
}

/// What each of these nodes answers.
pub(super) async fn of_each<R: ForNode + Sync, T>(
    asked: &Asked,
    known: Vec<NodeRef>,
    request: &R,
    read: fn(R::Reply) -> Option<T>,
) -> Vec<NodeReply<T>> {
    let until = Instant::now() + EACH;
    let ask = |known: NodeRef| async move {
        let target = Some(known.label().to_owned());
        let said = ask_one(asked, target, request.clone(), until).await;
        let answer =
            said.and_then(|said| read(said.reply).ok_or_else(|| Problem::unexpected(&said.by)));
        NodeReply { known, answer: answer.map_err(Problem::into_fault) }
    };
    join_few(known.into_iter().map(ask)).await
}
