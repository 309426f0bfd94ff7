//! Which keys the nodes of a role must agree on, and which of them a node uses.

use super::Key;
use crate::node::Role;

/// How the values of a key relate between the nodes of one role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// All nodes of the role should have the same value.
    Equal,
    /// The nodes usually have the same value, but may differ.
    Free,
    /// Each node has its own value.
    Own,
}

impl Key {
    /// Returns whether the nodes of a role should agree on the value of this key.
    pub const fn agreement(self) -> Agreement {
        match self {
            Self::NodeId
            | Self::NodeHost
            | Self::NodePort
            | Self::NodeAdvertise
            | Self::PeerAddresses
            | Self::ClusterAddresses
            | Self::DataDir
            | Self::TlsCert
            | Self::TlsKey
            | Self::TlsNames
            | Self::RespPublicAddress
            | Self::MetricsAddr => Agreement::Own,
            // Different names may lead to the same server or file, and secrets are not sent.
            Self::NodeType
            | Self::CountFrom
            | Self::RedisHost
            | Self::RedisPort
            | Self::RedisUsername
            | Self::RedisPassword
            | Self::RedisPasswordFile
            | Self::RedisTls
            | Self::RedisTlsCa
            | Self::RedisSentinels
            | Self::RedisSentinelMaster
            | Self::RedisCluster
            | Self::ClusterSecret
            | Self::ClusterSecretFile
            | Self::ClusterSecretPrevious
            | Self::ClusterSecretPreviousFile
            | Self::TlsCa
            | Self::TokensFile
            | Self::Join
            | Self::DsyncInsecure
            | Self::MaxMemoryBytes
            | Self::LogFormat
            | Self::LogLevel => Agreement::Free,
            Self::Store
            | Self::RedisDb
            | Self::RedisAllowUnsafe
            | Self::RaftHeartbeatMs
            | Self::RaftElectionMinMs
            | Self::RaftElectionMaxMs
            | Self::LockDelayMs
            | Self::LockWoundGraceMs
            | Self::CacheMemoryBytes
            | Self::CacheLeaseMs
            | Self::CacheEvict
            | Self::MaxClients
            | Self::MaxNodes
            | Self::MaxUngreeted
            | Self::MaxUngreetedPerAddress
            | Self::MaxInFlight
            | Self::MaxArrivingBytes
            | Self::GreetTimeoutMs
            | Self::IdleTimeoutMs
            | Self::WriteStallMs
            | Self::Http
            | Self::Sqs
            | Self::Resp => Agreement::Equal,
        }
    }

    /// Returns whether this key has an effect on a node with the given role and store.
    pub fn is_used(self, role: Role, on_redis: bool) -> bool {
        match self.name().split_once('_') {
            Some(("REDIS", _)) => on_redis,
            Some(("RAFT", _)) => !on_redis,
            Some(("LOCK", _)) => role == Role::Lock,
            Some(("CACHE", _)) => role == Role::Cache,
            _ if self == Self::Store => role == Role::Queue,
            _ => true,
        }
    }
}
