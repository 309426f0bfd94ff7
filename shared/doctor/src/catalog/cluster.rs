//! Checks of a running cluster.

use dsync_core::problem::CheckId;

use super::Category::{Network, Raft, Security};
use super::{Entry, define_check};

pub(super) const CHECKS: &[Entry] = &[
    define_check(
        CheckId::AnyNodeAnswers,
        Network,
        60,
        "at least one node answers",
        "dsctl cannot reach a node at any of its endpoints. Either no node is running, or the \
         endpoints are wrong: without -e, dsctl uses 127.0.0.1 with ports 8001-8003, 9001-9003 \
         and 7001-7003.",
    ),
    define_check(
        CheckId::NodesRun,
        Network,
        30,
        "every expected node is running",
        "Nothing listens at the address of a node: the process has stopped, was never started, or \
         its container is down. The last line of its log says why it stopped. An address in \
         CLUSTER_ADDRESSES where nothing has answered since the other nodes started is only a \
         warning: perhaps there is no such node yet.",
    ),
    define_check(
        CheckId::ListenAddress,
        Network,
        10,
        "nodes listen at the addresses that the others use",
        "A node is running, but not at the address that the other nodes have in PEER_ADDRESSES. \
         Either its NODE_PORT or NODE_HOST is wrong, or their lists are, as after a move.",
    ),
    define_check(
        CheckId::PeerListsAgree,
        Network,
        40,
        "PEER_ADDRESSES agree",
        "A node lists another one that does not list it. In a Raft group every node must know all \
         others: PEER_ADDRESSES of each node must list all other nodes of its type.",
    ),
    define_check(
        CheckId::SelfAsPeer,
        Network,
        11,
        "no node lists itself as a peer",
        "An address in PEER_ADDRESSES leads back to the node itself, under another name of its \
         machine. The node is then counted twice.",
    ),
    define_check(
        CheckId::UniqueNodeId,
        Network,
        12,
        "every node has its own name",
        "Two processes use the same NODE_ID. Give each node its own NODE_ID and DATA_DIR, or use \
         NODE_ID=auto. A node that has run at the same time as a voter with the same name can \
         take over that membership only with `dsctl raft replace`.",
    ),
    define_check(
        CheckId::PeerListedTwice,
        Network,
        41,
        "no node is listed twice",
        "Two addresses in PEER_ADDRESSES lead to the same node, which is then counted twice.",
    ),
    define_check(
        CheckId::PeerRoleAndCluster,
        Network,
        13,
        "peers have the same type and cluster",
        "PEER_ADDRESSES must list the other nodes of the same type and cluster. Nodes of other \
         types belong in CLUSTER_ADDRESSES. Nodes with empty PEER_ADDRESSES each form a cluster \
         of their own, and a node that is started with the DATA_DIR of another cluster belongs to \
         that one. Two clusters of one type grant the same locks. Nodes of other types keep using \
         the cluster that they already serve, until you run `dsctl cluster accept`.",
    ),
    define_check(
        CheckId::NodesReachEachOther,
        Network,
        31,
        "nodes reach each other in both directions",
        "A node cannot reach another one that others can reach. The cause is a firewall rule, a \
         route, or a host name that resolves differently there. If only the large packets of a \
         node are lost, the cause is an MTU that is too large for the path.",
    ),
    define_check(
        CheckId::ContainerAddress,
        Network,
        5,
        "addresses in containers do not point to the container itself",
        "Inside a container, localhost is the container itself. PEER_ADDRESSES and NODE_ADVERTISE \
         must be service names, such as node_lock_2:8002, and NODE_HOST must be 0.0.0.0.",
    ),
    define_check(
        CheckId::OtherProgram,
        Network,
        14,
        "only nodes answer at the addresses of nodes",
        "Something other than a compatible dsd answers: Redis, a web server, a program that \
         closes each connection, or a dsd of another version. The host or the port is wrong.",
    ),
    define_check(
        CheckId::NodesAnswer,
        Network,
        29,
        "running nodes answer",
        "The connection is accepted, but no answer comes, or nothing after the greeting: the \
         process hangs (SIGSTOP, swapping, a blocked disk), or packets are dropped on the way.",
    ),
    define_check(
        CheckId::Dns,
        Network,
        15,
        "host names resolve",
        "A host name in PEER_ADDRESSES does not resolve on the machine of the node, or its look-up \
         takes 300 ms or more. While DNS is slow or down, a node uses the last known addresses: \
         it does not find a peer that moves, and after a restart it finds none. With Compose, \
         use the names of services on the same network; the name of a stopped container does not \
         resolve.",
    ),
    define_check(
        CheckId::NodesServe,
        Network,
        90,
        "nodes that answer also serve requests",
        "A node answers but does not serve requests, for a reason that no other check covers. The \
         evidence shows what the node reports.",
    ),
    define_check(
        CheckId::SameVersion,
        Network,
        90,
        "all nodes run the same version",
        "Nodes run different versions. This is normal only during an upgrade.",
    ),
    define_check(
        CheckId::UpgradeFinished,
        Network,
        91,
        "upgrades are finished",
        "The nodes still write data that the earlier version can read, so that you can go back to \
         it. Until the upgrade is finished, new formats and corrected rules of locks, queues and \
         the cache are not active. It is a failure if a node runs that does not support the active \
         format: it cannot serve.",
    ),
    define_check(
        CheckId::NodeExited,
        Network,
        28,
        "no node has stopped because of an error",
        "A node has stopped or cannot start, and has reported the reason: its configuration is \
         not valid, its port or DATA_DIR is in use, its disk is full, or its data is damaged. Fix \
         that before you start it again. Delete the address of a removed member from \
         CLUSTER_ADDRESSES and from the clients.",
    ),
    define_check(
        CheckId::AdvertisedAddress,
        Network,
        39,
        "nodes advertise the address that the others use",
        "A node advertises an address that the others do not have in PEER_ADDRESSES. The lists of \
         members then differ, and no cluster forms. Without NODE_ADVERTISE, a node takes over the \
         address that the others use, if it can reach itself there.",
    ),
    define_check(
        CheckId::ClientLimit,
        Network,
        48,
        "nodes can accept more clients",
        "A node is close to its limit of client connections, and will then refuse new ones. The \
         limit is MAX_CLIENTS, or less if the process may not open enough files.",
    ),
    define_check(
        CheckId::PacketLoss,
        Network,
        41,
        "no packets are lost between nodes",
        "Several recent messages between two nodes were at least 200 ms late, while their machine \
         retransmitted at least 1 % of its TCP segments. Requests then take long at random. The \
         usual causes are a faulty cable or interface, a saturated link, and a full conntrack table.",
    ),
    define_check(
        CheckId::Leader,
        Raft,
        50,
        "there is a leader",
        "There is no leader, so nothing can be changed. To elect one, a majority of the voters \
         must reach each other.",
    ),
    define_check(
        CheckId::Majority,
        Raft,
        45,
        "a majority of the voters answers",
        "Fewer than a majority of the voters can be reached; a majority is two of three, or three \
         of five. Start the nodes that are down; no data is lost meanwhile.",
    ),
    define_check(
        CheckId::VoterCount,
        Raft,
        70,
        "there are enough voters",
        "With one or two voters, losing any one of them stops the cluster. Three voters can lose \
         one, five can lose two.",
    ),
    define_check(
        CheckId::ClusterFormed,
        Raft,
        44,
        "the cluster has formed",
        "A new cluster forms once all nodes in PEER_ADDRESSES have answered, and all of them \
         list the same nodes. With JOIN, it forms when you run `dsctl cluster init`. Until then \
         there is no leader.",
    ),
    define_check(
        CheckId::Elections,
        Raft,
        47,
        "elections succeed",
        "The term keeps rising although the nodes reach each other, because they do not answer \
         within the election timeout. The usual cause is a slow disk or an overloaded CPU; you \
         can also raise RAFT_ELECTION_MIN_MS and RAFT_ELECTION_MAX_MS, equally on all nodes.",
    ),
    define_check(
        CheckId::Partition,
        Raft,
        32,
        "voters reach each other",
        "dsctl can reach the nodes, but they cannot reach each other.",
    ),
    define_check(
        CheckId::SingleLeader,
        Raft,
        20,
        "there is only one leader",
        "Two nodes claim to be the leader. If their terms differ, the one with the older term has \
         not noticed the new leader yet, and cannot commit anything. If the terms are the same, \
         this is a serious bug: stop one of them and keep its data.",
    ),
    define_check(
        CheckId::DiskSpeed,
        Raft,
        43,
        "disks are fast enough",
        "Flushing the log (fdatasync) takes long, and every write waits for the flushes of a \
         majority. The disk is slow, throttled, or busy with other work. The flushes of the last \
         10 minutes count, but the finding clears after a minute of fast ones.",
    ),
    define_check(
        CheckId::DiskSpace,
        Raft,
        34,
        "nodes have free disk space",
        "A node cannot write its log. Free space on the disk of DATA_DIR.",
    ),
    define_check(
        CheckId::OutdatedMember,
        Raft,
        42,
        "members run on their latest data",
        "A node was replaced, and then started with an older copy of its data. It neither follows \
         nor votes, and counts as missing. `dsctl raft replace` admits it again.",
    ),
    define_check(
        CheckId::DiskHangs,
        Raft,
        28,
        "disks do not hang",
        "A write to the disk of DATA_DIR has not finished for 2 s or more: the disk, its \
         controller or a network file system hangs. The other nodes continue if they are a \
         majority; this node acknowledges nothing.",
    ),
    define_check(
        CheckId::DiskCorruption,
        Raft,
        33,
        "disks return the data that was written",
        "Nodes verify their files regularly, and a checksum did not match. The node repairs what \
         it can from memory and continues, but if it finds damage at a start, it refuses to \
         start. Replace the disk.",
    ),
    define_check(
        CheckId::LostData,
        Raft,
        27,
        "voters have their data",
        "A voter has lost its data: its DATA_DIR is new or was moved away. A leader admits it \
         again automatically. If a majority has lost its data, no leader can be elected: \
         acknowledged writes are on the disks that were moved away, and on the remaining nodes.",
    ),
    define_check(
        CheckId::Membership,
        Raft,
        26,
        "nodes belong to the cluster of their peers",
        "The members of a cluster are the nodes in JOIN or PEER_ADDRESSES when it formed, and \
         those that `dsctl cluster add` has added, identified by NODE_ID. A node whose list was too \
         short forms a cluster without the others, which then wait to be added. A node with a new NODE_ID is not a \
         member of its old cluster; with NODE_ID=auto, this also happens after a change of the \
         host name.",
    ),
    define_check(
        CheckId::ReplicasAgree,
        Raft,
        21,
        "replicas have the same state",
        "Nodes compare hashes of their states after the same log entry, and these differ: \
         clients get different answers when another node leads. The cause is a member that was \
         restored from a disk image, faulty memory, or a bug. Save the data of the node that \
         differs from the majority, and let it copy the state of the others.",
    ),
    define_check(
        CheckId::MembershipChange,
        Raft,
        26,
        "no membership change is in progress",
        "`dsctl cluster add` or `cluster remove` has not finished. This is a warning while the \
         change makes progress, and a failure while it waits for a node that does not answer or \
         receives no entries. Start that node or fix its connection, or cancel the addition of a \
         new node with `dsctl cluster remove`. A change that is half done needs a majority of the \
         old and of the new voters, and cannot be rolled back.",
    ),
    define_check(
        CheckId::PeersConfigured,
        Raft,
        26,
        "every member's configuration lists other nodes",
        "The node was the only one when it was started, and others were added since. If it loses \
         its disk, and no member reaches it in the first second after its start, it founds a \
         second cluster, which grants the same locks. Give it JOIN in place of \
         PEER_ADDRESSES.",
    ),
    define_check(
        CheckId::NodeMemory,
        Raft,
        34,
        "nodes have memory for their data",
        "Every member keeps all locks, jobs or keys in memory. When they reach the \
         MAX_MEMORY_BYTES limit on a majority of the members, new ones are refused; a member with \
         less memory may be killed before that. Start consumers, purge what is not needed, or \
         give the nodes more memory.",
    ),
    define_check(
        CheckId::SameSecret,
        Security,
        3,
        "all nodes have the same secret",
        "Two nodes, or a node and dsctl, have different values of CLUSTER_SECRET, so they reject \
         each other's certificates. Perhaps a node was skipped in a change of the secret, or a \
         context was not exported again.",
    ),
    define_check(
        CheckId::ValidToken,
        Security,
        4,
        "clients have a valid token",
        "The cluster requires a token, and the token of dsctl is missing, unknown or expired. \
         dsctl takes it from its context, DSCTL_TOKEN or CLUSTER_SECRET_FILE.",
    ),
    define_check(
        CheckId::SameTls,
        Security,
        4,
        "all nodes use TLS, or none",
        "One side uses TLS and the other does not: a node was started without CLUSTER_SECRET, or \
         dsctl uses the context of a cluster with TLS for one without (--context - uses no \
         context).",
    ),
    define_check(
        CheckId::CertificateValidity,
        Security,
        2,
        "certificates are valid now",
        "Nodes create their own certificates, which are valid for a week, and renew them \
         automatically. If one is not valid yet or has expired, the clock of a machine is wrong. \
         If you provide the certificates (TLS_CERT), a node warns 14 days before they expire, or \
         in the last quarter of their lifetime if that is shorter.",
    ),
    define_check(
        CheckId::OpenAccess,
        Security,
        70,
        "nodes that others can reach require a secret",
        "With DSYNC_INSECURE, a node without a secret can listen on a public address: anyone who \
         can reach it can take every lock and delete every job.",
    ),
    define_check(
        CheckId::RedisWithoutPassword,
        Security,
        71,
        "Redis requires a password if the nodes require a token",
        "Clients of the nodes need a token, but Redis needs no password: anyone who can reach \
         Redis can read and change jobs.",
    ),
    define_check(
        CheckId::SecretFileMode,
        Security,
        72,
        "only their owner can access the secret and the tokens",
        "Anyone who can read the file with the secret, or write to the list of tokens, gets \
         access to the cluster: on a shared machine, that can be every user.",
    ),
    define_check(
        CheckId::TokensReadable,
        Security,
        73,
        "lists of tokens can be read",
        "The TOKENS_FILE of a node has an invalid line, or the node may not read it. The node \
         keeps using the last list that it could read, so tokens revoked since then are still \
         accepted.",
    ),
    define_check(
        CheckId::SameTokens,
        Security,
        74,
        "all nodes accept the same tokens",
        "A token was created or removed in a TOKENS_FILE that some nodes do not use, or nodes \
         have not reached each other since a change. `dsctl token revoke NAME` revokes the token \
         on all nodes, and a token that is created without `--file` needs no file. If the file is \
         hard-linked or mounted on its own, the node does not notice when it is replaced: mount \
         the folder instead.",
    ),
    define_check(
        CheckId::OldRedisPassword,
        Security,
        75,
        "the password of Redis is derived from the current secret",
        "The secret was changed, but the users of Redis were not: anyone who has the old secret \
         can still read and change jobs. docs/operate/secrets.md has the steps to \
         change both.",
    ),
];
