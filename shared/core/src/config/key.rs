//! The configuration keys.

/// A configuration key, in the order of display.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::enum_variant_names, reason = "each is called as its key: TLS_KEY")]
pub enum Key {
    /// Name of the node.
    NodeId,
    /// Role of the node.
    NodeType,
    /// Address to listen on.
    NodeHost,
    /// Port to listen on.
    NodePort,
    /// Address that others use to reach the node.
    NodeAdvertise,
    /// Addresses of the nodes to join. The cluster is founded only when an operator requests it.
    Join,
    /// The other nodes of the same role.
    PeerAddresses,
    /// Nodes of other roles.
    ClusterAddresses,
    /// Folder of the node's files.
    DataDir,
    /// Where the queues store their jobs.
    Store,
    /// The starting point of a new cluster's counters, such as fencing tokens.
    CountFrom,
    /// The host of the Redis server.
    RedisHost,
    /// The port of the Redis server.
    RedisPort,
    /// The user name for Redis.
    RedisUsername,
    /// The password for Redis.
    RedisPassword,
    /// The file that contains the Redis password.
    RedisPasswordFile,
    /// The number of the Redis database.
    RedisDb,
    /// Whether to connect to Redis over TLS.
    RedisTls,
    /// The CA that issued the certificate of the Redis server.
    RedisTlsCa,
    /// The addresses of the Redis Sentinels.
    RedisSentinels,
    /// The name of the Redis master in Sentinel.
    RedisSentinelMaster,
    /// The addresses of nodes of a Redis Cluster.
    RedisCluster,
    /// Whether to accept Redis settings that may lose data.
    RedisAllowUnsafe,
    /// Raft: heartbeat interval.
    RaftHeartbeatMs,
    /// Raft: minimum election timeout.
    RaftElectionMinMs,
    /// Raft: maximum election timeout.
    RaftElectionMaxMs,
    /// Delay before a lock is granted again after its lease expired or it was taken by force.
    LockDelayMs,
    /// Time for a wounded holder to release its lock.
    LockWoundGraceMs,
    /// Cache: the memory that all keys may take.
    CacheMemoryBytes,
    /// The length of the cache's leases.
    CacheLeaseMs,
    /// Cache: the databases and prefixes that hold only cached values.
    CacheEvict,
    /// The secret of the cluster.
    ClusterSecret,
    /// The file that contains the cluster secret.
    ClusterSecretFile,
    /// A second accepted secret.
    ClusterSecretPrevious,
    /// The file that contains the second accepted secret.
    ClusterSecretPreviousFile,
    /// The certificates of the operator's own CA.
    TlsCa,
    /// Certificate of the node.
    TlsCert,
    /// Private key of the certificate.
    TlsKey,
    /// Additional host names by which HTTP clients know the node.
    TlsNames,
    /// File with the tokens of clients.
    TokensFile,
    /// Allow other machines to connect without a secret.
    DsyncInsecure,
    /// Maximum connections of clients.
    MaxClients,
    /// Maximum connections of other nodes.
    MaxNodes,
    /// Maximum number of connections that have not finished the handshake.
    MaxUngreeted,
    /// Maximum number of connections from one address that have not finished the handshake.
    MaxUngreetedPerAddress,
    /// Maximum requests in flight per client connection.
    MaxInFlight,
    /// The maximum memory for large client messages that are being received.
    MaxArrivingBytes,
    /// The memory budget of the process.
    MaxMemoryBytes,
    /// Timeout of the handshake.
    GreetTimeoutMs,
    /// Maximum idle time of a client connection.
    IdleTimeoutMs,
    /// Maximum time for which a client may stop reading its replies.
    WriteStallMs,
    /// Whether the node serves HTTP.
    Http,
    /// Whether the node serves the SQS API.
    Sqs,
    /// Whether the node serves the Redis protocol.
    Resp,
    /// The address that is advertised to Redis clients from other networks.
    RespPublicAddress,
    /// Format of log lines.
    LogFormat,
    /// Log level.
    LogLevel,
    /// Address for metrics and health checks.
    MetricsAddr,
}

impl Key {
    /// All keys.
    pub const ALL: [Self; 58] = [
        Self::NodeId,
        Self::NodeType,
        Self::NodeHost,
        Self::NodePort,
        Self::NodeAdvertise,
        Self::Join,
        Self::PeerAddresses,
        Self::ClusterAddresses,
        Self::DataDir,
        Self::Store,
        Self::CountFrom,
        Self::RedisHost,
        Self::RedisPort,
        Self::RedisUsername,
        Self::RedisPassword,
        Self::RedisPasswordFile,
        Self::RedisDb,
        Self::RedisTls,
        Self::RedisTlsCa,
        Self::RedisSentinels,
        Self::RedisSentinelMaster,
        Self::RedisCluster,
        Self::RedisAllowUnsafe,
        Self::RaftHeartbeatMs,
        Self::RaftElectionMinMs,
        Self::RaftElectionMaxMs,
        Self::LockDelayMs,
        Self::LockWoundGraceMs,
        Self::CacheMemoryBytes,
        Self::CacheLeaseMs,
        Self::CacheEvict,
        Self::ClusterSecret,
        Self::ClusterSecretFile,
        Self::ClusterSecretPrevious,
        Self::ClusterSecretPreviousFile,
        Self::TlsCa,
        Self::TlsCert,
        Self::TlsKey,
        Self::TlsNames,
        Self::TokensFile,
        Self::DsyncInsecure,
        Self::MaxClients,
        Self::MaxNodes,
        Self::MaxUngreeted,
        Self::MaxUngreetedPerAddress,
        Self::MaxInFlight,
        Self::MaxArrivingBytes,
        Self::MaxMemoryBytes,
        Self::GreetTimeoutMs,
        Self::IdleTimeoutMs,
        Self::WriteStallMs,
        Self::Http,
        Self::Sqs,
        Self::Resp,
        Self::RespPublicAddress,
        Self::LogFormat,
        Self::LogLevel,
        Self::MetricsAddr,
    ];

    /// Returns the name of the key in the environment and in `.env` files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NodeId => "NODE_ID",
            Self::NodeType => "NODE_TYPE",
            Self::NodeHost => "NODE_HOST",
            Self::NodePort => "NODE_PORT",
            Self::NodeAdvertise => "NODE_ADVERTISE",
            Self::Join => "JOIN",
            Self::PeerAddresses => "PEER_ADDRESSES",
            Self::ClusterAddresses => "CLUSTER_ADDRESSES",
            Self::DataDir => "DATA_DIR",
            Self::Store => "STORE",
            Self::CountFrom => "COUNT_FROM",
            Self::RedisHost => "REDIS_HOST",
            Self::RedisPort => "REDIS_PORT",
            Self::RedisUsername => "REDIS_USERNAME",
            Self::RedisPassword => "REDIS_PASSWORD",
            Self::RedisPasswordFile => "REDIS_PASSWORD_FILE",
            Self::RedisDb => "REDIS_DB",
            Self::RedisTls => "REDIS_TLS",
            Self::RedisTlsCa => "REDIS_TLS_CA",
            Self::RedisSentinels => "REDIS_SENTINELS",
            Self::RedisSentinelMaster => "REDIS_SENTINEL_MASTER",
            Self::RedisCluster => "REDIS_CLUSTER",
            Self::RedisAllowUnsafe => "REDIS_ALLOW_UNSAFE",
            Self::RaftHeartbeatMs => "RAFT_HEARTBEAT_MS",
            Self::RaftElectionMinMs => "RAFT_ELECTION_MIN_MS",
            Self::RaftElectionMaxMs => "RAFT_ELECTION_MAX_MS",
            Self::LockDelayMs => "LOCK_DELAY_MS",
            Self::LockWoundGraceMs => "LOCK_WOUND_GRACE_MS",
            Self::CacheMemoryBytes => "CACHE_MEMORY_BYTES",
            Self::CacheLeaseMs => "CACHE_LEASE_MS",
            Self::CacheEvict => "CACHE_EVICT",
            Self::ClusterSecret => "CLUSTER_SECRET",
            Self::ClusterSecretFile => "CLUSTER_SECRET_FILE",
            Self::ClusterSecretPrevious => "CLUSTER_SECRET_PREVIOUS",
            Self::ClusterSecretPreviousFile => "CLUSTER_SECRET_PREVIOUS_FILE",
            Self::TlsCa => "TLS_CA",
            Self::TlsCert => "TLS_CERT",
            Self::TlsKey => "TLS_KEY",
            Self::TlsNames => "TLS_NAMES",
            Self::TokensFile => "TOKENS_FILE",
            Self::DsyncInsecure => "DSYNC_INSECURE",
            Self::MaxClients => "MAX_CLIENTS",
            Self::MaxNodes => "MAX_NODES",
            Self::MaxUngreeted => "MAX_UNGREETED",
            Self::MaxUngreetedPerAddress => "MAX_UNGREETED_PER_ADDRESS",
            Self::MaxInFlight => "MAX_IN_FLIGHT",
            Self::MaxArrivingBytes => "MAX_ARRIVING_BYTES",
            Self::MaxMemoryBytes => "MAX_MEMORY_BYTES",
            Self::GreetTimeoutMs => "GREET_TIMEOUT_MS",
            Self::IdleTimeoutMs => "IDLE_TIMEOUT_MS",
            Self::WriteStallMs => "WRITE_STALL_MS",
            Self::Http => "HTTP",
            Self::Sqs => "SQS",
            Self::Resp => "RESP",
            Self::RespPublicAddress => "RESP_PUBLIC_ADDRESS",
            Self::LogFormat => "LOG_FORMAT",
            Self::LogLevel => "LOG_LEVEL",
            Self::MetricsAddr => "METRICS_ADDR",
        }
    }

    /// True if the value is a secret.
    pub const fn is_secret(self) -> bool {
        matches!(self, Self::RedisPassword | Self::ClusterSecret | Self::ClusterSecretPrevious)
    }

    /// True if the value is the name of a file with a secret or a private key.
    pub const fn names_secret(self) -> bool {
        matches!(
            self,
            Self::RedisPasswordFile
                | Self::ClusterSecretFile
                | Self::ClusterSecretPreviousFile
                | Self::TlsKey
        )
    }

    /// Finds a key by its name.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }

    /// The most similar key to a misspelled `name`: at most two edits away, ignoring case.
    pub fn nearest(name: &str) -> Option<Self> {
        if name.len() > 64 {
            return None;
        }
        let name = name.to_ascii_uppercase().replace(['-', '.'], "_");
        Self::ALL
            .into_iter()
            .map(|key| (strsim::osa_distance(&name, key.name()), key))
            .filter(|(distance, _)| *distance <= 2)
            .min()
            .map(|(_, key)| key)
    }
}
