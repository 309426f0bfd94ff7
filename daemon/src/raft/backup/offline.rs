//! Backups from the data directory of a stopped node: the last resort if a majority of the nodes is
//! lost.

use std::fmt;
use std::io;
use std::path::Path;

use dsync::backup::{FORMAT, Header};
use dsync_core::node::{ClusterId, Role};
use dsync_core::raft::LogPosition;
use openraft::entry::EntryPayload;

use super::{with_cluster_trailer, with_header_and_checksum, with_memory_trailer};
use crate::raft::state::encode::{self, Encode};
use crate::raft::state::machine::Machine;
use crate::raft::state::replica::Replica;
use crate::raft::storage::fs::Fs;
use crate::raft::storage::identity::Owner;
use crate::raft::storage::log;
use crate::raft::storage::snapshot::{self, Stored};
use crate::raft::types::{Entry, LogId};

/// A role's state machine before any entry has been applied.
pub struct EmptyMachine(Box<Replica>);

impl EmptyMachine {
    /// Wraps `machine`, erasing its type.
    pub fn new<M: Machine>(machine: M) -> Self {
        Self(Box::new(Replica::new(machine)))
    }
}

impl fmt::Debug for EmptyMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmptyMachine").finish_non_exhaustive()
    }
}

/// Creates a backup from a data directory without changing the directory. Returns the directory's
/// owner and the backup.
///
/// # Errors
/// The node is running, the directory does not belong to a member, or its data is damaged.
pub fn backup(
    fs: &dyn Fs,
    dir: &Path,
    machine_of: fn(Role) -> EmptyMachine,
) -> Result<(Owner, Vec<u8>), String> {
    let at = dir.display();
    let owner = Owner::read_from_dir(fs, dir).map_err(|error| error.to_string())?;
    let lock = fs.lock(&dir.join("lock"));
    match lock.as_ref().map_err(io::Error::kind) {
        Err(io::ErrorKind::WouldBlock) => {
            let node = &owner.node;
            return Err(format!(
                "{node} is running on {at}: stop it, or take a backup from the running cluster"
            ));
        }
        // No node can run on a read-only disk.
        Ok(_) | Err(io::ErrorKind::ReadOnlyFilesystem) => {}
        Err(why) => {
            let node = &owner.node;
            return Err(format!(
                "{at}: cannot check whether {node} is running ({why}): run this as the user of \
                 the node"
            ));
        }
    }
    let cluster =
        owner.cluster.ok_or_else(|| format!("{at}: {} never joined a cluster", owner.node))?;
    let found =
        snapshot::open_newest(fs, &dir.join("snapshots")).map_err(|error| error.to_string())?;
    let (purged, entries) = log::read_entries_offline(fs, &dir.join("log"), owner.log)
        .map_err(|error| error.to_string())?;
    let covered = found.as_ref().and_then(|one| one.meta.last_log_id).map(|id| id.index());
    if let Some(purged) = purged.map(|id| id.index()).filter(|purged| covered < Some(*purged)) {
        return Err(format!("{at}: the snapshot of the entries up to {purged} is missing"));
    }
    let held = StoredData { cluster, snapshot: found, entries };
    let state = held.replay(&mut machine_of(owner.role).0);
    let (index, t_ms, state) = state.map_err(|error| format!("{at}: {error}"))?;
    let header = Header { format: FORMAT, role: owner.role, index, t_ms };
    let whole = encode::to_vec(&with_header_and_checksum(&header, state))
        .map_err(|error| error.to_string())?;
    drop(lock);
    Ok((owner, whole))
}

/// The cluster id, snapshot and log entries read from a data directory.
struct StoredData {
    cluster: ClusterId,
    snapshot: Option<Stored>,
    entries: Vec<Entry>,
}

impl StoredData {
    /// Applies the snapshot and the later entries to `replica`. Returns the last log index, the
    /// cluster time and the resulting state.
    fn replay(self, replica: &mut Replica) -> io::Result<(u64, u64, Encode)> {
        replica.activate_format(self.cluster.format())?;
        let mut last = 0;
        if let Some(snapshot) = self.snapshot {
            let covered = snapshot.meta.last_log_id;
            replica.restore(covered.as_ref(), snapshot.into_source())?;
            last = covered.as_ref().map_or(0, LogId::index);
        }
        let covered = last;
        for entry in self.entries.into_iter().filter(|entry| entry.log_id.index() > covered) {
            let id = entry.log_id;
            if let EntryPayload::Normal(proposal) = entry.payload {
                let index = id.index();
                let term = id.committed_leader_id().term;
                drop(
                    replica
                        .apply(LogPosition { index, term, t_ms: proposal.t_ms }, &proposal.data)?,
                );
            }
            last = id.index();
        }
        let machine = &replica.machine;
        let state = with_cluster_trailer(machine.frozen(), Some(self.cluster));
        Ok((last, machine.now_ms(), with_memory_trailer(state, machine.memory())))
    }
}
