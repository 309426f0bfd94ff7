//! The identity of a data directory: its node, role, raft id and cluster.
//!
//! The file `identity` is a text file, so that people can see who uses the directory. It is
//! replaced as a whole and ends with a checksum. The file `lock` keeps other processes out.
//!
//! A raft id belongs to one data directory: it consists of the hash of NODE_ID, by which the node
//! is recognised, and 32 random bits, chosen when the directory is first used. A voter that lost
//! its disk has lost the entries it acknowledged, so it must not vote under its old id. A counter
//! would be lost with the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dsync::peer::LogRange;
use dsync_core::collections::vec_map::VecMap;
pub use dsync_core::node::raft_id;
use dsync_core::node::{ClusterId, RaftId, Role};
use dsync_core::raft::replicas::Terms;
use parking_lot::Mutex;

use self::stored::{Stored, decode, encode};
use super::fs::{Fs, FsLock, read_all, replace_file_atomically, sync_parent_directories};
use super::log::{self, LogEnd, LogEndFile, holds_log};
use super::snapshot;
use crate::raft::divergence::halt::Halt;

mod stored;

const FILE: &str = "identity";
/// Names that can be in a data directory. Any other name means that it belongs to something else.
const KNOWN_NAMES: [&str; 7] =
    ["identity", "identity.tmp", "lock", "log", "snapshots", "starts", "lost+found"];
/// File names that may appear with any extension: the generated node name, a cache node's old
/// journal and old Raft files, the last used Redis and its servers, the clusters of other roles,
/// and the access tokens.
const KNOWN_STEMS: [&str; 7] = [
    "node_id",
    "cache-dirty",
    "before-redis",
    "store",
    "redis-servers",
    "clusters",
    "stored-tokens",
];

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.explanation())]
pub enum IdentityError {
    /// A system call failed.
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// Another process is using the directory.
    InUse(PathBuf),
    /// The directory contains files of other programs.
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The names of up to three of those files.
        names: String,
    },
    /// The directory contains a log but no identity.
    Lost(PathBuf),
    /// The directory belongs to a cluster member, but has no log.
    LogLost {
        /// The data directory.
        dir: PathBuf,
        /// The cluster.
        cluster: ClusterId,
    },
    /// The directory belongs to another node.
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The NODE_ID stored in the directory.
        found: String,
        /// The NODE_ID of this process.
        wanted: String,
    },
    /// The directory belongs to a node of another role.
    OtherRole {
        /// The directory.
        path: PathBuf,
        /// The role stored in the directory.
        found: Role,
        /// The role of this process.
        wanted: Role,
    },
    /// The node belongs to another cluster.
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster id stored in the directory.
        found: ClusterId,
        /// The cluster that the node was asked to join.
        wanted: ClusterId,
    },
    /// An earlier run found that the data in this directory must not be used again.
    Halted(Halt),
    /// The identity file is not valid.
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
}

impl IdentityError {
    /// Returns the corresponding I/O error kind.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::InUse(_) => io::ErrorKind::WouldBlock,
            Self::Foreign { .. }
            | Self::OtherNode { .. }
            | Self::OtherRole { .. }
            | Self::OtherCluster { .. } => io::ErrorKind::InvalidInput,
            Self::Lost(_) | Self::LogLost { .. } | Self::Halted(_) | Self::Damaged { .. } => {
                io::ErrorKind::InvalidData
            }
        }
    }
}

impl From<IdentityError> for io::Error {
    fn from(error: IdentityError) -> Self {
        Self::new(error.kind(), error)
    }
}

/// A data directory that this process has locked, until it is dropped.
#[derive(Debug)]
pub struct Identity {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    stored: Stored,
    #[expect(dead_code, reason = "held for as long as the directory is used")]
    lock: Box<dyn FsLock>,
}

/// Returns whether two raft ids were derived from the same NODE_ID.
pub(crate) const fn is_same_name(one: RaftId, other: RaftId) -> bool {
    one >> 32 == other >> 32
}

impl Identity {
    /// Opens or creates a data directory, and counts the start.
    ///
    /// `birth` is the random part of the raft id in a new directory. It must differ from those of
    /// all directories that this node has lost: a node that comes back empty must never vote under
    /// its old raft id. `now_ms` is the wall clock, which may have been set back since the last
    /// start. Blocks.
    ///
    /// # Errors
    /// [`IdentityError`]: in use, of another program, node or role, damaged, or not writable.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        node: &str,
        role: Role,
        birth: u64,
        now_ms: u64,
    ) -> Result<Self, IdentityError> {
        fs.create_dir_all(dir).map_err(io_error("create", dir))?;
        // Check before creating the lock file, because nothing may be written to another program's
        // directory.
        let names = fs.list(dir).map_err(io_error("list", dir))?;
        if find(fs.as_ref(), dir, &names, node, role)?.is_none() {
            check_foreign(dir, &names)?;
        }
        let lock_path = dir.join("lock");
        let lock = fs.lock(&lock_path).map_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                IdentityError::InUse(dir.to_path_buf())
            } else {
                io_error("lock", &lock_path)(error)
            }
        })?;
        // Remove temporary files first, because on a full disk startup may need their space.
        log::remove_drafts(fs.as_ref(), &dir.join("log")).map_err(io_error("clear", dir))?;
        snapshot::remove_drafts(fs.as_ref(), &dir.join("snapshots"))
            .map_err(io_error("clear", dir))?;
        // List the directory again, because another process may have changed it before the lock was
        // taken.
        let names = fs.list(dir).map_err(io_error("list", dir))?;
        let stored = if let Some(stored) = find(fs.as_ref(), dir, &names, node, role)? {
            // A node that has never joined has never voted, so it can take another name.
            let raft_id = if stored.node == node { stored.raft_id } else { raft_id(node, birth) };
            Stored { node: node.to_owned(), raft_id, ..stored }
        } else {
            check_new(dir, &names)?;
            sync_parent_directories(fs.as_ref(), dir)
                .map_err(io_error("sync the folder above", dir))?;
            let raft_id = raft_id(node, birth);
            Stored {
                node: node.to_owned(),
                role,
                raft_id,
                cluster: None,
                starts: 0,
                incarnation: 0,
                address: None,
                log: None,
                seen: VecMap::new(),
                terms: Terms::default(),
                halted: None,
            }
        };
        let mut identity = Self { fs, dir: dir.to_path_buf(), stored, lock };
        let starts = identity.stored.starts.saturating_add(1);
        let incarnation = identity.stored.incarnation.saturating_add(1).max(now_ms);
        identity.save(Stored { starts, incarnation, ..identity.stored.clone() })?;
        Ok(identity)
    }

    fn save(&mut self, stored: Stored) -> Result<(), IdentityError> {
        let path = self.dir.join(FILE);
        replace_file_atomically(self.fs.as_ref(), &self.dir, FILE, encode(&stored).as_bytes())
            .map_err(io_error("write", &path))?;
        self.stored = stored;
        Ok(())
    }

    /// Returns the node's raft id, which belongs to this log.
    pub fn raft_id(&self) -> RaftId {
        self.stored.raft_id
    }

    /// Returns the node's cluster, if it has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.stored.cluster
    }

    /// Returns the path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the number of starts with this directory, including this one.
    pub fn starts(&self) -> u64 {
        self.stored.starts
    }

    /// Returns a number that increases with each start. It also increases after the directory was
    /// lost, unless the clock was set back.
    pub fn incarnation(&self) -> u64 {
        self.stored.incarnation
    }

    /// Returns the address that the node advertised when it last ran, if that is known.
    pub fn last_address(&self) -> Option<&str> {
        self.stored.address.as_deref()
    }

    /// Stores the address that the node advertises, if it has changed. Blocks.
    ///
    /// # Errors
    /// [`IdentityError::Io`].
    pub fn save_address(&mut self, address: &str) -> Result<(), IdentityError> {
        if self.last_address() == Some(address) {
            return Ok(());
        }
        self.save(Stored { address: Some(address.to_owned()), ..self.stored.clone() })
    }

    /// Returns the stored log positions of the other nodes, keyed by raft id.
    pub fn peer_log_positions(&self) -> &VecMap<RaftId, LogRange> {
        &self.stored.seen
    }

    /// Returns the first and last log position that this node had seen committed in each recent
    /// term, as of the last time that the peers' positions were stored.
    pub(crate) const fn committed_positions_by_term(&self) -> &Terms {
        &self.stored.terms
    }

    /// Stores the log positions of other nodes. Blocks.
    ///
    /// # Errors
    /// [`IdentityError::Io`].
    pub fn save_peer_log_positions(
        &mut self,
        seen: VecMap<RaftId, LogRange>,
        terms: Terms,
    ) -> Result<(), IdentityError> {
        if seen == self.stored.seen {
            return Ok(());
        }
        self.save(Stored { seen, terms, ..self.stored.clone() })
    }

    /// Stores the reason for a halt, so that all later starts fail. Blocks.
    pub(crate) fn save_halt_reason(&mut self, why: Halt) -> Result<(), IdentityError> {
        self.save(Stored { halted: Some(why), ..self.stored.clone() })
    }

    /// Checks that the log exists if the node has joined a cluster: the log is always created
    /// first. Without its log, the node could vote twice in a term, and vote for a node that lacks
    /// acknowledged entries. Blocks.
    ///
    /// # Errors
    /// [`IdentityError::LogLost`]; [`IdentityError::Io`] if the folder cannot be read.
    pub fn check_log(&self) -> Result<(), IdentityError> {
        let Some(cluster) = self.stored.cluster else { return Ok(()) };
        let log = self.dir.join("log");
        if holds_log(self.fs.as_ref(), &log).map_err(io_error("list", &log))? {
            return Ok(());
        }
        Err(IdentityError::LogLost { dir: self.dir.clone(), cluster })
    }

    /// Stores the cluster durably; blocks.
    ///
    /// # Errors
    /// [`IdentityError::OtherCluster`]: a node never changes its cluster. [`IdentityError::Io`]:
    /// the state on disk is unknown; try again or stop.
    pub fn save_cluster_id(&mut self, cluster: ClusterId) -> Result<(), IdentityError> {
        match self.stored.cluster {
            Some(found) if found == cluster => Ok(()),
            Some(found) => {
                Err(IdentityError::OtherCluster { path: self.dir.clone(), found, wanted: cluster })
            }
            None => self.save(Stored { cluster: Some(cluster), ..self.stored.clone() }),
        }
    }
}

/// The identity file is always rewritten as a whole. So the end of the log needs no separate file,
/// and a program that does not know this line drops it.
impl LogEndFile for Mutex<Identity> {
    fn known(&self) -> Option<LogEnd> {
        self.lock().stored.log
    }

    fn keep(&self, end: LogEnd) {
        let mut identity = self.lock();
        let stored = Stored { log: Some(end), ..identity.stored.clone() };
        if let Err(error) = identity.save(stored) {
            tracing::warn!(%error, "cannot record the Raft log's end position in the identity file");
        }
    }
}

/// The owner of the data directory of a stopped node.
#[derive(Debug)]
pub struct Owner {
    /// The `NODE_ID` stored in the directory.
    pub node: String,
    /// The node's role.
    pub role: Role,
    /// The node's cluster, if it has joined one.
    pub cluster: Option<ClusterId>,
    /// The end of the node's log, if it is known.
    pub log: Option<LogEnd>,
    /// Whether its cluster had other members when the node last ran.
    pub has_other_members: bool,
}

impl Owner {
    /// Reads the identity without changing anything.
    ///
    /// # Errors
    /// Fails if `dir` is not a data directory, or its `identity` file is damaged.
    pub fn read_from_dir(fs: &dyn Fs, dir: &Path) -> Result<Self, IdentityError> {
        let path = dir.join(FILE);
        let bytes = read_all(fs, &path).map_err(io_error("read", &path))?;
        let stored = decode(&bytes).map_err(|why| IdentityError::Damaged { path, why })?;
        let Stored { node, role, cluster, log, raft_id, seen, .. } = stored;
        let has_other_members = seen.iter().any(|(id, _)| *id != raft_id);
        Ok(Self { node, role, cluster, log, has_other_members })
    }
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |source| IdentityError::Io { doing, path, source }
}

/// Reads the identity file if `names` lists it, and checks that this node may use it.
fn find(
    fs: &dyn Fs,
    dir: &Path,
    names: &[String],
    node: &str,
    role: Role,
) -> Result<Option<Stored>, IdentityError> {
    if !names.iter().any(|name| name == FILE) {
        return Ok(None);
    }
    let path = dir.join(FILE);
    let bytes = read_all(fs, &path).map_err(io_error("read", &path))?;
    let stored = decode(&bytes).map_err(|why| IdentityError::Damaged { path, why })?;
    check_stored_identity(dir, &stored, node, role)?;
    Ok(Some(stored))
}

fn check_stored_identity(
    dir: &Path,
    stored: &Stored,
    node: &str,
    role: Role,
) -> Result<(), IdentityError> {
    let path = dir.to_path_buf();
    if stored.node != node && stored.cluster.is_some() {
        let found = stored.node.clone();
        let wanted = node.to_owned();
        return Err(IdentityError::OtherNode { path, found, wanted });
    }
    if stored.role != role {
        return Err(IdentityError::OtherRole { path, found: stored.role, wanted: role });
    }
    stored.halted.clone().map_or(Ok(()), |why| Err(IdentityError::Halted(why)))
}

/// Checks that a directory without an identity is empty, except for the remains of an interrupted
/// first start.
fn check_new(dir: &Path, names: &[String]) -> Result<(), IdentityError> {
    check_foreign(dir, names)?;
    // The log is created after the identity, so a log without an identity means that the identity
    // was lost.
    if names.iter().any(|name| name == "log") {
        return Err(IdentityError::Lost(dir.to_path_buf()));
    }
    Ok(())
}

/// Refuses a directory with files of other programs.
fn check_foreign(dir: &Path, names: &[String]) -> Result<(), IdentityError> {
    let begins =
        |name: &str| name.split('.').next().is_some_and(|first| KNOWN_STEMS.contains(&first));
    let ours = |name: &str| KNOWN_NAMES.contains(&name) || name.starts_with('.') || begins(name);
    let foreign: Vec<&str> = names.iter().map(String::as_str).filter(|name| !ours(name)).collect();
    if let Some(names) = foreign.get(..foreign.len().min(3)).filter(|some| !some.is_empty()) {
        let names = names.join(", ");
        return Err(IdentityError::Foreign { path: dir.to_path_buf(), names });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
