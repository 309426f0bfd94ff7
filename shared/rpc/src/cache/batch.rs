//! Splits many changes into requests that a node accepts, and collects their results.

use dsync_core::cache::op::{Action, Key};

use super::client::unexpected_reply;
use super::error::CacheError;
use crate::api::{CacheReply, CacheRequest, Changed, KEYS_MAX, KeyRequest};
use crate::codec::FRAME_MAX_CLIENT;

/// Maximum size of the changes in one request; the frame also has a header.
const WIRE_MAX: usize = FRAME_MAX_CLIENT - 64 * 1024;
/// Overhead of a change besides its texts: lengths, condition, time to live, fence, ticket.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// The result of one change, and the node that executed it.
pub type ChangeResult = Result<(Changed, String), CacheError>;

/// Sends validated changes in batches through `send`, which takes a request id and a request.
///
/// Returns one result per change. Once a change has failed, the remaining batches are not sent.
pub async fn change_all<F: Future<Output = Result<(CacheReply, String), CacheError>>>(
    mut id: u128,
    changes: Vec<(Key, Action)>,
    send: impl Fn(u128, CacheRequest) -> F,
) -> Vec<ChangeResult> {
    let mut all = Vec::with_capacity(changes.len());
    let mut failed = false;
    for changes in split_into_batches(changes) {
        let keys: Vec<_> = changes.iter().map(|(key, _)| key.clone()).collect();
        let mut results = Vec::new();
        if !failed {
            results = results_from_reply(
                id,
                keys.len(),
                send(id, KeyRequest::Do { changes }.into()).await,
            );
        }
        failed |= results.len() < keys.len() || results.iter().any(Result::is_err);
        // A node derives the ids of the changes from the id of the request.
        id = keys.iter().fold(id, |id, _| id.wrapping_add(1));
        let untried = keys.into_iter().skip(results.len());
        all.extend(results);
        all.extend(untried.map(|key| Err(CacheError::NotTried { key: key.shortened() })));
    }
    all
}

/// Converts the reply to a batch of `count` changes into a result for each attempted change.
fn results_from_reply(
    id: u128,
    count: usize,
    answer: Result<(CacheReply, String), CacheError>,
) -> Vec<ChangeResult> {
    let ids = std::iter::successors(Some(id), |id| Some(id.wrapping_add(1))).take(count);
    match answer {
        Ok((CacheReply::Done(done), served_by)) => {
            let result = |(one, id)| match one {
                Ok(changed) => Ok((changed, served_by.clone())),
                Err(fault) => Err(CacheError::from_change_fault(fault, id)),
            };
            done.into_iter().zip(ids).map(result).collect()
        }
        Ok((_, served_by)) => vec![Err(unexpected_reply(&served_by))],
        // If the whole request failed, report its error for each change.
        Err(CacheError::Fault(fault) | CacheError::Unavailable(fault)) => {
            ids.map(|id| Err(CacheError::from_change_fault(fault.clone(), id))).collect()
        }
        Err(unsent) => vec![Err(unsent)],
    }
}

/// Splits the changes into batches that each fit into one request, preserving their order.
fn split_into_batches(changes: Vec<(Key, Action)>) -> Vec<Vec<(Key, Action)>> {
    let mut all: Vec<Vec<(Key, Action)>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let size = estimated_size(&change);
        bytes += size;
        match all.last_mut() {
            Some(last) if last.len() < KEYS_MAX && bytes <= WIRE_MAX => last.push(change),
            _ => {
                bytes = size;
                all.push(vec![change]);
            }
        }
    }
    all
}

fn estimated_size((key, action): &(Key, Action)) -> usize {
    let value = action.value().map_or(0, |value| {
        let tags: usize =
            value.tags.iter().map(|tag| tag.as_str().len() + CHANGE_OVERHEAD_BYTES).sum();
        value.bytes.as_slice().len() + tags
    });
    key.as_str().len() + value + CHANGE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::super::Set;
    use super::*;

    fn change(number: usize, bytes: usize) -> (Key, Action) {
        (Key::parse("key", &number.to_string()).unwrap(), Set::new(vec![0; bytes]).action())
    }

    fn batch_lengths(changes: Vec<(Key, Action)>) -> Vec<usize> {
        split_into_batches(changes).iter().map(Vec::len).collect()
    }

    #[test]
    fn batches_respect_count_and_size_limits_and_keep_order() {
        assert_eq!(batch_lengths(Vec::new()), [0_usize; 0]);
        assert_eq!(batch_lengths((0..600).map(|n| change(n, 3)).collect()), [256, 256, 88]);
        let large = dsync_core::cache::op::VALUE_MAX;
        assert_eq!(batch_lengths((0..3).map(|n| change(n, large)).collect()), [1, 1, 1]);
        assert_eq!(batch_lengths((0..7).map(|n| change(n, large / 2)).collect()), [3, 3, 1]);
        let all: Vec<_> = (0..600).map(|n| change(n, 3)).collect();
        assert_eq!(split_into_batches(all.clone()).concat(), all);
        for request in split_into_batches((0..9).map(|n| change(n, large / 3)).collect()) {
            let bytes = postcard::to_stdvec(&request).unwrap();
            assert!(bytes.len() <= WIRE_MAX, "{}", bytes.len());
        }
    }
}
