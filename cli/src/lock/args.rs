//! Arguments of the commands that acquire locks.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use dsync_core::protocol::name::Name;
use dsync_ops::lock::{self, GrantArgs, ModeArgs, PolicyArg};
use dsync_ops::parse;

/// Arguments of all commands that acquire locks.
#[derive(Debug, Clone, Args)]
pub(crate) struct Common {
    /// Exit with this code, and without a message, if others hold the lock
    #[arg(long, short = 'E', value_name = "CODE")]
    pub(crate) skip_exit_code: Option<u8>,
    /// Id of an owner that spans several commands: they can acquire again what one of them holds,
    /// and count as one when deadlocks are detected. It counts only under one owner label, and
    /// without --owner only in this machine or container
    #[arg(long, value_name = "ID", value_parser = parse::name)]
    pub(crate) id: Option<Name>,
}

/// The value of the `--owner` flag that the shared verb defines. The verb's request does not
/// distinguish an explicit owner from the default.
#[derive(Debug)]
pub(crate) struct OwnerFlag(pub(crate) Option<Name>);

impl FromArgMatches for OwnerFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.get_one("owner").cloned()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for OwnerFlag {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Acquire a lock and exit; the lock is held until its lease ends
///
/// To protect a command or script, use `lock run`, which renews the lease for as long as needed.
///
/// Does not wait unless --wait is given. The lease ends after --ttl; `lock renew` extends it,
/// and --keepalive stays in the foreground and renews it until interrupted. Every grant has a
/// larger fencing token: pass it to the resource, and let the resource reject smaller ones.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl lock acquire deploy/prod --ttl 30s --wait 10s")]
#[group(skip)]
pub(crate) struct Acquire {
    // Declared before `verb`, which removes the flag from the matches.
    #[command(flatten)]
    pub(crate) owner_flag: OwnerFlag,
    #[command(flatten)]
    pub(crate) verb: lock::Acquire,
    /// Do not wait (the default)
    #[arg(long, short = 'n', conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) common: Common,
    /// Stay in the foreground and renew the lease until interrupted, then release the lock
    #[arg(long)]
    pub(crate) keepalive: bool,
}

/// Hold locks while a command runs
///
/// Waits until all locks are free (--wait and --no-wait limit that), renews them while the
/// command runs, and releases them when it and its background processes have exited. If the
/// command fails, its background processes are stopped. A daemon that has called setsid keeps
/// running without the locks. The command runs without a shell in its own
/// process group, and gets the signals that dsctl gets, and can use the terminal.
/// If the lease cannot be renewed, the command gets TERM, and all that it has started is killed before
/// anyone else can get the locks; also if a signal ends it, or if dsctl is killed or suspended.
/// The command's environment has DSYNC_LOCK_NAME, _TOKEN,
/// _MODE, _SESSION, _OWNER and _TTL_MS; with several locks, NAME, TOKEN and MODE have one line
/// per lock. DSYNC_LOCK_IDS makes the `dsctl` commands that it starts a part of the same owner:
/// they can enter its locks, and parallel ones take turns.
/// DSYNC_DSCTL_PID is the process id of dsctl.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl lock run deploy/prod --wait 1m -- ./deploy.sh --fast")]
#[group(skip)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub(crate) struct Run {
    /// Names of the locks, at most 64; all are acquired or none
    #[arg(required = true, value_name = "NAME", value_parser = parse::name)]
    pub(crate) names: Vec<Name>,
    #[command(flatten)]
    pub(crate) share: ModeArgs,
    /// Lease: if the cluster stops answering, the command is killed before this time is over
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse::ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for the locks [default: 24h]
    #[arg(long, short = 'w', value_name = "DURATION", value_parser = parse::wait, conflicts_with = "no_wait", allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,
    /// Do not wait for the locks
    #[arg(long, short = 'n')]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) common: Common,
    /// Hold the locks for at least this time: if the command ends earlier, dsctl ends with it, and
    /// the cluster holds the locks for the rest
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl, allow_hyphen_values = true)]
    pub(crate) hold_at_least: Option<Duration>,
    /// After a loss of the locks, wait for them again and run the command again. When the command
    /// exits, its background processes are stopped, so that a standby can take over
    #[arg(long, conflicts_with_all = ["no_wait", "hold_at_least", "skip_exit_code"])]
    pub(crate) again: bool,
    /// Time between TERM and KILL; shorter if the lock is being lost, or --max-hold is
    /// reached [default: a third of the lease, at most 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) grace: Option<Duration>,
    /// Keep the command in the process group of dsctl; then only the command itself is awaited,
    /// signalled and killed, not the processes it starts
    #[arg(long)]
    pub(crate) foreground: bool,
    /// When the command exits, stop its background processes and daemons instead of waiting
    #[arg(long, conflicts_with = "foreground")]
    pub(crate) stop_leftovers: bool,
    /// Owner: a label for the holder
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Owner: a label for the holder. With this flag, but not with DSCTL_OWNER, --id also \
                counts on other machines and containers [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
    /// What to do if the lock is held
    #[arg(long, value_enum, default_value_t, value_name = "POLICY")]
    pub(crate) policy: PolicyArg,
    #[command(flatten)]
    pub(crate) grant: GrantArgs,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}
