//! Collects what comes during one turn of the event loop. No timer waits for company.

use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;

/// Maximum number of requests in a batch.
pub(super) const BATCH_MAX: usize = 64;
/// A batch takes no further request, or answer, when it has this size.
pub(super) const BATCH_BYTES: usize = 128 * 1024;

/// Requests that wait to be sent. While there are any, one task is on its way to take them.
#[derive(Debug)]
pub(super) struct Outbox<T>(Mutex<Vec<T>>);

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Outbox<T> {
    /// Adds a request; true if the caller must start that task.
    pub(super) fn put(&self, request: T) -> bool {
        let mut waiting = self.0.lock();
        waiting.push(request);
        waiting.len() == 1
    }

    /// Takes all, after the other tasks that are ready have added theirs.
    pub(super) async fn take(&self) -> Vec<T> {
        tokio::task::yield_now().await;
        std::mem::take(&mut *self.0.lock())
    }
}

/// Cuts requests into batches of at most `most`. Each comes with what it must have in common with the others of its
/// batch, and with its size.
pub(super) fn batches<K: Ord + Copy, T>(
    requests: impl Iterator<Item = (K, usize, T)>,
    most: usize,
) -> Vec<(K, Vec<T>)> {
    let (mut all, mut open) = (Vec::new(), VecMap::<K, (usize, Vec<T>)>::new());
    for (kind, size, request) in requests {
        let (bytes, batch) = open.get_or_default(kind);
        *bytes += size;
        batch.push(request);
        if batch.len() >= most || *bytes >= BATCH_BYTES {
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
    fn a_batch_has_one_kind_and_is_full_by_number_or_by_bytes() {
        let requests = [('a', 1), ('b', BATCH_BYTES), ('a', 1), ('b', 1), ('a', 1)];
        let numbered = requests.into_iter().zip(0..).map(|((kind, size), at)| (kind, size, at));
        let wanted = [('b', vec![1]), ('a', vec![0, 2]), ('a', vec![4]), ('b', vec![3])];
        assert_eq!(batches(numbered, 2), wanted);
    }
}
