//! Requests to the lock machine and its answers: types that are sent over the network and stored in
//! the log.
//!
//! Append only: the number of a variant is stored on disk and sent over the network (checked by
//! golden-byte tests).

use serde::{Deserialize, Serialize};

use super::{Acquire, Event, Outcome};
use crate::protocol::name::Name;

/// Maximum wait and maximum lease: 24 h.
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Default lease of a session.
pub const DEFAULT_TTL_MS: u64 = 15_000;
/// Minimum lease duration, regardless of the configured timers.
pub const MIN_TTL_MS: u64 = 1_000;
/// Default delay after a lease expired or a lock was taken by force.
pub const DEFAULT_LOCK_DELAY_MS: u64 = 1_000;
/// Maximum number of locks in one `Acquire`.
pub const GROUP_MAX: usize = 64;
/// Maximum number of waiters per lock.
pub const WAITERS_MAX: usize = 1_024;
/// Maximum number of grants and waiting requests per session.
pub const GRANTS_MAX: usize = 10_000;
/// Maximum number of live sessions.
pub const SESSIONS_MAX: usize = 100_000;
/// Maximum nesting depth of client commands, such as one `dsctl lock run` inside another.
pub const LINE_MAX: usize = 16;
/// Maximum number of expired levels that a grant remembers in order to recognize their late
/// releases.
pub const EXPIRED_MAX: usize = 1_024;
/// Maximum number of locks that are held or waited for.
pub const LOCKS_MAX: usize = 1_000_000;
/// Maximum number of awaited requests in an acknowledgement.
pub const AWAITED_MAX: usize = 8_192;
/// Maximum value to which the token counter can be raised: scripts in all languages can represent
/// numbers up to this exactly.
pub const TOKEN_MAX: Token = Token(1 << 53);
/// Maximum length of a session's description in bytes.
pub const META_MAX: usize = 4_096;
/// Maximum length of a grant's note in bytes.
pub const NOTE_MAX: usize = 1_024;

/// Id of a session: the log index of its `OpenSession`, or the next free number if one entry opens
/// several. Ids increase and are never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct SessionId(pub u64);

/// A fencing token: every grant of any lock has a larger one than all earlier grants.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct Token(pub u64);

/// Identifies a request, so that a repetition has no second effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RequestKey {
    /// The `seq`-th request of a session.
    Session {
        /// The session that sends the request.
        session: SessionId,
        /// Sequence number, chosen by the client, starting at 1.
        seq: u64,
    },
    /// A request outside a session, identified by 128 random bits.
    Detached(u128),
}

impl RequestKey {
    /// Returns the request key for a session that was opened for a single request.
    pub const fn only_request(session: SessionId) -> Self {
        Self::Session { session, seq: 1 }
    }
}

/// Mode of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// Held by one owner alone.
    Exclusive,
    /// Held by any number of shared holders.
    Shared,
    /// `take` of `of` permits; all users of a lock must agree on `of`.
    Permits {
        /// Number of permits to take, 1 to `of`.
        take: u32,
        /// Total number of permits.
        of: u32,
    },
}

/// What to do if a request would have to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Default)]
pub enum Policy {
    /// Wait, unless this would cause a deadlock: then fail, and report the cycle.
    #[default]
    Detect,
    /// Wound-wait: an older requester takes the lock from a younger holder that chose this policy
    /// too. Any other requester waits.
    WoundWait,
    /// Wait-die: an older requester waits; a younger one fails immediately.
    WaitDie,
}

/// A requested lock.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockSpec {
    /// The name of the lock.
    pub lock: Name,
    /// Requested mode.
    pub mode: Mode,
}

/// A command with its request key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Identifies the request.
    pub key: RequestKey,
    /// The client still waits for answers from this `seq` on; older saved outcomes are deleted. 0
    /// with a detached key.
    pub first_outstanding: u64,
    /// The command to execute.
    pub command: Command,
}

/// Commands that change the lock state. `command_encoding.rs` has their numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Opens a session (with a detached key, whose 128 bits are the nonce).
    OpenSession {
        /// Lease: the session ends if there is no keep-alive for this long.
        ttl_ms: u64,
        /// Name of the owner, for display.
        owner: Name,
        /// Free-form description, at most [`META_MAX`] bytes.
        meta: String,
        /// The session ends when its last grant or waiting request is gone (for single use from a
        /// shell).
        ephemeral: bool,
    },
    /// Ends the session of the key: cancels its waiting requests and releases its locks.
    CloseSession,
    /// Requests one lock, or a group of which all or none are granted.
    Acquire(Box<Acquire>),
    /// Cancels a waiting request, or releases what it was granted meanwhile.
    Cancel {
        /// The key of the request to cancel.
        target: RequestKey,
    },
    /// Releases a grant, or one level of a re-entrant grant unless `all` is set.
    ///
    /// Needs the token, or a session key and the owner label. If several sessions share the grant,
    /// a detached key gives up the lease that ends first, excluding leases that their own client
    /// renews. If that lease has already expired, the outcome is `NotHolder`.
    Release {
        /// The name of the lock to release.
        lock: Name,
        /// The token of the grant; `None`: the grant held by (session of the key, `owner`).
        token: Option<Token>,
        /// Owner label, if there is no token.
        owner: Option<Name>,
        /// Releases all levels of a re-entrant grant.
        all: bool,
    },
    /// Renews the lease of the session that holds the grant.
    Renew {
        /// The name of the lock whose lease is renewed.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// New length of the lease; `None`: unchanged.
        ttl_ms: Option<u64>,
    },
    /// Converts a grant to another mode. An upgrade may have to wait, at the head of the queue.
    Convert {
        /// The name of the lock to convert.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// The mode to convert to, which is exclusive or shared.
        to: Mode,
        /// How long an upgrade may wait.
        wait_ms: u64,
    },
    /// Takes a grant away from its holder; the lock delay follows.
    ForceRelease {
        /// The name of the lock to take from its holder.
        lock: Name,
        /// The token of the grant, so that a later holder keeps the lock.
        token: Token,
        /// The user who forced the release.
        actor: Name,
        /// Why the release was forced.
        reason: String,
    },
    /// Confirms that the client has received the replies to all earlier requests of its session,
    /// except for those in `awaited`, so that the cluster can discard them (session key).
    Acknowledge {
        /// Numbers of the requests that the client still waits for, at most [`AWAITED_MAX`].
        awaited: Vec<u64>,
    },
    /// Makes the tokens of all later grants larger than `to`. Used when a new cluster replaces a
    /// lost one.
    RaiseToken {
        /// The new lower bound for tokens, at most [`TOKEN_MAX`]. It has no effect if a larger
        /// token was already issued.
        to: Token,
    },
    /// Releases one session's hold on a grant, which other sessions may have re-entered.
    ReleaseLevel {
        /// The name of the lock to release.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// The session that was granted the lock, or has entered it.
        session: SessionId,
    },
    /// Renews one session's lease on a grant, which other sessions may have re-entered.
    RenewLevel {
        /// The name of the lock whose lease is renewed.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// The session that was granted the lock, or has entered it.
        session: SessionId,
        /// New length of the lease; `None`: unchanged.
        ttl_ms: Option<u64>,
    },
    /// Closes the request's session after a delay, regardless of its lease, so that its locks stay
    /// held after the client has exited. The outcome is `Renewed`.
    CloseLater {
        /// The delay, at most [`DAY_MS`].
        after_ms: u64,
        /// The description of the session from now on, at most [`META_MAX`] bytes.
        meta: String,
    },
}

/// Durations that all nodes must agree on: those of the leader, included in each entry, so that
/// nodes with different settings still compute the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "the unit belongs to the name")]
pub struct Settings {
    /// After the first entry of a new term, nothing expires for this time (twice the maximum
    /// election timeout), so that clients can find the new leader.
    pub new_term_grace_ms: u64,
    /// Delay before a lost (not released) lock is granted again.
    pub lock_delay_ms: u64,
    /// Time for a wounded holder to release its lock.
    pub wound_grace_ms: u64,
    /// The minimum lease duration of a session.
    pub min_ttl_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            new_term_grace_ms: 1_200,
            lock_delay_ms: DEFAULT_LOCK_DELAY_MS,
            wound_grace_ms: 2_000,
            min_ttl_ms: MIN_TTL_MS,
        }
    }
}

/// The result of applying a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// For each keep-alive, the remaining lease, or `None` if the session has ended.
    pub keep_alives: Vec<Option<u64>>,
    /// The outcome of each request.
    pub outcomes: Vec<Outcome>,
    /// Outcomes of earlier requests that were `Queued`.
    pub settled: Vec<(RequestKey, Outcome)>,
    /// Events for watchers.
    pub events: Vec<Event>,
    /// The non-empty notes of the grants announced in `events`, sorted by token.
    pub notes: Vec<(Token, String)>,
    /// How long each grant that ended in this entry was held, for the metrics. Grants from an
    /// earlier format have no start time, and are omitted.
    pub held_ms: Vec<u64>,
    /// How long each queued request that was decided in this entry had waited, for the metrics.
    pub waited_ms: Vec<u64>,
}

/// The state of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lookup {
    /// The request is still queued.
    Pending {
        /// Position in the first queue where it is not at the head, from 1.
        position: u32,
    },
    /// The request has completed with this outcome.
    Done(Outcome),
    /// The request is unknown (not received yet, or forgotten).
    Unknown,
}

/// One log entry of the lock service: all requests that arrived while the previous entry was
/// written.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's timing settings, which all nodes use to apply this entry.
    pub settings: Settings,
    /// Sessions to renew, before anything expires.
    pub keep_alives: Vec<SessionId>,
    /// The requests, which are executed in order after keep-alives and expirations.
    pub requests: Vec<Request>,
}
