//! The configurations of simulated nodes, which change when a node moves or gets a new disk.

use dsync_core::config::{
    CacheConfig, LimitsConfig, LogFormat, NodeConfig, Security, Store, Timers,
};
use dsync_core::node::Role;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::hosts::node_name;
use super::members::{FOUNDERS, Founding, GATEWAY, STRAY};

const PORT: u16 = 7_000;

/// The settings that all nodes share.
#[derive(Debug, Clone)]
pub(super) struct NodeSettings {
    /// The role of the nodes. `None` means all roles, with `JOIN`.
    pub(super) role: Option<Role>,
    pub(super) cache: CacheConfig,
}

#[derive(Debug, Clone, Copy, Default)]
struct Machine {
    /// Whether the node uses its second address.
    has_moved: bool,
    /// Whether the node lists all other nodes as peers, instead of only the founders.
    lists_all: bool,
}

impl Machine {
    fn port(self) -> u16 {
        PORT + u16::from(self.has_moved)
    }

    fn address(self, at: usize) -> String {
        format!("{}:{}", node_name(at), self.port())
    }
}

/// The configurations of all nodes.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) told: NodeSettings,
    /// How the cluster is founded, or `None` if its membership never changes.
    pub(super) founding: Option<Founding>,
    /// The number of nodes that found the cluster. The remaining nodes wait to be added.
    founders: usize,
    machines: Mutex<Vec<Machine>>,
    /// A real folder for the records of dirty keys, which nodes write outside of their simulated
    /// disks.
    folder: TempDir,
}

impl Files {
    pub(super) fn new(told: NodeSettings, nodes: usize, founding: Option<Founding>) -> Self {
        let founders = founding.map_or(nodes, |_| FOUNDERS);
        let machines = (0..nodes).map(|at| Machine { lists_all: at >= founders, has_moved: false });
        let folder = TempDir::with_prefix("dsync-sim-").expect("a temporary folder can be made");
        Self { told, founding, founders, machines: Mutex::new(machines.collect()), folder }
    }

    /// Returns the addresses at which clients try to reach a node.
    pub(super) fn addresses(&self, at: usize) -> Vec<String> {
        let may_move = self.founding.is_some() && at < GATEWAY;
        let all = [false, true].into_iter().filter(|has_moved| may_move || !has_moved);
        all.map(|has_moved| Machine { has_moved, lists_all: false }.address(at)).collect()
    }

    /// Returns the address that a node uses from its next start on.
    pub(super) fn address(&self, at: usize) -> String {
        self.machines.lock().get(at).copied().unwrap_or_default().address(at)
    }

    /// Switches a node to its other address, from its next start on.
    pub(super) fn move_node(&self, at: usize) {
        // The others would list a stale address, and rightly refuse new members until a restart.
        if self.founding == Some(Founding::Peers) && at < self.founders {
            return;
        }
        if let Some(machine) = self.machines.lock().get_mut(at) {
            machine.has_moved ^= true;
        }
    }

    /// Makes a node with a new disk list all nodes in `PEER_ADDRESSES`, because the founders may
    /// all have left.
    pub(super) fn renew(&self, at: usize) {
        if let Some(machine) = self.machines.lock().get_mut(at) {
            machine.lists_all = true;
        }
    }

    pub(super) fn config(&self, at: usize) -> NodeConfig {
        let usual = self.config_with_peers(at);
        if usual.has_all_roles {
            let join = (0..self.founders).map(|at| self.address(at)).collect();
            return NodeConfig { join, peers: Vec::new(), ..usual };
        }
        let Some(founding) = self.founding else { return usual };
        let first = |at| Machine::default().address(at);
        let role = match (at, usual.role) {
            (GATEWAY, Role::Lock) => Role::Queue,
            (GATEWAY, _) => Role::Lock,
            (_, role) => role,
        };
        let alone = NodeConfig { role, peers: Vec::new(), ..usual.clone() };
        match (at, founding) {
            (STRAY, _) => NodeConfig { cluster: vec![first(GATEWAY)], ..alone },
            (_, Founding::Join) => {
                NodeConfig { join: (0..FOUNDERS).chain([GATEWAY]).map(first).collect(), ..alone }
            }
            (GATEWAY, Founding::Peers) => {
                NodeConfig { cluster: (0..FOUNDERS).map(first).collect(), ..alone }
            }
            (_, Founding::Peers) => NodeConfig { cluster: vec![first(GATEWAY)], ..usual },
        }
    }

    fn config_with_peers(&self, at: usize) -> NodeConfig {
        let machines = self.machines.lock().clone();
        let machine = machines.get(at).copied().unwrap_or_default();
        let is_listed = |other: usize| other != at && (machine.lists_all || other < self.founders);
        let peers = machines.into_iter().enumerate().filter(|(other, _)| is_listed(*other));
        NodeConfig {
            has_all_roles: self.told.role.is_none(),
            is_store_explicit: false,
            imports_cache: false,
            node_id: node_name(at),
            role: self.told.role.unwrap_or(Role::Lock),
            host: "0.0.0.0".to_owned(),
            port: machine.port(),
            advertise: machine.address(at),
            resp_public_address: None,
            join: Vec::new(),
            peers: peers.map(|(at, other)| other.address(at)).collect(),
            cluster: Vec::new(),
            absolute_names: Vec::new(),
            data_dir: self.folder.path().join(node_name(at)).display().to_string(),
            store: Store::Raft,
            count_from: dsync_core::protocol::unique_numbers::CountFrom::One,
            timers: Timers::default(),
            redis: None,
            lock_delay_ms: 1_000,
            lock_wound_grace_ms: 2_000,
            log_format: LogFormat::Text,
            log_level: "info".to_owned(),
            metrics_addr: None,
            security: Security::default(),
            limits: LimitsConfig::default(),
            cache: self.told.cache.clone(),
        }
    }
}
