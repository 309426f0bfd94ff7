//! Runs Redis commands that only read, on any replica.

use serde::{Deserialize, Serialize};

use super::{Pace, Source, TooSlow};
use crate::cache::keyspace::{Keyspace, QUICK_WORK, Setup, Stop};
use crate::cache::machine::BackingMachine;
use crate::cache::op::Key;
use crate::cache::readers::Time;
use crate::cache::records::Clocks;
use crate::cache::scripts::Interpreter;
use crate::cache::stream::{REPLY_BYTES, Transaction, WriteResult};

/// Whether a read has met a key that has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Expired {
    /// It has met none.
    None,
    /// The key had expired at the time of the last log entry.
    ByLog,
    /// The key has expired since. It could reappear with the next leader, whose clock starts at the
    /// end of the log, so the results must not be used.
    ByClock,
}

/// The results of transactions that only read, and what they depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Read {
    /// The results of the first transactions: as many as fit into a reply, but at least one.
    pub results: Vec<WriteResult>,
    /// The keys that were read, each with whether it exists.
    pub keys: Vec<(Key, bool)>,
    /// Whether the results depend on all keys.
    pub lists_keys: bool,
    /// Whether a key has expired.
    pub expiry: Expired,
}

/// Like [`read_with_scripts`], without an interpreter. Scripts then get an error reply.
///
/// # Errors
/// Only with [`Pace::Quick`], if the first transaction takes long.
pub fn read(
    machine: &BackingMachine,
    time: Time,
    transactions: &[Transaction],
    seed: u64,
    pace: Pace,
) -> Result<Read, TooSlow> {
    read_with_scripts(machine, time, transactions, seed, pace, None)
}

/// Runs transactions that only read. Absolute expiry times are compared with the Unix time of
/// `time`, because the logged offset is outdated after a period without a leader.
///
/// # Errors
/// Only with [`Pace::Quick`], if the first transaction takes long.
pub fn read_with_scripts(
    machine: &BackingMachine,
    time: Time,
    transactions: &[Transaction],
    seed: u64,
    pace: Pace,
    interpreter: Option<&dyn Interpreter>,
) -> Result<Read, TooSlow> {
    let now = time.cluster_ms.max(machine.now_ms);
    let logged = machine.now_ms.saturating_add(machine.records.clock);
    let absolute = time.unix_ms.max(logged).saturating_sub(now);
    let clocks = Clocks { absolute, ..machine.records.clocks() };
    let wall_ms = time.unix_ms;
    let setup = Setup {
        now,
        wall_ms,
        clocks,
        limit: 0,
        cached_limit: 0,
        has_room: false,
        is_read_only: true,
        pace,
        seed,
    };
    let mut keyspace = Keyspace::new(Source::Held(machine), setup);
    keyspace.interpreter = interpreter;
    let mut results = Vec::with_capacity(transactions.len());
    let mut bytes = 0;
    for transaction in transactions {
        let keys = keyspace.read_keys.len();
        let result = match keyspace.atomically(|keyspace| keyspace.run(transaction)) {
            Ok(result) => result,
            Err(Stop::Refused(refusal)) => WriteResult::Refused(refusal),
            Err(Stop::TooSlow | Stop::Interrupted) if results.is_empty() => return Err(TooSlow),
            Err(Stop::TooSlow | Stop::Interrupted) => WriteResult::Deferred,
        };
        bytes += result.size();
        if result == WriteResult::Deferred || (bytes > REPLY_BYTES && !results.is_empty()) {
            keyspace.read_keys.truncate(keys);
            break;
        }
        let is_last = result.ends_request() || keyspace.effort() > QUICK_WORK;
        results.push(result);
        if is_last {
            break;
        }
    }
    let Keyspace { read_keys: keys, lists_keys, expiry, .. } = keyspace;
    Ok(Read { results, keys, lists_keys, expiry })
}
