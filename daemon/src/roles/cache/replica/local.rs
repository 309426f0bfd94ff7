//! Reads keys from the node's own replica.

use dsync_core::cache::executor::{Expired, Read};
use dsync_core::cache::item::Held;
use dsync_core::cache::op::Key;
use dsync_core::cache::readers::Time;
use dsync_core::cache::stream::{REPLY_BYTES, Transaction, Write};
use tokio::time::Instant;

use super::Replica;
use super::reads::TimedOut;
use crate::roles::cache::backing::{BackingState, Reading};

impl Replica {
    /// Reads a key if that needs neither the leader nor any waiting.
    pub(crate) fn try_read_immediately(&self, key: &str) -> Option<Held> {
        let (held, index) = self.with_lease(|state, time| {
            Some((
                state.machine().read_unexpired(time, key)?,
                state.changes().dependency_of_unexpired_key(key),
            ))
        })?;
        (index <= self.0.backing.stable.known()).then_some(held)
    }

    /// Reads as many of the first keys as fit into a reply, from one state of the replica. Returns
    /// `None` if the leader must answer.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn read_locally(
        &self,
        keys: &[Key],
        until: Instant,
    ) -> Result<Option<Vec<Held>>, TimedOut> {
        let read = self.with_lease(|state, time| {
            let mut items = Vec::with_capacity(keys.len());
            let mut index = 0;
            let mut bytes = 0;
            for key in keys {
                let held = state.machine().read_unexpired(time, key.as_str())?;
                bytes += held.size();
                if bytes > REPLY_BYTES {
                    break;
                }
                index = state.changes().dependency_of_unexpired_key(key.as_str()).max(index);
                items.push(held);
            }
            Some((items, index))
        });
        let Some((items, index)) = read else { return Ok(None) };
        self.wait_until_stable(index, until).await.then_some(Some(items)).ok_or(TimedOut)
    }

    /// Runs Redis commands that only read, if that needs neither the leader nor any waiting.
    pub(crate) fn try_run_immediately(&self, transaction: &Transaction) -> Option<Read> {
        let (read, index) = self.with_lease(|state, time| {
            let state = Some(state).filter(|state| state.machine().is_open())?;
            Reading::try_quickly(state, time, std::slice::from_ref(transaction))
        })?;
        (read.expiry != Expired::ByClock && index <= self.0.backing.stable.known()).then_some(read)
    }

    /// Runs Redis commands that only read. Returns `None` if the leader must answer.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn run_locally(
        &self,
        transactions: &[Transaction],
        until: Instant,
    ) -> Result<Option<Read>, TimedOut> {
        let reading = self.with_lease(|state, time| {
            state.machine().is_open().then(|| Reading::begin(state, time, transactions))
        });
        let Some(reading) = reading else { return Ok(None) };
        let done = reading.finish(self.0.backing.engine(), transactions).await;
        let Some((read, index)) = done.filter(|(read, _)| read.expiry != Expired::ByClock) else {
            return Ok(None);
        };
        self.wait_until_stable(index, until).await.then_some(Some(read)).ok_or(TimedOut)
    }

    /// Returns a stable log index that is at or after every acknowledged write of one kind, or
    /// `None` if `until` passes first. `last_applied` returns the index of the replica's last write
    /// of that kind.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn stable_index_covering(
        &self,
        last_applied: impl FnOnce() -> u64,
        until: Instant,
    ) -> Option<u64> {
        if let Some(index) = self.with_lease(|_, _| Some(last_applied())) {
            return self.wait_until_stable(index, until).await.then_some(index);
        }
        // Without a lease, the replica may lag. An empty write is ordered after all acknowledged
        // ones, and returns once it is stable.
        self.write(
            super::NO_PIPELINE,
            vec![Write::Transaction(Transaction::default())],
            false,
            until,
        )
        .await
        .ok()?;
        Some(self.0.backing.stable.known())
    }

    /// Reads a key if the node's lease ended at most `max_age_ms` ago. Also returns that age.
    pub(crate) fn read_stale(&self, key: &Key, max_age_ms: u64) -> Option<(Held, u64)> {
        let backing = &self.0.backing;
        let staleness = self.0.lease.reader.lock().staleness(backing.now_ms());
        let (age_ms, time) = staleness.filter(|(age_ms, _)| *age_ms <= max_age_ms)?;
        let read = |state: &mut BackingState| {
            let machine = Some(state.machine()).filter(|machine| machine.is_open())?;
            // A key that may have expired counts as missing, so that none outlives its time to live.
            let missing = || Held { version: machine.latest_version(), ..Held::default() };
            Some(machine.read_unexpired(time, key.as_str()).unwrap_or_else(missing))
        };
        Some((backing.engine().read_state_unless_loading(read).ok()??, age_ms))
    }

    /// Returns the version of a key in the replica, whether or not the node has a lease.
    pub(crate) fn stored_version(&self, key: &Key) -> Option<u64> {
        let (held, _) = self.read_stale(key, u64::MAX)?;
        held.value.is_some().then_some(held.version)
    }

    fn with_lease<T>(&self, read: impl FnOnce(&BackingState, Time) -> Option<T>) -> Option<T> {
        let backing = &self.0.backing;
        let time = self.0.lease.reader.lock().lease_time(backing.now_ms())?;
        backing.engine().read_state_unless_loading(|state| read(state, time)).ok()?
    }
}
