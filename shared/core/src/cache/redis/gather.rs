//! Batches several writes, or several reads, into one script call. The script executes them
//! independently and in order.

use super::KEY;
use crate::redis::{Call, Reply};

/// Maximum number of writes in a call: Redis serves nobody else meanwhile.
const WRITES_MAX: usize = 64;
/// A call takes no further write when it has this size.
const BYTES_MAX: usize = 128 * 1024;

/// A batch of writes, or a batch of reads, for one script call.
#[derive(Debug, Default)]
pub struct Gathered {
    args: Vec<Vec<u8>>,
    writes: usize,
    bytes: usize,
}

impl Gathered {
    /// Whether it takes another write.
    pub const fn has_room(&self) -> bool {
        self.writes < WRITES_MAX && self.bytes < BYTES_MAX
    }

    /// Adds a write or a `Get` that was encoded by [`encode`](super::encode).
    pub fn push(&mut self, write: Call) {
        self.writes += 1;
        self.bytes += write.args.iter().map(Vec::len).sum::<usize>();
        self.args.extend(write.args);
    }

    /// The call. For one write, it is the call of that write.
    pub fn into_call(self) -> Call {
        Call { keys: vec![KEY.as_bytes().to_vec()], args: self.args }
    }
}

/// The reply to each of so many writes; `None`: it was not executed, and must be sent by itself.
pub fn gathered_replies(reply: Reply, writes: usize) -> Vec<Option<Reply>> {
    if writes == 1 {
        return vec![Some(reply)];
    }
    let mut replies = reply.list().unwrap_or_default().into_iter();
    std::iter::repeat_with(|| replies.next()).take(writes).collect()
}
