//! Batches several writes, or several reads, into one script call. The script executes them
//! independently and in order.

use super::KEY;
use crate::redis::{Call, Reply};

/// Maximum number of writes in a call, because Redis serves no other client while the script runs.
const WRITES_MAX: usize = 64;
/// No further write is added to a call once it has this size.
const BYTES_MAX: usize = 128 * 1024;

/// A batch of writes, or a batch of reads, for one script call.
#[derive(Debug, Default)]
pub struct Gathered {
    args: Vec<Vec<u8>>,
    writes: usize,
    bytes: usize,
}

impl Gathered {
    /// Returns whether another write fits into the batch.
    pub const fn has_room(&self) -> bool {
        self.writes < WRITES_MAX && self.bytes < BYTES_MAX
    }

    /// Adds a write or a `Get` that was encoded by [`encode`](super::encode).
    pub fn push(&mut self, write: Call) {
        self.writes += 1;
        self.bytes += write.args.iter().map(Vec::len).sum::<usize>();
        self.args.extend(write.args);
    }

    /// Converts the batch into a script call. A batch of one write gives the same call as that
    /// write alone.
    pub fn into_call(self) -> Call {
        Call { keys: vec![KEY.as_bytes().to_vec()], args: self.args }
    }
}

/// Splits the reply to a batch into one reply per write. `None` means that the write was not
/// executed, and must be sent separately.
pub fn split_batch_reply(reply: Reply, writes: usize) -> Vec<Option<Reply>> {
    if writes == 1 {
        return vec![Some(reply)];
    }
    let mut replies = reply.list().unwrap_or_default().into_iter();
    std::iter::repeat_with(|| replies.next()).take(writes).collect()
}
