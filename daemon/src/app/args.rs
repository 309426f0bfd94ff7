//! Defines and parses the command line of `dsd`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args as ClapArgs, Parser, Subcommand};
use dsync_core::config::{Flag, Key};

use crate::app::exit;

const EXAMPLES: &str = "\
Examples:
  dsd --node-type all                                    locks, jobs and a cache on this machine
  dsd --env-file envs/lock_node1.env --node-type lock    one node with one role
  dsd dev                                                a whole cluster in one process
  dsd demo                                               a guided tour";

const AFTER: &str = "\
Every key of the .env file can also be set as an environment variable, which overrides the file;
a flag overrides both. Exit codes: 0 stopped, 64 usage, 69 port or data directory in use,
70 internal error or disk failure, 77 removed from its group, 78 configuration, or another node's
data directory, 130 stopped by a second signal.";

/// Locks, job queues and a coherent cache: the daemon.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "dsd",
    version = crate::version::get(),
    before_help = EXAMPLES,
    after_help = AFTER,
    args_conflicts_with_subcommands = true
)]
pub struct Args {
    /// One node: the default.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Other commands.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Flags for running a node.
#[derive(Debug, Clone, Default, ClapArgs)]
pub struct NodeArgs {
    /// File with the node's settings; if given several times, the last one counts
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// What the node does: lock, queue, cache, or all three
    #[arg(long, value_name = "TYPE")]
    pub node_type: Option<String>,
    /// Where the node keeps its files
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// How log lines look: text or json
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Check the configuration and exit: 0 if it is valid, 78 if not
    #[arg(long)]
    pub check_config: bool,
    /// Print each setting and where it comes from, and exit
    #[arg(long)]
    pub print_config: bool,
}

/// Commands besides running a node.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Run a whole cluster in one process, on the local ports
    ///
    /// It logs only warnings and errors, unless the variable `LOG_LEVEL` is set. `dsctl logs` has the rest.
    #[command(before_help = "Example:\n  dsd dev")]
    Dev(DevArgs),
    /// Run a guided tour of locks, job queues and the cache on a temporary cluster
    #[command(before_help = "Example:\n  dsd demo")]
    Demo,
    /// Back up the state from the data directory of a stopped node
    #[command(before_help = "Example:\n  dsd backup --from /var/lib/dsync/node-lock-3 locks.snap")]
    Backup(BackupArgs),
    /// Check whether the node with this configuration is alive, for Docker
    #[command(before_help = "Example:\n  dsd healthcheck --ready")]
    Healthcheck(HealthcheckArgs),
}

/// Flags of `dsd dev`.
#[derive(Debug, Clone, Default, ClapArgs)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct DevArgs {
    /// Keep the state in this directory [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Ports of the lock nodes
    #[arg(
        long,
        value_name = "PORT,…",
        value_delimiter = ',',
        default_values_t = [8001, 8002, 8003],
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub ports: Vec<u16>,
    /// Ports of the queue nodes
    #[arg(
        long,
        value_name = "PORT,…",
        value_delimiter = ',',
        default_values_t = [9001, 9002, 9003],
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub queue_ports: Vec<u16>,
    /// Ports of the cache nodes
    #[arg(
        long,
        value_name = "PORT,…",
        value_delimiter = ',',
        default_values_t = [7001, 7002, 7003],
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub cache_ports: Vec<u16>,
    /// Choose free ports, so that several clusters can run side by side
    #[arg(long, conflicts_with_all = ["data_dir", "ports", "queue_ports", "cache_ports"])]
    pub free_ports: bool,
    /// Keep the cluster busy with sample locks, jobs and keys, to have something to look at
    #[arg(long, conflicts_with = "data_dir")]
    pub sample: bool,
    /// Print the addresses as one line of JSON, when all nodes serve
    #[arg(long)]
    pub json: bool,
    /// Stop when stdin ends, so that the cluster does not outlive the tests that started it
    #[arg(long)]
    pub until_eof: bool,
}

/// Arguments of `dsd backup`.
#[derive(Debug, Clone, ClapArgs)]
pub struct BackupArgs {
    /// The node's DATA_DIR; it is not changed
    #[arg(long, value_name = "DIR")]
    pub from: PathBuf,
    /// File to write, for `dsctl raft snapshot restore`; must not exist yet
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Flags of `dsd healthcheck`; it also accepts those of the node.
#[derive(Debug, Clone, Default, ClapArgs)]
pub struct HealthcheckArgs {
    /// File with the node's settings, unless they are in the environment
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// What the node does; not needed
    #[arg(long, value_name = "TYPE")]
    pub node_type: Option<String>,
    /// Where the node keeps its files; only needed with `NODE_ID=auto`
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Check whether it serves requests, not only whether it is alive
    #[arg(long)]
    pub ready: bool,
}

impl Args {
    /// Parses the command line. Prints help and version.
    ///
    /// # Errors
    /// The exit code: 0 after help or version, 64 after a usage error.
    pub fn read() -> Result<Self, ExitCode> {
        Self::try_parse().map_err(|error| {
            // A closed pipe is not an error.
            drop(error.print());
            if error.use_stderr() { exit::USAGE.into() } else { ExitCode::SUCCESS }
        })
    }
}

impl NodeArgs {
    /// Returns the flags that set configuration keys.
    pub fn flags(&self) -> Vec<Flag> {
        collect_given_flags([
            ("--node-type", Key::NodeType, &self.node_type),
            ("--data-dir", Key::DataDir, &self.data_dir),
            ("--log-format", Key::LogFormat, &self.log_format),
        ])
    }
}

impl HealthcheckArgs {
    /// Returns the flags that set configuration keys.
    pub fn flags(&self) -> Vec<Flag> {
        collect_given_flags([
            ("--node-type", Key::NodeType, &self.node_type),
            ("--data-dir", Key::DataDir, &self.data_dir),
        ])
    }
}

fn collect_given_flags<const N: usize>(
    given: [(&'static str, Key, &Option<String>); N],
) -> Vec<Flag> {
    given
        .into_iter()
        .filter_map(|(name, key, value)| Some(Flag { name, key, value: value.clone()? }))
        .collect()
}
