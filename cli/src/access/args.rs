//! `dsctl init` and `dsctl token …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use dsync_core::access::Right;

use dsync_ops::parse;

/// Arguments of `init`.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// File with the secret; an existing file is kept
    #[arg(long, value_name = "FILE", default_value = "cluster.secret")]
    pub(crate) secret: PathBuf,
    /// Write an `aclfile` with users for a Redis that only this cluster uses, and the password next
    /// to the secret
    #[arg(long, value_name = "FILE")]
    pub(crate) redis_acl: Option<PathBuf>,
    /// Write a read-only token, for Prometheus
    #[arg(long, value_name = "FILE")]
    pub(crate) reader_token: Option<PathBuf>,
    /// File with a second valid secret, the nodes' CLUSTER_SECRET_PREVIOUS_FILE; empty if there is
    /// only one
    #[arg(long, value_name = "FILE")]
    pub(crate) previous: Option<PathBuf>,
    /// Do one step of a change of the secret; docs/operate/secrets.md lists the steps
    #[arg(long, value_enum, value_name = "STEP", requires = "previous")]
    pub(crate) change: Option<Change>,
    /// Certificates of your own CA, the nodes' TLS_CA, by which dsctl verifies the nodes
    #[arg(long, value_name = "FILE", requires = "cluster")]
    pub(crate) authority: Option<PathBuf>,
    /// Name of the cluster in the nodes' certificates: dsync://CLUSTER/ROLE/NODE_ID
    #[arg(long, value_name = "CLUSTER", requires = "authority")]
    pub(crate) cluster: Option<String>,
    /// Name of the context to create for the cluster
    #[arg(long, value_name = "NAME", default_value = "local")]
    pub(crate) name: String,
    /// Do not create a context
    #[arg(long)]
    pub(crate) no_context: bool,
}

/// Steps of a change of the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Change {
    /// Create the next secret in the file of --previous
    Next,
    /// Switch to the next secret, and move the old one to the file of --previous
    Swap,
    /// Remove the old secret
    Forget,
}

/// Verbs of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Print the token of a role; needs the cluster's secret
    #[command(before_help = "Example:\n  dsctl token show --role reader")]
    Show {
        /// Role of the token
        #[arg(long, value_enum)]
        role: RightArg,
    },
    /// Create a token that can be revoked, and print it once
    #[command(before_help = "Example:\n  dsctl token create ci --role writer --expires 90d")]
    Create {
        /// Name of the token
        name: String,
        /// Role of the token
        #[arg(long, value_enum)]
        role: RightArg,
        /// Time until it expires [default: never]
        #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration)]
        expires: Option<Duration>,
        /// Only for names that begin with this text, and only over HTTP, SQS and the Redis protocol; may be repeated
        #[arg(long = "prefix", value_name = "TEXT", value_parser = prefix)]
        prefixes: Vec<String>,
        /// Write the token to this TOKENS_FILE instead of storing it in the cluster
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// List the tokens that the nodes accept
    #[command(before_help = "Example:\n  dsctl token list")]
    List {
        /// List the tokens in this TOKENS_FILE instead
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Revoke a token permanently on all nodes; its connections are closed within seconds
    #[command(before_help = "Example:\n  dsctl token revoke ci")]
    Revoke {
        /// Name of the token
        name: String,
        /// Also remove the token from this TOKENS_FILE
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// What the holder of a token may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RightArg {
    /// Read metrics and the status of nodes, but no data
    Monitor,
    /// Read
    Reader,
    /// Read, take locks, push and pop jobs, change cached keys
    Writer,
    /// Everything
    Admin,
}

impl From<RightArg> for Right {
    fn from(arg: RightArg) -> Self {
        match arg {
            RightArg::Monitor => Self::Monitor,
            RightArg::Reader => Self::Reader,
            RightArg::Writer => Self::Writer,
            RightArg::Admin => Self::Admin,
        }
    }
}

/// Parses a `--prefix` value. Rejects commas, whitespace and control characters, because a
/// `TOKENS_FILE` cannot store them.
fn prefix(text: &str) -> Result<String, String> {
    let splits = |c: char| c == ',' || c.is_whitespace() || c.is_control();
    if text.is_empty() || text.contains(splits) {
        return Err(format!(
            "the prefix {text:?} is empty, or contains a comma or whitespace; use a prefix such \
             as deploy/"
        ));
    }
    Ok(text.to_owned())
}
