//! Redis commands that take effect together.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::message::WRITE_OVERHEAD;
use crate::cache::op::Key;
use crate::resp::call::Call;
use crate::resp::table::Intent;
use crate::{Code, Fault};

/// Maximum [size](Transaction::size) of a transaction, and of the transactions of a request. It is
/// 8 MiB, and a margin for the overhead of the longest single command.
pub const TRANSACTION_BYTES: usize = (8 << 20) + 1024;

/// A Redis command, or the commands between `MULTI` and `EXEC`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The commands, in order.
    pub calls: Arc<[Call]>,
    /// The keys under `WATCH`.
    pub watched: Vec<Watch>,
    /// What the client's token permits.
    pub rights: Rights,
}

/// The state of a key at the time of `WATCH`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watch {
    /// The key.
    pub key: Key,
    /// The version of the key, or the version counter if the key was missing.
    pub version: u64,
    /// Whether the key existed.
    pub existed: bool,
}

/// The limits of a token. They travel with a transaction, because some commands compute their keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Rights {
    /// The prefixes of the cache keys that the commands may use, if they are limited.
    pub prefixes: Option<Arc<[String]>>,
    /// Whether the commands may flush a database.
    pub may_flush: bool,
}

impl Transaction {
    /// Creates a transaction without limits that watches no key.
    pub fn new(calls: impl Into<Arc<[Call]>>) -> Self {
        Self { calls: calls.into(), watched: Vec::new(), rights: Rights::default() }
    }

    /// Returns the size that a command counts for.
    pub fn size_of(call: &Call) -> usize {
        WRITE_OVERHEAD + call.size()
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        let watched = self.watched.iter().map(|watch| WRITE_OVERHEAD + watch.key.as_str().len());
        let prefixes = self.rights.prefixes.iter().flat_map(|all| all.iter()).map(String::len);
        let calls = self.calls.iter().map(Self::size_of);
        calls.chain(watched).sum::<usize>().max(WRITE_OVERHEAD) + prefixes.sum::<usize>()
    }

    /// Returns whether no command can change a key.
    pub fn is_read_only(&self) -> bool {
        self.calls.iter().all(Call::is_read)
    }

    /// Returns whether a command runs a script.
    pub fn runs_script(&self) -> bool {
        self.calls.iter().any(|call| call.command().runs_script())
    }

    /// Returns whether a command removes a value unconditionally.
    pub fn removes_value(&self) -> bool {
        self.calls.iter().any(|call| call.intent() == Intent::Remove)
    }

    /// Checks the size of a request that came over the network.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the request is empty or too large.
    pub fn check_all(transactions: &[Self]) -> Result<(), Fault> {
        let size: usize = transactions.iter().map(Self::size).sum();
        if (1..=TRANSACTION_BYTES).contains(&size) {
            return Ok(());
        }
        let text = format!(
            "the commands have {size} bytes, but must have 1 to {TRANSACTION_BYTES}: nothing was done"
        );
        Err(Fault::new(Code::InvalidArgument, text))
    }

    pub(crate) fn may_add_data(&self) -> bool {
        self.calls.iter().any(|call| matches!(call.intent(), Intent::Edit | Intent::Replace))
    }

    /// Returns whether the transaction only deletes keys, whatever they hold.
    pub(in crate::cache) fn only_deletes(&self) -> bool {
        self.calls.iter().all(|call| call.is_read() || call.intent() == Intent::Remove)
    }
}
