//! `dsctl lock …`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use dsync_core::lock::{Mode, Policy, SessionId, Token};
use dsync_core::name::Name;

use crate::parse;

/// Verbs of `lock`.
#[derive(Debug, Subcommand)]
pub(crate) enum Lock {
    /// Acquire a lock and exit; the lock is held until its lease ends
    ///
    /// Does not wait unless --wait is given. The lease ends after --ttl; `lock renew` extends it,
    /// and --keepalive stays in the foreground and renews it until interrupted. Every grant has a
    /// larger fencing token: pass it to the resource, and let the resource reject smaller ones.
    #[command(before_help = "Example:\n  dsctl lock acquire deploy/prod --ttl 30s --wait 10s")]
    Acquire(Acquire),
    /// Release a lock
    ///
    /// Without --token, releases what this owner holds; if that is more than one grant, lists their
    /// tokens. What a `dsctl` process holds, such as `lock run`, needs --token.
    ///
    /// Commands with one --id, or inside `lock run`, share a token, and each has a level of the lock.
    /// --session names one; otherwise the level that ends first is released. If its lease has ended,
    /// the exit code is 73, and the other levels keep the lock.
    #[command(before_help = "Example:\n  dsctl lock release deploy/prod --token 4711")]
    Release(Release),
    /// Extend the lease of a lock
    #[command(before_help = "Example:\n  dsctl lock renew deploy/prod --token 4711")]
    Renew(Renew),
    /// Hold locks while a command runs
    ///
    /// Waits until all locks are free (--wait and --no-wait limit that), renews them while the
    /// command runs, and releases them when it ends. The command runs without a shell in its own
    /// process group, and gets the signals that dsctl gets, and the terminal when it reads from it.
    /// If the lease cannot be renewed, the command gets TERM, and its process group is killed before
    /// anyone else can get the locks. If dsctl itself is killed, the command is killed too, but not
    /// the processes that it has started. The command's environment has DSYNC_LOCK_NAME, _TOKEN,
    /// _MODE, _SESSION, _OWNER and _TTL_MS; with several locks, NAME, TOKEN and MODE have one line
    /// per lock. DSYNC_LOCK_IDS makes the `dsctl` commands that it starts a part of the same owner.
    #[command(
        before_help = "Example:\n  dsctl lock run deploy/prod --wait 1m -- ./deploy.sh --fast"
    )]
    Run(Run),
    /// Convert a lock between shared and exclusive
    ///
    /// Converting to shared is immediate; converting to exclusive may have to wait for other shared
    /// holders.
    #[command(
        before_help = "Example:\n  dsctl lock convert report --token 4711 --to exclusive --wait 5s"
    )]
    Convert(Convert),
    /// List the locks that are held or waited for
    #[command(before_help = "Example:\n  dsctl lock list --prefix deploy/ --waiting")]
    List(List),
    /// Show who holds a lock and who waits for it
    #[command(before_help = "Example:\n  dsctl lock show deploy/prod")]
    Show(Show),
    /// Check that a token still holds its lock
    #[command(before_help = "Example:\n  dsctl lock validate deploy/prod --token 4711")]
    Validate(Validate),
    /// Take a lock away from whoever holds it
    ///
    /// The lock is granted again only after LOCK_DELAY_MS, so that the old holder can notice the
    /// loss.
    #[command(
        before_help = "Example:\n  dsctl lock force-release deploy/prod --token 4711 --reason 'host is gone'"
    )]
    ForceRelease(ForceRelease),
    /// Show which owners wait for which
    #[command(before_help = "Example:\n  dsctl lock deadlocks")]
    Deadlocks,
    /// Make all later fencing tokens larger than a number
    ///
    /// For a cluster that replaces a lost one: resources reject tokens smaller than one they have
    /// seen. A new cluster starts from the clock, so this is needed only if it was formed before the
    /// loss, or counts from 1. Without --to, later tokens are larger than any that another
    /// cluster can have issued until now.
    #[command(before_help = "Example:\n  dsctl lock raise-token")]
    RaiseToken(RaiseToken),
}

/// The mode of a lock.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ModeArgs {
    /// Shared: others can hold it in shared mode too
    #[arg(long, short = 's', conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Exclusive: nobody else can hold it (the default)
    #[arg(long, short = 'x', conflicts_with_all = ["shared", "permits"])]
    pub(crate) exclusive: bool,
    /// Take K of N permits
    #[arg(long, value_name = "K/N", value_parser = parse::permits)]
    pub(crate) permits: Option<Mode>,
}

impl ModeArgs {
    /// The mode.
    pub(crate) fn mode(self) -> Mode {
        match (self.permits, self.shared) {
            (Some(permits), _) => permits,
            (None, true) => Mode::Shared,
            (None, false) => Mode::Exclusive,
        }
    }
}

/// Arguments of all commands that acquire locks.
#[derive(Debug, Clone, Args)]
pub(crate) struct Common {
    /// Exit with this code, and without a message, if others hold the lock
    #[arg(long, short = 'E', value_name = "CODE")]
    pub(crate) skip_exit_code: Option<u8>,
    /// Id of an owner that spans several commands: they can acquire again what one of them holds,
    /// and count as one when deadlocks are detected
    #[arg(long, value_name = "ID", value_parser = parse::name)]
    pub(crate) id: Option<Name>,
}

/// What to do if the lock is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum PolicyArg {
    /// Wait; a request that would cause a deadlock fails
    #[default]
    Detect,
    /// An older owner takes the lock away from a younger holder; needs --id
    WoundWait,
    /// A younger owner fails immediately; needs --id
    WaitDie,
}

impl From<PolicyArg> for Policy {
    fn from(arg: PolicyArg) -> Self {
        match arg {
            PolicyArg::Detect => Self::Detect,
            PolicyArg::WoundWait => Self::WoundWait,
            PolicyArg::WaitDie => Self::WaitDie,
        }
    }
}

/// Arguments of `acquire`.
#[derive(Debug, Args)]
pub(crate) struct Acquire {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    #[command(flatten)]
    pub(crate) share: ModeArgs,
    /// Lease: how long the lock is held unless renewed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse::ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait
    #[arg(long, short = 'w', value_name = "DURATION", value_parser = parse::wait, conflicts_with = "no_wait", allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,
    /// Do not wait (the default)
    #[arg(long, short = 'n')]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) common: Common,
    /// Owner: a label for the holder
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Owner: a label for the holder [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
    /// What to do if the lock is held
    #[arg(long, value_enum, default_value_t, value_name = "POLICY")]
    pub(crate) policy: PolicyArg,
    /// Stay in the foreground and renew the lease until interrupted, then release the lock
    #[arg(long)]
    pub(crate) keepalive: bool,
}

/// Arguments of `release`.
#[derive(Debug, Args)]
pub(crate) struct Release {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// Token of the grant
    #[arg(long, value_parser = token, conflicts_with = "owner")]
    pub(crate) token: Option<Token>,
    /// Release the level of this session, as `lock acquire -o json` has printed it
    #[arg(long, value_parser = session, requires = "token")]
    pub(crate) session: Option<SessionId>,
    /// Owner that holds the lock
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Owner that holds the lock [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
}

/// Arguments of `renew`.
#[derive(Debug, Args)]
pub(crate) struct Renew {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// Token of the grant
    #[arg(long, value_parser = token)]
    pub(crate) token: Token,
    /// Renew only the level of this session, as `lock acquire -o json` has printed it
    #[arg(long, value_parser = session)]
    pub(crate) session: Option<SessionId>,
    /// Length of the new lease [default: that of the old one]
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Option<Duration>,
}

/// Arguments of `run`.
#[derive(Debug, Args)]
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
    /// After a loss of the locks, wait for them again and run the command again
    #[arg(long, conflicts_with_all = ["no_wait", "hold_at_least", "skip_exit_code"])]
    pub(crate) again: bool,
    /// Time between TERM and KILL when the lease runs out, at most a third of the lease [default: a
    /// third, at most 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) grace: Option<Duration>,
    /// Keep the command in the process group of dsctl; then only the command itself is signalled and
    /// killed, not the processes it starts
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Owner: a label for the holder
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Owner: a label for the holder [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
    /// What to do if the lock is held
    #[arg(long, value_enum, default_value_t, value_name = "POLICY")]
    pub(crate) policy: PolicyArg,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

/// Modes that a grant can be converted to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConvertTo {
    /// Shared with other holders
    Shared,
    /// Held by one owner alone
    Exclusive,
}

impl From<ConvertTo> for Mode {
    fn from(to: ConvertTo) -> Self {
        match to {
            ConvertTo::Shared => Self::Shared,
            ConvertTo::Exclusive => Self::Exclusive,
        }
    }
}

/// Arguments of `convert`.
#[derive(Debug, Args)]
pub(crate) struct Convert {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// Token of the grant
    #[arg(long, value_parser = token)]
    pub(crate) token: Token,
    /// New mode
    #[arg(long, value_enum)]
    pub(crate) to: ConvertTo,
    /// Maximum time to wait; the lease is renewed meanwhile
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = parse::wait, allow_hyphen_values = true)]
    pub(crate) wait: Duration,
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only names that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Only locks with waiters
    #[arg(long)]
    pub(crate) waiting: bool,
    /// Keep running, and print events as they happen
    #[arg(long)]
    pub(crate) watch: bool,
}

/// Arguments of `show`.
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// Keep running, and print events as they happen
    #[arg(long)]
    pub(crate) watch: bool,
}

/// Arguments of `validate`.
#[derive(Debug, Args)]
pub(crate) struct Validate {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// The token
    #[arg(long, value_parser = token)]
    pub(crate) token: Token,
}

/// Arguments of `force-release`.
#[derive(Debug, Args)]
pub(crate) struct ForceRelease {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    pub(crate) name: Name,
    /// Token of the grant, so that a later holder keeps the lock
    #[arg(long, value_parser = token)]
    pub(crate) token: Token,
    /// Reason, recorded with the release
    #[arg(long, value_name = "TEXT", value_parser = reason, allow_hyphen_values = true)]
    pub(crate) reason: String,
    /// Who takes the lock away
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Who takes the lock away [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
}

/// Arguments of `raise-token`.
#[derive(Debug, Args)]
pub(crate) struct RaiseToken {
    /// The largest token that any resource has seen [default: derived from the clock]
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    pub(crate) to: Option<Token>,
}

/// A token: a whole number above 0.
fn token(text: &str) -> Result<Token, String> {
    match text.parse::<u64>() {
        Ok(number) if number > 0 => Ok(Token(number)),
        _ => Err(format!("{text:?} is not a token; `dsctl lock show NAME` lists the tokens")),
    }
}

fn session(text: &str) -> Result<SessionId, String> {
    let hint = "`dsctl lock acquire -o json` prints it";
    text.parse().map(SessionId).map_err(|_| format!("{text:?} is not a session; {hint}"))
}

/// A reason: a line of at most 255 bytes.
fn reason(text: &str) -> Result<String, String> {
    parse::no_flag(text)?;
    Name::parse("reason", text.trim()).map(String::from).map_err(|fault| fault.message)
}
