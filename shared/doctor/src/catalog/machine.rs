//! Checks of files and machines.

use dsync_core::problem::CheckId;

use super::Category::{Config, Docker, Host};
use super::{Entry, define_check};

pub(super) const CHECKS: &[Entry] = &[
    define_check(
        CheckId::FilesValid,
        Config,
        10,
        "node files are valid",
        "A node would not start with this file. Each line of the evidence shows the line, the \
         value, and what is wrong with it.",
    ),
    define_check(
        CheckId::SuspiciousSettings,
        Config,
        15,
        "node files have no suspicious settings",
        "The file has an unknown key, probably a misspelled one, or a value that works but is \
         probably a mistake.",
    ),
    define_check(
        CheckId::FileNodeIds,
        Config,
        11,
        "every NODE_ID is unique",
        "Two files have the same NODE_ID. DS-NET-006 describes the consequences.",
    ),
    define_check(
        CheckId::FileAddresses,
        Config,
        12,
        "every address is unique",
        "Two nodes would listen at the same address, so the second one could not start.",
    ),
    define_check(
        CheckId::FilePeerLists,
        Config,
        20,
        "PEER_ADDRESSES agree",
        "PEER_ADDRESSES of each node must list all other nodes of its type, and no others.",
    ),
    define_check(
        CheckId::FileEncoding,
        Config,
        70,
        "node files are plain text",
        "The file has a byte order mark or Windows line endings (CR LF). dsd can read it, but \
         Compose (env_file) and shells treat these characters as parts of keys and values.",
    ),
    define_check(
        CheckId::SpacesInLists,
        Config,
        71,
        "lists have no spaces",
        "dsd accepts spaces in lists, but other programs that read the file stop at the first one.",
    ),
    define_check(
        CheckId::SameSettings,
        Config,
        46,
        "nodes of one type have the same settings",
        "A node has another timer, limit or policy than the other nodes of its type, so the \
         cluster behaves differently depending on which node leads or is asked. This is normal \
         only while you change a setting node by node.",
    ),
    define_check(
        CheckId::DockerInstalled,
        Docker,
        80,
        "docker is installed",
        "docker is the command that talks to the engine. Without it, only the files are checked.",
    ),
    define_check(
        CheckId::DockerEngine,
        Docker,
        5,
        "the engine answers",
        "The Docker engine is not running, or docker connects to another address (DOCKER_HOST).",
    ),
    define_check(
        CheckId::DockerPermission,
        Docker,
        6,
        "this user can use the engine",
        "Only root and the group docker can use the socket of the engine.",
    ),
    define_check(
        CheckId::ComposeInstalled,
        Docker,
        81,
        "Compose is installed",
        "Version 1 is the program docker-compose, version 2 is a plugin of docker. Engines from \
         version 25 on need version 2.",
    ),
    define_check(
        CheckId::DockerBuilder,
        Docker,
        16,
        "the builder supports the Dockerfiles",
        "RUN --mount, COPY --link and similar instructions need BuildKit, which docker uses \
         through the plugin buildx. The Dockerfile of dsync does not need it.",
    ),
    define_check(
        CheckId::ComposeFile,
        Docker,
        10,
        "the compose file can be read",
        "It is not valid YAML, or has a key that Compose does not know.",
    ),
    define_check(
        CheckId::ComposeDefinitions,
        Docker,
        11,
        "networks, volumes and services are defined",
        "A service refers to a network, a volume or a service that the file does not define.",
    ),
    define_check(
        CheckId::ComposeNetwork,
        Docker,
        20,
        "nodes are on one network",
        "Containers can reach each other by name only on a common network: dist_sys_net in the \
         included file, or the default network of Compose.",
    ),
    define_check(
        CheckId::BuildContexts,
        Docker,
        12,
        "Dockerfiles and build contexts exist",
        "A path in `build:` does not exist. context is relative to the compose file, dockerfile \
         is relative to the context.",
    ),
    define_check(
        CheckId::PublishedPorts,
        Docker,
        21,
        "published ports are unique",
        "Two services publish the same port of the host, so the second one cannot start.",
    ),
    define_check(
        CheckId::ContainerNames,
        Docker,
        22,
        "scaled services have no container_name",
        "Only one container can have a given container_name, so --scale fails.",
    ),
    define_check(
        CheckId::ComposeNodeIds,
        Docker,
        23,
        "every node has its own NODE_ID",
        "Two services have the same NODE_ID: see DS-NET-006. Replicas need NODE_ID=auto.",
    ),
    define_check(
        CheckId::ComposeListenPorts,
        Docker,
        24,
        "nodes listen at their published ports",
        "The container port in `ports:` is not NODE_PORT, so connections do not reach the node.",
    ),
    define_check(
        CheckId::ComposePeerNames,
        Docker,
        25,
        "PEER_ADDRESSES contain service names",
        "An address has the name of a service that does not exist, or a port where that service \
         does not listen.",
    ),
    define_check(
        CheckId::ComposeRedisHost,
        Docker,
        26,
        "REDIS_HOST is the service redis",
        "With Compose, nodes must use the service name of Redis.",
    ),
    define_check(
        CheckId::HealthChecks,
        Docker,
        27,
        "health checks work",
        "A service depends on the health of another one that has no health check, or a check \
         needs curl or wget, which the image does not have.",
    ),
    define_check(
        CheckId::ComposeSettings,
        Docker,
        17,
        "nodes accept their settings",
        "The variables of each node are checked as dsd reads them: with an invalid value the node \
         does not start, and a misspelled key has no effect.",
    ),
    define_check(
        CheckId::ComposePeerLists,
        Docker,
        29,
        "PEER_ADDRESSES agree",
        "PEER_ADDRESSES of each node with a Raft group must list all other nodes of its type: no \
         cluster forms until all lists agree.",
    ),
    define_check(
        CheckId::Dockerfiles,
        Docker,
        13,
        "Dockerfiles are valid",
        "A Dockerfile has an unknown instruction, one before FROM, an unknown stage, or a line \
         that ends with \\ and has no continuation.",
    ),
    define_check(
        CheckId::CopiedFiles,
        Docker,
        14,
        "files that Dockerfiles copy exist",
        "A source of COPY is missing in the build context, or .dockerignore excludes it.",
    ),
    define_check(
        CheckId::BuildDependencies,
        Docker,
        15,
        "build dependencies are available",
        "--locked needs a Cargo.lock, and crates that link system libraries need their packages.",
    ),
    define_check(
        CheckId::BuildMemory,
        Docker,
        60,
        "the engine has enough memory to build",
        "A release build needs up to 2 GiB per job. If memory runs out, the kernel kills the \
         build (exit code 137).",
    ),
    define_check(
        CheckId::ImageSpace,
        Docker,
        61,
        "the engine has space for images",
        "A clean build needs several GiB and many files (df -i). `docker builder prune` removes \
         old build data; `docker system prune -a --volumes` would destroy the data of your \
         volumes.",
    ),
    define_check(
        CheckId::ContainersRun,
        Docker,
        28,
        "containers are running",
        "A container has stopped, or is restarted again and again. Its log says why; exit code \
         137 usually means that it ran out of memory.",
    ),
    define_check(
        CheckId::ContainersAgree,
        Docker,
        49,
        "node containers are configured consistently",
        "The container of a node differs from the others: it has a different volume for the \
         secret, a missing or shared data volume, a different user, very little memory, or a \
         NODE_PORT that is not the advertised one.",
    ),
    define_check(
        CheckId::HostPorts,
        Host,
        20,
        "ports of nodes are not used by other programs",
        "Another program uses the port of a node file, so the node cannot start.",
    ),
    define_check(
        CheckId::OpenFiles,
        Host,
        30,
        "the limit of open files is high enough",
        "Each connection is an open file. dsd raises its soft limit to the hard limit \
         automatically.",
    ),
    define_check(
        CheckId::HostDiskSpace,
        Host,
        10,
        "there is free disk space",
        "A node cannot write its log, and stops serving, if the disk is full or has no free \
         inodes.",
    ),
    define_check(
        CheckId::HostMemory,
        Host,
        40,
        "there is free memory",
        "The kernel kills processes when memory runs out.",
    ),
    define_check(
        CheckId::Clocks,
        Host,
        82,
        "the clocks of the nodes agree with this machine",
        "The nodes' clocks drive schedules, and measure outages for times to live and delays. \
         The safety of locks and leases does not depend on them.",
    ),
    define_check(
        CheckId::RepeatedWarning,
        Host,
        95,
        "no warning is logged repeatedly",
        "A node has logged the same warning at least five times over 15 s or more, and still does. \
         The finding has its text; `dsctl logs --level warn` has all of them.",
    ),
    define_check(
        CheckId::CrashLoop,
        Host,
        45,
        "no node keeps crashing",
        "A node has restarted three times in a row without a clean shutdown, less than an hour \
         apart. The finding clears once the node has stayed up for twice the interval between \
         those restarts, and for at least a minute. Reboots of its machine count in the same way.",
    ),
    define_check(
        CheckId::Stalls,
        Host,
        41,
        "nodes run without pauses",
        "A node has stood still for 300 ms or more at least three times in the last minute, and \
         its requests waited meanwhile. Either its process was paused, by swapping, a hypervisor or \
         a signal, or single requests kept it busy.",
    ),
    define_check(
        CheckId::Cpu,
        Host,
        40,
        "nodes get CPU time",
        "A node was ready to run, but had to wait for a CPU: other programs overload its machine, \
         or its container has reached its CPU limit. Everything is slow then, so the other warnings \
         about speed become evidence of this one.",
    ),
];
