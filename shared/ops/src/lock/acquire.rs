//! `lock acquire`: the request that `dsctl` and the HTTP gateway both send, and its answer.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync::oneshot_acquire::{AcquireRequest, WAITING};
use dsync_core::lock::{
    DAY_MS, GROUP_MAX, Grant, LockSpec, MIN_TTL_MS, Mode, Policy, SessionId, check_note,
};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::PreemptedHolder;
use crate::documents::ids::format_mode;
use crate::parameters::word_parameters;
use crate::view::View;
use crate::{Answer, Backend, Error, Long, Parameters, Result, human, parse};

/// Acquire a lock; it is held until its lease ends
#[derive(Debug, Args, Parameters)]
pub struct Acquire {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// How it is acquired.
    #[command(flatten)]
    pub options: AcquireOptions,
}

/// Acquire all of several locks or none, with one lease
#[derive(Debug, Parameters)]
pub struct AcquireAll {
    /// Names of the locks, at most 64
    #[param(required)]
    pub names: Vec<Name>,
    /// How they are acquired.
    #[param(flatten)]
    pub options: AcquireOptions,
}

/// How locks are acquired.
#[derive(Debug, Args, Parameters)]
pub struct AcquireOptions {
    #[command(flatten)]
    mode: ModeArgs,
    /// Lease: how long the lock is held unless renewed, at most 24h
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse::ttl, allow_hyphen_values = true)]
    ttl: Duration,
    /// Maximum time to wait
    #[arg(long, short = 'w', value_name = "DURATION", value_parser = parse::wait, allow_hyphen_values = true)]
    #[param(about = "Maximum time to wait, at most 24h; see poll")]
    wait: Option<Duration>,
    /// A longer wait is answered with a ticket after this time, unless field is given; at most 20s [default: no ticket]
    #[arg(skip)]
    pub poll: Option<Duration>,
    /// Owner: a label for the holder [default: the caller's token and address]
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Owner: a label for the holder. With this flag, but not with DSCTL_OWNER, --id also \
                counts on other machines and containers [env: DSCTL_OWNER] [default: user@host]"
    )]
    owner: Option<Name>,
    /// What to do if the lock is held
    #[arg(long, value_enum, default_value = "detect", value_name = "POLICY")]
    policy: PolicyArg,
    /// Requests with the same owner label and id are one owner: they can acquire again what one of them holds, and count as one when deadlocks are detected
    #[arg(skip)]
    pub id: Option<Name>,
    #[command(flatten)]
    grant: GrantArgs,
}

/// What a grant has besides its lease.
#[derive(Debug, Clone, Args, Parameters)]
pub struct GrantArgs {
    /// Any text that others see with the holder, such as its address; at most 1024 bytes
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    note: Option<String>,
    /// The lock is taken away this long after its grant, however often it is renewed; at least 1s
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    max_hold: Option<Duration>,
}

impl GrantArgs {
    /// Validates and returns the note and the maximum hold time.
    pub fn validate(self, backend: &dyn Backend) -> Result<(String, Option<Duration>)> {
        let note = self.note.unwrap_or_default();
        check_note(&note)?;
        if self.max_hold.is_some_and(|hold| human::millis(hold) < MIN_TTL_MS) {
            let name = backend.spell("max_hold");
            return Err(Error::usage(format!("{name} is shorter than 1s, the shortest lease")));
        }
        Ok((note, self.max_hold))
    }
}

impl AcquireOptions {
    /// Validates the options and builds the request for `locks`. `meta` describes the session that
    /// the request opens.
    pub fn build_request(
        self,
        backend: &dyn Backend,
        locks: Vec<Name>,
        meta: String,
    ) -> Result<AcquireRequest> {
        if self.mode.shared && self.mode.permits.is_some() {
            return Err(Error::usage("shared and permits cannot be used together"));
        }
        if locks.len() > GROUP_MAX {
            let count = locks.len();
            return Err(Error::usage(format!(
                "at most {GROUP_MAX} locks can be acquired together, not {count}"
            )));
        }
        let mode = self.mode.mode();
        let wait = self.wait.unwrap_or_default();
        if human::millis(wait) > DAY_MS {
            return Err(Error::usage("wait is longer than 24h, the longest wait"));
        }
        let (note, max_hold) = self.grant.validate(backend)?;
        Ok(AcquireRequest {
            wants: locks.into_iter().map(|lock| LockSpec { lock, mode }).collect(),
            owner: self.owner.map_or_else(|| backend.default_owner(), Ok)?,
            meta,
            ttl: self.ttl,
            waiting: self.ttl.min(WAITING),
            wait,
            policy: self.policy.into(),
            line: Vec::new(),
            self_renewing: false,
            note,
            max_hold,
        })
    }
}

/// The mode of a lock.
#[derive(Debug, Clone, Copy, Args, Parameters)]
pub struct ModeArgs {
    /// Shared: others can hold it in shared mode too
    #[arg(long, short = 's', conflicts_with = "permits")]
    shared: bool,
    /// Exclusive: nobody else can hold it (the default)
    #[arg(long, short = 'x', conflicts_with_all = ["shared", "permits"])]
    #[param(skip)]
    pub exclusive: bool,
    /// Take K of N permits
    #[arg(long, value_name = "K/N", value_parser = parse::permits)]
    permits: Option<Mode>,
}

impl ModeArgs {
    /// Returns the lock mode that the flags select.
    pub const fn mode(self) -> Mode {
        match (self.permits, self.shared) {
            (Some(permits), _) => permits,
            (None, true) => Mode::Shared,
            (None, false) => Mode::Exclusive,
        }
    }
}

/// What to do if the lock is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum PolicyArg {
    /// Wait; a request that would cause a deadlock fails
    #[default]
    Detect,
    /// Take the lock from a younger holder that chose this policy too, after a short grace; without --id, a command is a new owner
    WoundWait,
    /// A younger owner fails immediately; without --id, a command is a new owner
    WaitDie,
}

word_parameters!(PolicyArg);

impl From<PolicyArg> for Policy {
    fn from(arg: PolicyArg) -> Self {
        match arg {
            PolicyArg::Detect => Self::Detect,
            PolicyArg::WoundWait => Self::WoundWait,
            PolicyArg::WaitDie => Self::WaitDie,
        }
    }
}

/// A lock that is held. Its lease counts from when the request was sent.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "LockGrantItem")]
pub struct LockGrant {
    /// Name of the lock.
    name: String,
    /// `exclusive`, `shared`, or such as `permits 2/5`.
    mode: String,
    owner: String,
    session: Long,
    /// The fencing token: a later grant has a larger one.
    token: Long,
    /// Length of the lease.
    ttl_ms: u64,
    /// What is left of it.
    expires_in_ms: u64,
    /// The node that answered.
    served_by: String,
    /// Over HTTP with `wound-wait`: the holders that this request has preempted. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    preempted: Vec<PreemptedHolder>,
}

impl LockGrant {
    /// Builds the answer from a grant. `ttl` is the length of the lease, and `left` its remaining
    /// time.
    pub fn from_grant(
        grant: &Grant,
        owner: &Name,
        session: SessionId,
        ttl: Duration,
        left: Duration,
        served_by: &str,
    ) -> Self {
        Self {
            name: grant.lock.to_string(),
            mode: format_mode(grant.mode),
            owner: owner.to_string(),
            session: Long(session.0),
            token: Long(grant.token.0),
            ttl_ms: human::millis(ttl),
            expires_in_ms: human::millis(left),
            served_by: served_by.to_owned(),
            preempted: Vec::new(),
        }
    }

    /// Adds the entries of `holders` that were preempted from this lock.
    #[must_use]
    pub fn with_preempted(mut self, holders: &[PreemptedHolder]) -> Self {
        self.preempted = holders.iter().filter(|one| one.name == self.name).cloned().collect();
        self
    }
}

const COLUMNS: &str =
    "NAME:name,MODE:mode,OWNER:owner,TOKEN:token,EXPIRES:expires_in_ms,SERVED BY:served_by";

impl Answer for LockGrant {
    const KIND: &'static str = "LockGrant";
    const IS_FREQUENT: bool = true;

    fn view(&self) -> View {
        View::from(self.document()).with_column_table(COLUMNS).with_name_field("name")
    }
}

/// Several locks with one lease.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockGrantList {
    /// The grants.
    pub items: Vec<LockGrant>,
}

impl Answer for LockGrantList {
    const KIND: &'static str = "LockGrantList";
    const ITEM_KIND: Option<&'static str> = Some(LockGrant::KIND);

    fn view(&self) -> View {
        View::from(self.document()).with_column_table(COLUMNS).with_name_field("name")
    }
}
