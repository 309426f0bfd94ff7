//! Batches the requests that arrive during a few turns of the event loop, without using a timer.

use dsync_core::collections::vec_map::VecMap;
use parking_lot::Mutex;

/// Maximum number of requests in a batch.
pub(crate) const BATCH_MAX: usize = 64;
/// The size in bytes at which a batch of requests or answers is full.
pub(crate) const BATCH_BYTES: usize = 128 * 1024;
/// Maximum number of event loop turns for which requests are collected.
const TURNS_MAX: usize = 4;

/// A queue of requests to send. While it is not empty, one task is scheduled to drain it.
#[derive(Debug)]
pub(crate) struct Outbox<T>(Mutex<Vec<T>>);

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Outbox<T> {
    /// Adds a request. Returns true if the outbox was empty, in which case the caller must spawn a
    /// task to drain it.
    pub(crate) fn put(&self, request: T) -> bool {
        let mut waiting = self.0.lock();
        waiting.push(request);
        waiting.len() == 1
    }

    /// Yields while other tasks keep adding requests, and then drains the outbox.
    pub(crate) async fn collect_and_drain(&self) -> Vec<T> {
        let mut previous_len = 1;
        for _ in 0..TURNS_MAX {
            tokio::task::yield_now().await;
            let len = self.0.lock().len();
            if len == previous_len || len >= BATCH_MAX {
                break;
            }
            previous_len = len;
        }
        std::mem::take(&mut *self.0.lock())
    }
}

/// Splits `(kind, size, request)` tuples into batches of one kind each. A batch is full when it has
/// `max_len` requests or reaches [`BATCH_BYTES`].
pub(crate) fn split_into_batches<K: Ord + Copy, T>(
    requests: impl Iterator<Item = (K, usize, T)>,
    max_len: usize,
) -> Vec<(K, Vec<T>)> {
    let (mut all, mut open) = (Vec::new(), VecMap::<K, (usize, Vec<T>)>::new());
    for (kind, size, request) in requests {
        let (bytes, batch) = open.get_or_default(kind);
        *bytes += size;
        batch.push(request);
        if batch.len() >= max_len || *bytes >= BATCH_BYTES {
            *bytes = 0;
            all.push((kind, std::mem::take(batch)));
        }
    }
    let rest = open.into_iter().map(|(kind, (_, batch))| (kind, batch));
    all.extend(rest.filter(|(_, batch)| !batch.is_empty()));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_split_by_kind_count_and_size() {
        let requests = [('a', 1), ('b', BATCH_BYTES), ('a', 1), ('b', 1), ('a', 1)];
        let numbered = requests.into_iter().zip(0..).map(|((kind, size), at)| (kind, size, at));
        let wanted = [('b', vec![1]), ('a', vec![0, 2]), ('a', vec![4]), ('b', vec![3])];
        assert_eq!(split_into_batches(numbered, 2), wanted);
    }
}
