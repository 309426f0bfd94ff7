//! Asks all nodes at the same time. A node that does not answer is part of the result.

use dsync_ops::Error;
use dsync_ops::documents::node::{NodeRef, NodeReply};
use tokio::time::Instant;

use super::backend::{EACH, NodeBackend};
use super::node::Dispatch;
use crate::task::join_few;

/// What each of these nodes answers.
pub(super) async fn of_each<R: Dispatch + Sync, T>(
    backend: &NodeBackend,
    known: Vec<NodeRef>,
    request: &R,
    read: fn(R::Reply) -> Option<T>,
) -> Vec<NodeReply<T>> {
    let until = Instant::now() + EACH;
    let ask = |known: NodeRef| async move {
        let served = backend.send_to(Some(known.label().to_owned()), request.clone(), until).await;
        let answer = served
            .and_then(|served| read(served.reply).ok_or_else(|| Error::unexpected(&served.by)));
        NodeReply { known, answer: answer.map_err(Error::into_fault) }
    };
    join_few(known.into_iter().map(ask)).await
}
