//! The directory of known nodes, shared by all parts of this node.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync::preamble::{ClientHello, Plane};
use dsync_core::node::{
    ClusterId, Clusters, Directory, DirectoryEntry, Greeted, Hello, Role, same_node,
};
use dsync_core::raft::roster::Roster;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a node must be silent to count as stopped: it has then missed two discovery rounds.
const GONE_MS: u64 = 5_000;

/// The directory of known nodes, with timestamps from the clock of this process.
#[derive(Debug)]
pub struct Nodes {
    started: Instant,
    directory: Mutex<Directory>,
    clusters: Mutex<Clusters>,
    /// The Raft cluster of this node.
    own: OnceLock<ClusterId>,
    /// The roster that records removed nodes, the names of the current members, and the role whose
    /// non-members are hidden once they fall silent.
    removed: Mutex<(Arc<Roster>, BTreeSet<String>, Option<Role>)>,
}

impl Nodes {
    /// Creates an empty directory of nodes.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            directory: Mutex::default(),
            clusters: Mutex::default(),
            own: OnceLock::new(),
            removed: Mutex::default(),
        })
    }

    fn now_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Calls `work` with the cluster information from other nodes' hellos, and the current time.
    pub fn with_clusters<T>(&self, work: impl FnOnce(&mut Clusters, u64) -> T) -> T {
        work(&mut self.clusters.lock(), self.now_ms())
    }

    /// Returns the running nodes of `role`, each with the time at which it became known.
    pub fn running_nodes(&self, role: Role) -> Vec<(Greeted, Instant)> {
        // Round up, so that an earlier event in the same millisecond does not compare as later.
        let since = |one: &Greeted| self.started + Duration::from_millis(one.since_ms + 1);
        self.with_clusters(|all, now| {
            all.running_nodes(now, role).map(|one| (one.clone(), since(one))).collect()
        })
    }

    /// Sets the Raft cluster of this node, which never changes.
    pub fn set_own_cluster(&self, cluster: ClusterId) {
        self.own.get_or_init(|| cluster);
    }

    /// Returns the Raft cluster of this node, if it has one.
    pub fn own_cluster(&self) -> Option<ClusterId> {
        self.own.get().copied()
    }

    /// Merges the directory entries received from another node.
    pub fn merge(&self, entries: impl IntoIterator<Item = DirectoryEntry>) {
        let now = self.now_ms();
        let mut directory = self.directory.lock();
        for entry in entries {
            directory.merge(now, entry);
        }
    }

    /// Sets the nodes to keep, by name or address, and forgets others that are silent.
    pub fn keep(&self, names_and_addresses: BTreeSet<String>) {
        self.directory.lock().set_permanent_nodes_and_prune(self.now_ms(), names_and_addresses);
    }

    /// Forgets a node that has shut down cleanly, unless [`Self::keep`] has listed it.
    pub fn forget_departed_node(&self, node: &str, address: &str) {
        self.directory.lock().record_clean_shutdown(self.now_ms(), node, address);
    }

    /// Forgets the processes that sent these hellos, except those on the list of nodes to keep.
    pub fn forget(&self, gone: &[Hello]) {
        let mut directory = self.directory.lock();
        for Hello { node, address, incarnation, .. } in gone {
            if directory.get(node.as_str()).is_some_and(|entry| entry.incarnation == *incarnation) {
                directory.record_clean_shutdown(self.now_ms(), node.as_str(), address);
            }
        }
    }

    /// Returns whether the last node at `address` has shut down cleanly.
    pub fn has_left(&self, address: &str) -> bool {
        self.directory.lock().has_left(address)
    }

    /// Returns all known nodes, except removed nodes and hidden non-members that have stopped
    /// running.
    pub fn list(&self) -> Vec<DirectoryEntry> {
        let mut all = self.directory.lock().list(self.now_ms());
        let (roster, members, role) = &*self.removed.lock();
        let is_outsider = |one: &DirectoryEntry| {
            let node = one.node.as_str();
            (roster.has_removed_node(node) || *role == Some(one.role)) && !members.contains(node)
        };
        all.retain(|one| one.heard_ms_ago < GONE_MS || !is_outsider(one));
        all
    }

    /// Like [`Self::list`], but if a running voter and another process have the same name, returns
    /// the voter's address. A node started from a copied configuration file must not receive
    /// requests meant for that voter.
    pub fn list_preferring_voter_addresses(&self) -> Vec<DirectoryEntry> {
        let meant = |one: DirectoryEntry| DirectoryEntry {
            address: self.with_clusters(|all, now| all.resolve_address(now, &one)),
            ..one
        };
        self.list().into_iter().map(meant).collect()
    }

    /// Makes [`Self::list`] omit removed nodes, and non-members of `role`, once they stop running.
    pub fn hide_stopped_non_members(
        &self,
        roster: Arc<Roster>,
        members: BTreeSet<String>,
        role: Role,
    ) {
        // A node that has not joined yet does not know the members.
        let role = (!members.is_empty()).then_some(role);
        *self.removed.lock() = (roster, members, role);
    }

    /// Returns the address of the node with this name, if it is known.
    pub fn address_of(&self, node: &str) -> Option<String> {
        self.directory.lock().get(node).map(|entry| entry.address.clone())
    }

    /// Returns the nodes with `role`, starting with the one that was heard from most recently.
    pub fn nodes_with_role(&self, role: Role) -> Vec<DirectoryEntry> {
        self.directory.lock().nodes_with_role(role)
    }

    /// Returns the node whose name or address is `target`, or else the only node whose name is a
    /// variant spelling of `target`.
    pub fn find(&self, target: &str) -> Option<DirectoryEntry> {
        let at_address = self.list().into_iter().filter(|e| e.address == target);
        let (exact, others): (Vec<_>, Vec<_>) = self
            .list_preferring_voter_addresses()
            .into_iter()
            .partition(|e| e.node.as_str() == target || e.address == target);
        let mut alike = others.into_iter().filter(|e| same_node(e.node.as_str(), target));
        at_address.chain(exact).next().or_else(|| alike.next().filter(|_| alike.next().is_none()))
    }
}

/// The name and version that this node sends in the handshake of outgoing connections.
#[derive(Debug, Clone)]
pub struct OwnHello {
    node: String,
    version: String,
}

impl OwnHello {
    /// Creates the handshake data for the node with this NODE_ID.
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), version: crate::version::get().to_owned() }
    }

    /// Returns the `NODE_ID` of this node.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Returns the handshake message that opens a connection on `plane`.
    pub fn client_hello(&self, plane: Plane) -> ClientHello {
        let id = self.node.clone();
        let version = self.version.clone();
        ClientHello { plane, id, version, auth: None }
    }
}
