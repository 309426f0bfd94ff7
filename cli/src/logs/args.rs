//! `dsctl debug …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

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
