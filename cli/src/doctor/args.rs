//! `dsctl doctor …`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use dsync_doctor::parse_check_or_family;
use dsync_ops::parse;

/// `doctor`, with a verb or without.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<Doctor>,
    #[command(flatten)]
    pub(crate) options: DoctorOptions,
}

/// Verbs of `doctor`.
#[derive(Debug, Subcommand)]
pub(crate) enum Doctor {
    /// Find out what is wrong with a cluster, and what to fix first
    #[command(subcommand, before_help = "Example:\n  dsctl doctor cluster health")]
    Cluster(DoctorCluster),
    /// Check node files, one by one and against each other; contacts no node
    #[command(before_help = "Example:\n  dsctl doctor config envs/*.env")]
    Config {
        /// The files of the nodes of one cluster
        #[arg(required = true, value_name = "FILE")]
        files: Vec<String>,
        /// Which results cause an exit code other than 0
        #[arg(long, value_enum, value_name = "STATUS", default_value = "fail")]
        fail_on: FailOn,
    },
    /// Check the compose file, its Dockerfiles, the engine and the containers
    #[command(
        before_help = "Example:\n  dsctl doctor docker\n  dsctl doctor docker --file docker/docker-compose.single.yml"
    )]
    Docker {
        /// The compose file
        #[arg(long, short, value_name = "FILE", default_value = "docker/docker-compose.yml")]
        file: String,
        /// Which results cause an exit code other than 0
        #[arg(long, value_enum, value_name = "STATUS", default_value = "fail")]
        fail_on: FailOn,
    },
    /// Check this machine: ports of node files, open files, disk, memory
    #[command(before_help = "Example:\n  dsctl doctor host --env-file envs/lock_node1.env")]
    Host {
        /// Which results cause an exit code other than 0
        #[arg(long, value_enum, value_name = "STATUS", default_value = "fail")]
        fail_on: FailOn,
    },
    List(dsync_ops::doctor::List),
    Explain(dsync_ops::doctor::Explain),
}

/// Verbs of `doctor cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum DoctorCluster {
    /// Check everything: connections between nodes, leaders, Redis, a write
    ///
    /// Exit code 1 if something does not work. It writes only under the reserved name dsync:doctor,
    /// and a no-op to the log of each leader; --no-write skips that.
    #[command(
        before_help = "Example:\n  dsctl doctor cluster health\n  dsctl doctor cluster health --wait 30s -o json"
    )]
    Health(DoctorOptions),
    /// Find out which nodes cannot reach each other, from here and from each node
    #[command(
        before_help = "Example:\n  dsctl doctor cluster network --env-file envs/lock_node1.env"
    )]
    Network(DoctorOptions),
    /// Find out why there is no leader, or why elections do not end
    #[command(before_help = "Example:\n  dsctl doctor cluster raft --wait 10s")]
    Raft(DoctorOptions),
    /// Find out what is wrong with Redis, as each node sees it
    #[command(before_help = "Example:\n  dsctl doctor cluster redis -o json")]
    Redis(DoctorOptions),
    /// Find out why writes are slow
    #[command(before_help = "Example:\n  dsctl doctor cluster write")]
    Write(DoctorOptions),
}

/// How to look.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct DoctorOptions {
    /// Repeat while there are failures, for at most this long
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,
    /// Skip the checks that write: a lock, a job, a key, a no-op in a log
    #[arg(long)]
    pub(crate) no_write: bool,
    /// Leave out a check, or a family such as DS-WORK (stuck jobs and locks); may be repeated
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = parse_check_or_family)]
    pub(crate) skip: Vec<String>,
    /// Which results cause an exit code other than 0
    #[arg(long, value_enum, value_name = "STATUS", default_value = "fail")]
    pub(crate) fail_on: FailOn,
}

/// Which results cause an exit code other than 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum FailOn {
    /// Failures (exit code 1)
    #[default]
    Fail,
    /// Failures, and warnings (exit code 2)
    Warning,
}
