//! The command line: global flags and subcommands. The arguments of each subcommand are in its own
//! module.

pub(crate) mod aliases;
pub(crate) mod global;
pub(crate) mod policy;
pub(crate) mod settings_scope;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
mod words;

use clap::{Parser, Subcommand};
use dsync_ops::logs::{Events, Logs};

use crate::about::args::{Completion, Help, Man};
use crate::access::args::{Init, Token};
use crate::backup::{BackupFile, Restore};
use crate::bench::args::Bench;
use crate::context::args::Context;
use crate::doctor::args::{Doctor, DoctorArgs};
use crate::logs::args::DebugVerb;
use crate::output::style::Format;
use crate::top::args::Top;
use crate::{cache, cluster, lock, node, queue, raft};

use self::global::Global;
use self::settings_scope::SettingsScope;

/// Locks, job queues and a coherent cache: the command-line client
#[derive(Debug, Parser)]
#[command(
    name = "dsctl",
    version = crate::version::VERSION,
    max_term_width = 100,
    disable_help_subcommand = true,
    subcommand_required = true,
    arg_required_else_help = true,
    before_help = "Example:\n  dsctl lock acquire deploy/prod --ttl 30s --wait 10s\n  dsctl raft peers -o json"
)]
pub(crate) struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Global flags.
    #[command(flatten)]
    pub(crate) global: Global,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Acquire, renew, release and inspect locks
    #[command(subcommand, before_help = "Example:\n  dsctl lock run deploy/prod -- ./deploy.sh")]
    Lock(lock::Verb),
    /// Push, pop and inspect jobs
    #[command(
        subcommand,
        before_help = "Example:\n  dsctl queue push mails hello\n  dsctl queue work mails -- ./send-mail.sh"
    )]
    Queue(queue::Verb),
    /// Read, change and inspect keys of the coherent cache
    #[command(
        subcommand,
        before_help = "Example:\n  dsctl cache set user/17 ada --ttl 10m\n  dsctl cache get user/17"
    )]
    Cache(cache::Verb),
    /// Inspect and manage the Raft groups
    #[command(subcommand, before_help = "Example:\n  dsctl raft leader -o json")]
    Raft(raft::Verb),
    /// Inspect the cluster as a whole
    #[command(subcommand, before_help = "Example:\n  dsctl cluster status")]
    Cluster(cluster::Verb),
    /// Watch the whole cluster: nodes, locks, queues, cache
    ///
    /// A live view that refreshes itself. 1 to 4 or Tab switch the view, ? shows the other keys, q
    /// quits. --once prints one sample and exits: for scripts, and where there is no terminal.
    #[command(before_help = "Example:\n  dsctl top\n  dsctl top --once --view locks -o json")]
    Top(Top),
    /// Inspect one node
    #[command(subcommand, before_help = "Example:\n  dsctl node info 127.0.0.1:8001")]
    Node(node::Verb),
    /// Find out what is wrong, and how to fix it
    ///
    /// Without a subcommand it checks the cluster, and its containers if it has some on this machine.
    #[command(
        before_help = "Example:\n  dsctl doctor\n  dsctl doctor cluster health\n  dsctl doctor explain DS-NET-002"
    )]
    Doctor(DoctorArgs),
    #[command(
        before_help = "Example:\n  dsctl logs --follow --level warn\n  dsctl logs node-lock-1 --since 10m"
    )]
    Logs(Logs),
    #[command(
        before_help = "Example:\n  dsctl events --since 1h\n  dsctl events --follow -o jsonl"
    )]
    Events(Events),
    /// Save the locks, jobs, cached values and tokens of the cluster to one file
    ///
    /// The cluster keeps serving. An earlier backup of this cluster is replaced when the new one is
    /// complete and verified, and any other file only after a confirmation.
    #[command(before_help = "Example:\n  dsctl backup dsync.backup")]
    Backup(BackupFile),
    /// Restore a backup: it adds the locks and tokens, and replaces the jobs and cached values
    ///
    /// Nothing is changed if the file is damaged, or this cluster cannot take one of its parts.
    #[command(before_help = "Example:\n  dsctl restore dsync.backup --yes")]
    Restore(Restore),
    /// Collect information for troubleshooting
    #[command(subcommand, before_help = "Example:\n  dsctl debug bundle")]
    Debug(DebugVerb),
    /// Measure the cluster; cleans up after itself
    #[command(subcommand, before_help = "Example:\n  dsctl bench lock --clients 64 --duration 10s")]
    Bench(Bench),
    /// Create the secret of a new cluster, and a context for it
    #[command(before_help = "Example:\n  dsctl init --secret /etc/dsync/cluster.secret")]
    Init(Init),
    /// Show, create and revoke the tokens of clients
    #[command(subcommand, before_help = "Example:\n  dsctl token create ci --role writer")]
    Token(Token),
    /// Print the certificates by which HTTP clients verify the nodes
    #[command(before_help = "Example:\n  dsctl ca > dsync.pem")]
    Ca,
    /// Manage contexts: named clusters for --context NAME
    #[command(
        subcommand,
        before_help = "Example:\n  dsctl context add prod --endpoints 10.0.0.1:8001,10.0.0.2:8001"
    )]
    Context(Context),
    /// Print the completion script of a shell
    #[command(before_help = "Example:\n  dsctl completion bash > /etc/bash_completion.d/dsctl")]
    Completion(Completion),
    /// Print a manual page, or write all manual pages to a directory
    #[command(
        before_help = "Example:\n  dsctl man lock acquire | man -l -\n  dsctl man --dir ./man"
    )]
    Man(Man),
    /// Print the version of this program
    #[command(before_help = "Example:\n  dsctl version -o json")]
    Version,
    /// Explain a command, or print the table of exit codes
    #[command(before_help = "Example:\n  dsctl help lock acquire\n  dsctl help exit-codes")]
    Help(Help),
}

impl Command {
    /// Returns whether the command supports an output format. Only `doctor` has the monitoring
    /// formats, and only `lock acquire` and `lock convert` have `-o token`.
    pub(crate) fn supports_format(&self, format: Format) -> bool {
        if format == Format::Token {
            return matches!(self, Self::Lock(lock::Verb::Acquire(_) | lock::Verb::Convert(_)));
        }
        !format.is_for_monitoring()
            || matches!(
                self,
                Self::Doctor(DoctorArgs { verb, .. })
                    if !matches!(verb, Some(Doctor::List(_) | Doctor::Explain(_)))
            )
    }

    /// Returns which connection settings the command needs.
    pub(crate) fn settings_scope(&self) -> SettingsScope {
        match self {
            Self::Restore(args) if args.dry_run => SettingsScope::None,
            Self::Raft(raft::Verb::Snapshot(args)) if args.reads_data_dir() => SettingsScope::None,
            Self::Init(args) if args.change.is_some() => SettingsScope::Perhaps,
            Self::Lock(_)
            | Self::Queue(_)
            | Self::Cache(_)
            | Self::Raft(_)
            | Self::Cluster(_)
            | Self::Top(_)
            | Self::Node(_)
            | Self::Doctor(DoctorArgs { verb: None | Some(Doctor::Cluster(_) | Doctor::Host { .. }), .. })
            | Self::Logs(_)
            | Self::Events(_)
            | Self::Backup(_)
            | Self::Restore(_)
            | Self::Token(Token::Create { file: None, .. } | Token::List { file: None } | Token::Revoke { file: None, .. })
            | Self::Ca
            | Self::Debug(_)
            | Self::Bench(_)
            // Uses the secret of the node on this machine.
            | Self::Context(Context::Export { .. }) => SettingsScope::Cluster,
            Self::Context(Context::Add(_) | Context::Import { .. }) => SettingsScope::Named,
            Self::Token(Token::Revoke { .. } | Token::Create { .. }) => SettingsScope::Perhaps,
            Self::Context(_)
            | Self::Init(_)
            | Self::Token(_)
            | Self::Doctor(_)
            | Self::Completion(_)
            | Self::Man(_)
            | Self::Version
            | Self::Help(_) => SettingsScope::None,
        }
    }
}
