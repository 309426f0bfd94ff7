//! Identity of nodes: roles, hellos, and the directory that nodes exchange during discovery.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::{NAME_MAX, Name};

#[doc(hidden)]
pub mod affinity;
mod clusters;
mod directory;
mod names;
mod stores;

pub use self::clusters::{Clusters, Greeted, Route, Standing};
pub use self::names::same_node;
pub use self::stores::data_id;

pub use directory::{DIRECTORY_MAX, Directory, FORGET_MS};

/// Maximum length of an address in bytes: a host name, a colon and a port.
pub const ADDRESS_MAX: usize = 262;
/// Maximum length of a version string in bytes.
pub const VERSION_MAX: usize = 64;
/// Maximum number of configured members and of voters in a cluster.
pub const MEMBERS_MAX: usize = 256;

/// The `NODE_TYPE` of a process that has every role.
pub const ALL_ROLES: &str = "all";

/// The role of a node. New variants are only appended, because the variant index is sent over the
/// network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Locks.
    Lock,
    /// Job queues.
    Queue,
    /// Coherent cache.
    Cache,
}

impl Role {
    /// All roles, in display order.
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::Lock, Self::Queue, Self::Cache];

    /// Returns the name used in configuration, JSON and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Queue => "queue",
            Self::Cache => "cache",
        }
    }

    /// Finds a role by its name.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|r| r.as_str() == text)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A node's raft id: 32 bits of `xxh3(NODE_ID)` and 32 random bits, which are chosen for each empty
/// data directory, so that a node that lost its data never votes under its old id.
pub type RaftId = u64;

/// Builds a Raft id from a hash of the node name and the low 32 bits of `random`.
#[doc(hidden)]
pub fn raft_id(node: &str, random: u64) -> RaftId {
    (xxhash_rust::xxh3::xxh3_64(node.as_bytes()) << 32) | (random & 0xffff_ffff)
}

/// Identity of a cluster, created by the node that forms it; never zero.
///
/// It contains the format at which the cluster was formed, so every member knows it before it
/// applies the first entry, and stores it with its identity. An odd id means the first format,
/// because nodes of that format create odd ids. In an even id, the lowest byte is twice the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Precedes the id in a backup. The trailer with the memory usage follows the id.
    #[doc(hidden)]
    pub const BACKUP_MAGIC: [u8; 8] = *b"DSYNCCID";

    /// Creates the id of a cluster that is formed at `format`, from the random bits in `seed`.
    #[doc(hidden)]
    pub fn formed_at(format: Format, seed: u64) -> Self {
        if format.has(Replay::FormatInClusterId) {
            Self(seed & !0xff | u64::from(format.0) << 1)
        } else {
            Self(seed | 1)
        }
    }

    /// Returns the format at which the cluster was formed.
    #[doc(hidden)]
    pub fn format(self) -> Format {
        let low = self.0 & 0xff;
        let even = u16::try_from(low >> 1).ok().filter(|_| low & 1 == 0);
        even.map_or(Format::FIRST, |format| Format(format).max(Format::FIRST))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The message that nodes exchange during discovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's NODE_ID.
    pub node: Name,
    /// The sender's role.
    pub role: Role,
    /// The sender's advertised address, as `host:port`.
    pub address: String,
    /// Increases with every start of the process.
    pub incarnation: u64,
    /// Version of the program.
    pub version: String,
    /// The sender's Raft id. A node that uses Redis has none, and sends its [`data_id`] here
    /// instead. That is 0 while it is not connected, and in hellos from released nodes.
    pub raft_id: RaftId,
    /// Fingerprint of the sender's configured member list (sorted, and including the sender). For a
    /// `JOIN` list the bits are inverted, so that a node of any version that uses PEER_ADDRESSES
    /// never founds a cluster with the sender.
    pub fingerprint: u64,
    /// The sender's configured member list, for reporting differences.
    pub members: Vec<String>,
    /// True if the sender's log contains a membership.
    pub initialized: bool,
    /// The sender's cluster, if it has joined one.
    pub cluster: Option<ClusterId>,
    /// The name and Raft id of each voter, according to the sender's log.
    pub voters: Vec<(String, RaftId)>,
    /// All nodes that the sender knows.
    pub directory: Vec<DirectoryEntry>,
}

impl Hello {
    /// Returns whether the sender's member list comes from `JOIN`.
    #[doc(hidden)]
    pub fn uses_join_list(&self) -> bool {
        self.fingerprint == !crate::raft::formation::fingerprint(&self.members)
    }

    /// Returns whether the sender stores its state in Raft. Only such nodes derive their Raft id
    /// from their name.
    #[doc(hidden)]
    pub fn has_raft(&self) -> bool {
        self.raft_id == raft_id(self.node.as_str(), self.raft_id)
    }

    /// Checks that the hello is small enough to be stored and forwarded.
    ///
    /// Entries of its directory are not checked here. [`Directory::merge`] skips invalid ones, so
    /// that they do not cause the whole hello to be rejected.
    ///
    /// # Errors
    /// `InvalidArgument` with the exceeded limit.
    pub fn check(&self) -> Result<(), Fault> {
        check_size("address", self.address.len(), ADDRESS_MAX)?;
        check_size("version", self.version.len(), VERSION_MAX)?;
        check_count("members", self.members.len(), MEMBERS_MAX)?;
        check_count("voters", self.voters.len(), MEMBERS_MAX)?;
        check_count("entries", self.directory.len(), DIRECTORY_MAX)?;
        for member in &self.members {
            check_size("member", member.len(), ADDRESS_MAX)?;
        }
        for (voter, _) in &self.voters {
            check_size("voter", voter.len(), NAME_MAX)?;
        }
        Ok(())
    }
}

fn check_size(what: &str, bytes: usize, limit: usize) -> Result<(), Fault> {
    if bytes <= limit {
        return Ok(());
    }
    let text = format!("the {what} in a node greeting has {bytes} bytes, the limit is {limit}");
    Err(Fault::new(Code::InvalidArgument, text))
}

fn check_count(what: &str, count: usize, limit: usize) -> Result<(), Fault> {
    if count <= limit {
        return Ok(());
    }
    let text = format!("a greeting has {count} {what}, the limit is {limit}");
    Err(Fault::new(Code::InvalidArgument, text))
}

/// The information that nodes exchange about a node, in order to find each other. It may be out of
/// date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// The NODE_ID of the node.
    pub node: Name,
    /// The role of the node.
    pub role: Role,
    /// The address that the node advertises.
    pub address: String,
    /// A number that increases each time the node starts, so the entry with the higher number is
    /// newer.
    pub incarnation: u64,
    /// Version of the program.
    pub version: String,
    /// Milliseconds since the reporting node, or one of its sources, last heard from this node.
    pub heard_ms_ago: u64,
}

impl DirectoryEntry {
    /// True if the entry is small enough to be stored and forwarded.
    pub fn fits(&self) -> bool {
        self.address.len() <= ADDRESS_MAX && self.version.len() <= VERSION_MAX
    }
}

/// Whether only its own machine can reach a `host:port`.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.eq_ignore_ascii_case("localhost")
        || host.starts_with("127.")
        || host == "[::1]"
        || host == "::1"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            node: Name::parse("node", "a").unwrap(),
            role: Role::Lock,
            address: "a".repeat(ADDRESS_MAX),
            incarnation: 1,
            version: "1".repeat(VERSION_MAX),
            raft_id: 1,
            fingerprint: 1,
            members: vec!["m".repeat(ADDRESS_MAX); MEMBERS_MAX],
            initialized: false,
            cluster: None,
            voters: vec![("v".repeat(NAME_MAX), 1); MEMBERS_MAX],
            directory: Vec::new(),
        }
    }

    #[test]
    fn cluster_id_encodes_the_format_at_which_it_was_formed() {
        for seed in [0, 1, 0xff, 0x1234_5678_9abc_def0, u64::MAX] {
            for format in 1..128 {
                let id = ClusterId::formed_at(Format(format), seed);
                assert_eq!(id.format(), Format(format), "{id}");
                assert_ne!(id.0, 0);
            }
            // Ids of the first format must match those that the first release creates.
            assert_eq!(ClusterId::formed_at(Format::FIRST, seed), ClusterId(seed | 1));
        }
    }

    #[test]
    fn hello_that_exceeds_a_size_limit_is_rejected() {
        assert_eq!(hello().check(), Ok(()));
        let entry = DirectoryEntry {
            node: hello().node,
            role: Role::Lock,
            address: "a:1".to_owned(),
            incarnation: 1,
            version: String::new(),
            heard_ms_ago: 0,
        };
        let too_large: [fn(&mut Hello); 6] = [
            |hello| hello.address.push('a'),
            |hello| hello.version.push('1'),
            |hello| hello.members.push("m".to_owned()),
            |hello| hello.members = vec!["m".repeat(ADDRESS_MAX + 1)],
            |hello| hello.voters.push(("v".to_owned(), 1)),
            |hello| hello.voters = vec![("v".repeat(NAME_MAX + 1), 1)],
        ];
        for (number, enlarge) in too_large.into_iter().enumerate() {
            let mut hello = hello();
            enlarge(&mut hello);
            assert_eq!(hello.check().unwrap_err().code, Code::InvalidArgument, "{number}");
        }
        let full = Hello { directory: vec![entry.clone(); DIRECTORY_MAX], ..hello() };
        assert_eq!(full.check(), Ok(()));
        let over = Hello { directory: vec![entry; DIRECTORY_MAX + 1], ..hello() };
        assert!(over.check().unwrap_err().message.contains("1025 entries"));
    }
}
