//! `dsctl logs`, `dsctl events` and `dsctl debug …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use dsync_ops::parse;

/// Arguments of `logs`.
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Which nodes and lines.
    #[command(flatten)]
    pub(crate) tail: Tail,
    /// Minimum level
    #[arg(long, value_enum, value_name = "LEVEL", default_value = "trace")]
    pub(crate) level: Level,
}

/// Selects nodes and lines.
#[derive(Debug, Args)]
pub(crate) struct Tail {
    /// NODE_ID, or HOST:PORT to connect to directly [default: all nodes]
    #[arg(value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// Keep running, and print new lines as they are logged
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only lines that are not older than this
    #[arg(long, value_name = "DURATION", value_parser = parse::positive, allow_hyphen_values = true)]
    pub(crate) since: Option<Duration>,
    /// Maximum number of lines, over all nodes [default: 100; with --since: all]
    #[arg(short = 'n', long, value_name = "LINES", allow_negative_numbers = true)]
    pub(crate) lines: Option<u32>,
}

/// Minimum level of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// Errors
    Error,
    /// Warnings and errors
    Warn,
    /// Information about normal operation, and all above
    Info,
    /// Details for debugging, and all above
    Debug,
    /// Everything
    Trace,
}

/// Verbs of `debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugVerb {
    /// Write the states, settings and logs of all nodes into one file
    #[command(
        before_help = "Example:\n  dsctl debug bundle\n  dsctl debug bundle --file support/dsync.tar.gz",
        after_help = "The file has no payloads of jobs and no cached values. Secrets are masked."
    )]
    Bundle(Bundle),
}

/// Arguments of `debug bundle`.
#[derive(Debug, Args)]
pub(crate) struct Bundle {
    /// File to write; must not exist yet [default: dsync-debug-TIME.tar.gz, time in UTC]
    #[arg(long, value_name = "FILE.tar.gz")]
    pub(crate) file: Option<PathBuf>,
}
