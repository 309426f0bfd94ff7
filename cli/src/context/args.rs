//! `dsctl context …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use dsync_ops::parse;

/// Verbs of `context`.
#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// List the contexts; the one in use has a star
    #[command(before_help = "Example:\n  dsctl context list")]
    List,
    /// Make a context the default
    #[command(before_help = "Example:\n  dsctl context use prod")]
    Use {
        /// Name of the context; `-` for none
        name: String,
    },
    /// Add or replace a context
    #[command(
        before_help = "Example:\n  dsctl context add prod --endpoints 10.0.0.1:8001,10.0.0.2:8001"
    )]
    Add(ContextAdd),
    /// Remove a context
    #[command(before_help = "Example:\n  dsctl context remove prod")]
    Remove {
        /// Name of the context
        name: String,
    },
    /// Print a context with its access token: keep the output secret
    #[command(before_help = "Example:\n  dsctl context export | ssh host dsctl context import -")]
    Export {
        /// Name of the context [default: the one in use; on a node, one made from its secret]
        name: Option<String>,
    },
    /// Add a context that `export` printed, and make it the default
    ///
    /// The endpoints are those of --endpoints, else those in the context.
    #[command(
        before_help = "Example:\n  dsctl context import context.json --endpoints 10.0.0.1:8001,10.0.0.2:8001"
    )]
    Import {
        /// A file, or - for stdin
        from: Option<String>,
        /// Store it under another name
        #[arg(long)]
        name: Option<String>,
    },
    /// Show a context
    #[command(before_help = "Example:\n  dsctl context show prod")]
    Show {
        /// Name of the context [default: the one in use]
        name: Option<String>,
    },
}

/// Arguments of `add`; the endpoints are those of --endpoints.
#[derive(Debug, Args)]
pub(crate) struct ContextAdd {
    /// Name of the context
    pub(crate) name: String,
    /// Node files of the cluster
    #[arg(long, value_name = "FILE")]
    pub(crate) node_file: Vec<PathBuf>,
    /// Default of --timeout
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    pub(crate) default_timeout: Option<Duration>,
    /// Make it the default
    #[arg(long = "use")]
    pub(crate) use_it: bool,
}
