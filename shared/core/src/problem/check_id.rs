//! The ids of the doctor's checks. They are defined here because nodes report problems under them;
//! the catalog of `dsync-doctor` describes each.

use std::fmt;

macro_rules! check_ids {
    ($($name:ident = $id:literal,)*) => {
        /// Identifies a check. Users see and script against the id, so it never changes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
        pub enum CheckId {
            $(#[doc = $id] #[serde(rename = $id)] $name,)*
        }

        impl CheckId {
            /// All checks, in the order of display.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the id that users see, such as `DS-NET-002`.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $id,)*
                }
            }
        }
    };
}

check_ids! {
    AnyNodeAnswers = "DS-NET-001",
    NodesRun = "DS-NET-002",
    ListenAddress = "DS-NET-003",
    PeerListsAgree = "DS-NET-004",
    SelfAsPeer = "DS-NET-005",
    UniqueNodeId = "DS-NET-006",
    PeerListedTwice = "DS-NET-007",
    PeerRoleAndCluster = "DS-NET-008",
    NodesReachEachOther = "DS-NET-009",
    ContainerAddress = "DS-NET-010",
    OtherProgram = "DS-NET-011",
    NodesAnswer = "DS-NET-012",
    Dns = "DS-NET-013",
    NodesServe = "DS-NET-014",
    SameVersion = "DS-NET-015",
    UpgradeFinished = "DS-NET-016",
    NodeExited = "DS-NET-017",
    AdvertisedAddress = "DS-NET-018",
    ClientLimit = "DS-NET-019",
    PacketLoss = "DS-NET-020",
    Leader = "DS-RAFT-001",
    Majority = "DS-RAFT-002",
    VoterCount = "DS-RAFT-003",
    ClusterFormed = "DS-RAFT-004",
    Elections = "DS-RAFT-005",
    Partition = "DS-RAFT-006",
    SingleLeader = "DS-RAFT-007",
    DiskSpeed = "DS-RAFT-008",
    DiskSpace = "DS-RAFT-009",
    OutdatedMember = "DS-RAFT-010",
    DiskHangs = "DS-RAFT-011",
    DiskCorruption = "DS-RAFT-012",
    LostData = "DS-RAFT-013",
    Membership = "DS-RAFT-014",
    ReplicasAgree = "DS-RAFT-015",
    MembershipChange = "DS-RAFT-016",
    PeersConfigured = "DS-RAFT-017",
    NodeMemory = "DS-RAFT-018",
    SameSecret = "DS-SEC-001",
    ValidToken = "DS-SEC-002",
    SameTls = "DS-SEC-003",
    CertificateValidity = "DS-SEC-004",
    OpenAccess = "DS-SEC-005",
    RedisWithoutPassword = "DS-SEC-006",
    SecretFileMode = "DS-SEC-007",
    TokensReadable = "DS-SEC-008",
    SameTokens = "DS-SEC-009",
    OldRedisPassword = "DS-SEC-010",
    RedisAnswers = "DS-REDIS-001",
    RedisHostInContainer = "DS-REDIS-002",
    RedisPassword = "DS-REDIS-003",
    ServerIsRedis = "DS-REDIS-004",
    RedisAcceptsWrites = "DS-REDIS-005",
    RedisAccess = "DS-REDIS-006",
    RedisLoaded = "DS-REDIS-007",
    RedisMemory = "DS-REDIS-008",
    RedisDisk = "DS-REDIS-009",
    RedisPersistence = "DS-REDIS-010",
    RedisEviction = "DS-REDIS-011",
    RedisVersion = "DS-REDIS-012",
    SameRedis = "DS-REDIS-013",
    RedisClock = "DS-REDIS-014",
    SharedRedisDatabase = "DS-REDIS-015",
    RedisData = "DS-REDIS-016",
    Sentinels = "DS-REDIS-017",
    RedisSpeed = "DS-REDIS-018",
    WriteCommits = "DS-WRITE-001",
    LeaderDisk = "DS-WRITE-002",
    FollowerAcks = "DS-WRITE-003",
    EntriesApplied = "DS-WRITE-004",
    ClientTimeout = "DS-WRITE-005",
    Forwarding = "DS-WRITE-006",
    ClientRequests = "DS-WRITE-007",
    CacheSpace = "DS-WRITE-008",
    CachePolicy = "DS-WRITE-009",
    QueueCounts = "DS-QUEUE-001",
    JobsDelivered = "DS-WORK-001",
    QueueFull = "DS-WORK-002",
    JobLeases = "DS-WORK-003",
    JobsSucceed = "DS-WORK-004",
    Schedules = "DS-WORK-005",
    LocksReleased = "DS-WORK-006",
    ClientsRefused = "DS-WORK-007",
    EarlyEviction = "DS-WORK-008",
    FilesValid = "DS-CONF-001",
    SuspiciousSettings = "DS-CONF-002",
    FileNodeIds = "DS-CONF-003",
    FileAddresses = "DS-CONF-004",
    FilePeerLists = "DS-CONF-005",
    FileEncoding = "DS-CONF-006",
    SpacesInLists = "DS-CONF-007",
    SameSettings = "DS-CONF-008",
    DockerInstalled = "DS-DOCK-001",
    DockerEngine = "DS-DOCK-002",
    DockerPermission = "DS-DOCK-003",
    ComposeInstalled = "DS-DOCK-004",
    DockerBuilder = "DS-DOCK-005",
    ComposeFile = "DS-DOCK-010",
    ComposeDefinitions = "DS-DOCK-011",
    ComposeNetwork = "DS-DOCK-012",
    BuildContexts = "DS-DOCK-013",
    PublishedPorts = "DS-DOCK-014",
    ContainerNames = "DS-DOCK-015",
    ComposeNodeIds = "DS-DOCK-016",
    ComposeListenPorts = "DS-DOCK-017",
    ComposePeerNames = "DS-DOCK-018",
    ComposeRedisHost = "DS-DOCK-019",
    HealthChecks = "DS-DOCK-020",
    ComposeSettings = "DS-DOCK-021",
    ComposePeerLists = "DS-DOCK-022",
    Dockerfiles = "DS-DOCK-030",
    CopiedFiles = "DS-DOCK-031",
    BuildDependencies = "DS-DOCK-032",
    BuildMemory = "DS-DOCK-040",
    ImageSpace = "DS-DOCK-041",
    ContainersRun = "DS-DOCK-050",
    ContainersAgree = "DS-DOCK-051",
    HostPorts = "DS-HOST-001",
    OpenFiles = "DS-HOST-002",
    HostDiskSpace = "DS-HOST-003",
    HostMemory = "DS-HOST-004",
    Clocks = "DS-HOST-005",
    RepeatedWarning = "DS-HOST-006",
    CrashLoop = "DS-HOST-007",
    Stalls = "DS-HOST-008",
    Cpu = "DS-HOST-009",
}

impl CheckId {
    /// Finds a check by its id, ignoring case.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|id| id.as_str().eq_ignore_ascii_case(text))
    }
}

impl fmt::Display for CheckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
