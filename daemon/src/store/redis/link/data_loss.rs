//! Remembers which store a node uses, and reports servers that have lost their data.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::logs::NodeEvent;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;

use super::{RedisLink, Up};
use crate::raft::storage::fs::{Fs, read_all, replace_file_atomically};
use crate::store::redis::connect::CheckedConnection;
use crate::store::redis::fault::{classify, unavailable_fault};
use crate::store::redis::losses;
use crate::store::redis::server::Server;

/// Maximum number of remembered stores.
const REMEMBERED: usize = 16;
/// How long a node stays connected to an empty server that its peers do not use.
const EMPTY_SERVER_GRACE: Duration = Duration::from_secs(5);

/// Records on the node's disk which store it used last, so that a restarted node recognizes a store
/// that was emptied. If the record cannot be saved, such a store counts as new.
#[derive(Debug)]
pub struct LastUsed {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
}

impl LastUsed {
    /// File in `DATA_DIR` with one line for each remembered store: its id and its address.
    pub const FILE: &str = "store";
    /// File in `DATA_DIR` with one line for each server of a Redis Cluster: its address, and that of the
    /// cluster.
    const SERVERS: &str = "redis-servers";

    /// Creates a record that is saved in `dir`.
    pub fn new(fs: Arc<dyn Fs>, dir: impl Into<PathBuf>) -> Self {
        Self { fs, dir: dir.into() }
    }

    /// Returns the id of the store that was last used at the address `place`, if any.
    pub(super) fn last_store_id(&self, place: &str) -> Option<u64> {
        self.store_id_history(place).first().copied()
    }

    /// Returns the ids of the stores at `place`: the last one first, followed by those that it
    /// replaced.
    fn store_id_history(&self, place: &str) -> Vec<u64> {
        self.read(Self::FILE, place).iter().filter_map(|number| number.parse().ok()).collect()
    }

    /// Returns the last known servers of the Redis Cluster at `place`.
    pub(super) fn servers(&self, place: &str) -> Vec<String> {
        self.read(Self::SERVERS, place)
    }

    fn save_servers(&self, place: &str, servers: &[String]) {
        self.save(Self::SERVERS, place, servers);
    }

    /// Returns the first word of each line in `file` that refers to `place`.
    fn read(&self, file: &str, place: &str) -> Vec<String> {
        let bytes = read_all(&*self.fs, &self.dir.join(file)).unwrap_or_default();
        let text = String::from_utf8(bytes).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        lines.filter(|(_, of)| *of == place).map(|(word, _)| word.to_owned()).collect()
    }

    fn save(&self, file: &str, place: &str, words: &[impl std::fmt::Display]) {
        let text =
            words.iter().map(|word| format!("{word} {place}\n")).collect::<Vec<_>>().concat();
        let made = self.fs.create_dir_all(&self.dir);
        if let Err(error) =
            made.and_then(|()| replace_file_atomically(&*self.fs, &self.dir, file, text.as_bytes()))
        {
            tracing::debug!(%error, "cannot record the current Redis store in DATA_DIR");
        }
    }

    /// Records the store that is now in use, and returns whether it replaces another store, whose
    /// data is then missing. A restored backup brings back its earlier id, so it replaces nothing.
    fn record_store_and_detect_replacement(&self, place: &str, number: u64) -> bool {
        let mut numbers = self.store_id_history(place);
        let before = numbers.iter().position(|known| *known == number);
        if before == Some(0) {
            return false;
        }
        let replaces = before.is_none() && !numbers.is_empty();
        numbers.drain(..before.unwrap_or(0));
        if before.is_none() {
            numbers.insert(0, number);
        }
        numbers.truncate(REMEMBERED);
        self.save(Self::FILE, place, &numbers);
        replaces
    }
}

impl RedisLink {
    /// Records the connected store, and returns whether it replaces the one that this node used
    /// last.
    pub(super) fn record_store_and_detect_replacement(&self, checked: &CheckedConnection) -> bool {
        let last_used = self.shared.last_used.as_ref();
        last_used.is_some_and(|last| {
            last.record_store_and_detect_replacement(
                &self.shared.redis.describe_location(),
                checked.store,
            )
        })
    }

    /// Logs that the store replaces another one, and notifies all nodes if it was found empty.
    pub(super) async fn report_store_replacement(&self, up: &Up) {
        if !up.replaces {
            return;
        }
        let redis = &up.checked.address;
        tracing::info!(%redis, "the store id in Redis has changed, possibly because of a restore");
        if let Err(error) =
            losses::record_loss_if_store_id_is_new(&mut up.checked.wire.clone()).await
        {
            tracing::debug!(%error, "cannot check whether Redis has lost its data");
        }
    }

    /// Reconnects if this server was found empty. The other nodes still use the server with the
    /// data, and the address may lead to it again by now.
    pub fn reconnect_if_server_emptied(&self) {
        if let Ok(up) = self.current_connection()
            && up.since.elapsed() >= EMPTY_SERVER_GRACE
            && !self.shared.losses.lock().is_empty()
        {
            up.broken.cancel();
        }
    }

    /// Returns the servers that a Redis Cluster had when it was last seen.
    pub fn servers(&self) -> Vec<String> {
        self.shared.servers.lock().clone()
    }

    /// Remembers the servers of a Redis Cluster, also for the next start.
    pub(super) fn remember_servers(&self, servers: Vec<String>) {
        let mut known = self.shared.servers.lock();
        if *known != servers {
            if let Some(last_used) = &self.shared.last_used {
                last_used.save_servers(&self.shared.redis.describe_location(), &servers);
            }
            *known = servers;
        }
    }

    /// Checks whether servers have lost their data. In a Redis Cluster, `count` selects which
    /// subset of the marks is checked.
    pub(super) async fn check_for_data_loss(&self, up: &Up, server: &Server, count: u16) {
        let mut wire = up.checked.wire.clone();
        // A full Redis refuses to store the marks, so a later check writes them.
        if let Err(error) = losses::check_marks(&mut wire, count).await {
            tracing::debug!(%error, "cannot check whether servers have lost their data");
        }
        if let Ok(lost) = losses::lost_run_ids(&mut wire).await {
            self.report_losses(&up.checked.address, server, &lost);
        }
    }

    /// Logs each loss of data once. The loss is remembered until its server is restarted or a
    /// backup is restored.
    fn report_losses(&self, address: &str, server: &Server, lost: &BTreeSet<String>) {
        let mut losses = self.shared.losses.lock();
        losses.retain(|run, _| server.runs.contains_key(run) && lost.contains(run));
        for (run, at) in server.runs.iter().filter(|(run, _)| lost.contains(*run)) {
            losses.entry(run.clone()).or_insert_with(|| {
                let address = if at.is_empty() { address } else { at };
                let fault = CausedFault::outage(KnownError::DataLost.at(address)).detail(
                    "it was emptied, started without its files, or is a different server; \
                     \"Back up and restore\" in docs/operate/backup.md explains how to restore a backup",
                );
                tracing::error!(event = %NodeEvent::RedisEmptied, "{fault}");
                fault
            });
        }
    }

    /// Returns an error for each server that has lost its data and has not been restarted since.
    pub fn data_loss_faults(&self) -> Vec<CausedFault> {
        self.shared.losses.lock().values().cloned().collect()
    }

    /// Checks for a loss of data now, and returns its error.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer, or is a different store now.
    pub async fn find_data_loss(&self) -> Result<Option<CausedFault>, CausedFault> {
        let up = self.current_connection()?;
        let (mut wire, store) = (up.checked.wire.clone(), up.checked.store);
        // This records a loss that no periodic check has found yet.
        let found = losses::get_or_create_store_id(&mut wire, Some(store), store).await;
        if found.map_err(|error| classify(&up.checked.address, &error).fault)? != store.to_string()
        {
            return Err(unavailable_fault(
                KnownError::Silent.at(&up.checked.address),
                "now has a different store id: its data was lost or replaced",
            ));
        }
        let server = up.server.lock().clone();
        self.check_for_data_loss(&up, &server, 0).await;
        Ok(self.data_loss_faults().into_iter().next())
    }

    /// Ends the report of a loss of data. The other nodes follow at their next periodic check.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer, or is a different store now.
    pub async fn clear_data_loss(&self) -> Result<(), CausedFault> {
        self.find_data_loss().await?;
        let up = self.current_connection()?;
        let mut wire = up.checked.wire.clone();
        let failed = |error| classify(&up.checked.address, &error).fault;
        losses::clear_losses(&mut wire).await.map_err(failed)?;
        self.shared.losses.lock().clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::storage::fs::SimFs;

    #[test]
    fn last_used_store_is_remembered_by_its_address() {
        let last = LastUsed::new(Arc::new(SimFs::new()), "/data");
        assert_eq!(last.last_store_id("redis a:1"), None);
        assert!(!last.record_store_and_detect_replacement("redis a:1", 7), "there was none before");
        assert!(!last.record_store_and_detect_replacement("redis a:1", 7), "it is still the same");
        assert_eq!(
            (last.last_store_id("redis a:1"), last.last_store_id("redis b:1")),
            (Some(7), None)
        );
        assert!(
            !last.record_store_and_detect_replacement("redis b:1", 9),
            "it is at another place"
        );
        assert_eq!(
            (last.last_store_id("redis a:1"), last.last_store_id("redis b:1")),
            (None, Some(9))
        );
    }

    /// A restored store must not count as a replacement, or restoring a backup would be reported as
    /// a loss of all data.
    #[test]
    fn restored_store_does_not_count_as_a_replacement() {
        let last = LastUsed::new(Arc::new(SimFs::new()), "/data");
        let replaces = |number| last.record_store_and_detect_replacement("redis a:1", number);
        assert_eq!([7, 9, 7].map(replaces), [false, true, false]);
        assert_eq!(last.store_id_history("redis a:1"), [7]);
        assert!(replaces(9), "it is gone again");
    }
}
