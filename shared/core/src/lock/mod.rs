//! The state machine of the lock service, and its specification.
//!
//! [`LockMachine`] is a pure function of the Raft log: `apply(at, batch)` returns the results, and
//! all nodes that apply the same entries have the same state, byte by byte. It reads no clock, uses
//! no random numbers and never panics. Invalid requests are refused before they are appended
//! ([`check`]); if one is applied nevertheless, the answer is `Invalid` or `LimitReached`.
//!
//! # Time: the clock of the cluster, never that of a node
//! - **T1** Every entry contains `t_ms`, the monotonic clock of the leader. It advances only while
//!   a quorum answers the leader, and never faster than real time.
//! - **T2** The first entry of a new term starts a grace period: for `new_term_grace_ms`, no grants
//!   are taken away, so that clients can find the new leader. Waits and lock delays continue.
//! - **T3** `now = max(now, t_ms)`. First keep-alives renew their sessions, then everything that
//!   has expired ends, then the requests are executed in order. A keep-alive in the log always
//!   counts, even if it is late.
//! - **T4** An empty batch is a tick. The leader proposes one at [`LockMachine::next_deadline`],
//!   and now and then before, so that a restart gives no time back. A cluster without deadlines
//!   writes nothing. The first entry of a term may be empty too.
//! - **T5** All expirations are processed before the queues: first sessions, maximum hold times and
//!   wounds, then delays and waits, each in order of time. So nothing is granted to an owner that
//!   ends in the same entry. One entry processes a few thousand at most. The rest
//!   stay as they are until the next tick, which follows at once.
//! - **T6** A client counts its lease from the time it *sent* the last acknowledged keep-alive, and
//!   gives up before the machine does.
//!
//! # Sessions and owners
//! A **session** is kept alive by keep-alives. When it expires, its grants and waiting requests end
//! in the same entry; closing it releases its grants. An ephemeral session ends when its last grant
//! or waiting request is gone. An **owner** is (session, owner label), and represents one thread of
//! execution. It can re-enter the locks that it holds. It waits for one request at a time, and
//! cannot make other requests meanwhile.
//!
//! A **take** is a session with a single request, for commands of a shell. While it waits, its lease
//! is short; the one that it asks for begins with the first keep-alive after the grant. An owner can
//! span several takes, which run inside each other (`nested_owners.rs`): the inner ones enter the locks of the
//! outer ones. Each has a **level** of the grant, with its own lease and its own release, and the
//! grant lasts while any level does (`levels.rs`). Takes that do not enclose each other enter one
//! at a time (`turns.rs`). A request in any other session can have a short lease while it waits too
//! (`waiting_lease.rs`).
//!
//! # Granting
//! - **Modes.** Shared holders can hold a lock together. Permits `k` of `n` are granted while there
//!   are enough, and all users of a lock must agree on `n`. An exclusive holder is alone. The three
//!   modes exclude each other.
//! - **FIFO.** A request is granted if it is compatible with all holders *and with all earlier
//!   waiters, as if these were holders*. So a shared request does not overtake a waiting exclusive
//!   one, and a small request for permits does not overtake a large one. But a request that is
//!   compatible with those ahead of it does not wait just because they wait for other locks.
//! - **Token.** All locks share one counter. A new grant has a new token, re-entering keeps it, an
//!   upgrade gets a new one, and a downgrade keeps it. A lock alone does not protect a resource,
//!   because a paused holder may continue: the resource must reject tokens smaller than the largest
//!   one it has seen.
//! - **Group.** A request for several locks waits in all their queues and holds nothing until all
//!   can be granted at once. All queues use the same order of tickets, so groups cannot block each
//!   other. Locks that the owner already holds are re-entered; if such a grant ends before, the
//!   request fails with `NotHolder`.
//! - **Convert.** A downgrade is immediate. An upgrade is granted when there is no other shared
//!   holder, and otherwise waits at the head of the queue; a second upgrade fails immediately with
//!   `Deadlock`.
//! - **Note, maximum hold time and policy** belong to the grant: entering it changes none of them.
//! - **Lost grants.** A grant that was taken away (expiry, force, maximum hold time) still blocks
//!   the lock in its mode until the lock delay is over. A released grant does not, nor does a
//!   wounded one after its grace period.
//!
//! # Deadlocks
//! A request that would close a cycle of waiters fails, and its outcome contains the cycle; other
//! requests are not affected (`deadlock.rs` has the algorithm). If a grant to an owner of several
//! takes closes one, the youngest request of that owner on it fails (`nested_waiters.rs`). Requests can choose a policy based
//! on age, where a smaller number is older: with **wound-wait**, the request takes the lock from
//! younger holders that chose wound-wait too, after a revoke event and a grace period, and
//! immediately ends the requests for which their owners wait; with **wait-die**, it fails if a
//! holder or a waiter ahead of it is older.
//!
//! # Idempotency
//! A key identifies a request forever. A repetition has no effect: it gets the saved outcome, or
//! its position if the request is still waiting. Outcomes of a session are saved until the client's
//! `first_outstanding` passes them or the client acknowledges them (at most [`SAVED_MAX`], the
//! latest ones). Outcomes of detached keys, and of sessions that ended without expiring, are saved
//! for [`REMEMBER_MS`] of cluster time (at most [`REMEMBER_MAX`]). A request whose outcome was
//! deleted gets `StaleSeq`; this never happens to a new request that the client still waits for.
//! Cancelling a request that has not arrived yet ensures that it will have no effect.
//!
//! # Invariants
//! - **L1** Tokens strictly increase in the order of grants and are never reused, even after a
//!   restart, a snapshot or a restore.
//! - **L2** Two incompatible grants never overlap, and a grant ends only because its owner releases
//!   it, or for a reported reason.
//! - **L3** A resource that remembers the largest token never accepts an older one.
//! - **L4** Every request that can be granted is granted, in the entry that makes it possible.
//! - **L5** Incompatible requests are granted in the order of their tickets.
//! - **L6** A request that was cancelled, timed out or ended is in no queue; a free lock leaves no
//!   data.
//! - **L7** No lease ends early, whatever clocks show and whoever leads.
//! - **L8** A repeated request gets the same answer and takes effect once. An [`Acquire`] can ask to
//!   be told of the repetition instead.
//! - **L9** Every deadlock is prevented by refusing one request, and no request is refused without
//!   a cycle.
//! - **L10** acquire, release and get of a lock are linearizable.
//! - **L11** A grant with several levels lasts as long as any of their clients was promised, unless
//!   that client has released it.
//! - **L12** A command enters a grant only if each of its levels encloses the command, or both only
//!   share the lock.
//!
//! `tests/lock` checks them: with transcripts of each rule, random histories against the invariants
//! and a naive reference model, all interleavings of three clients, and reintroduced known bugs.

mod acquire;
mod acquire_command;
mod backup;
mod check;
mod command;
mod command_encoding;
mod command_spec;
mod convert;
mod deadlines;
mod deadlock;
mod dedup;
mod detached_replies;
mod grant;
mod grant_status;
mod lease;
pub(crate) mod levels;
pub(crate) mod machine;
mod memory;
mod merge;
mod mode_compatibility;
pub(crate) mod nested_owners;
mod nested_waiters;
pub(crate) mod notes;
mod outcome;
mod page;
mod policy;
mod queue;
mod release;
mod session;
mod session_replies;
mod snapshot;
pub(crate) mod state;
mod take;
mod turns;
mod view;
mod view_age;
#[doc(hidden)]
pub mod wait;
pub(crate) mod waiting_lease;

pub use acquire_command::{Acquire, NewSession, Requester};
pub use check::{check, check_note};
pub use command::*;
pub use detached_replies::{REMEMBER_MAX, REMEMBER_MS};
pub use grant_status::GrantStatus;
pub use lease::Lease;
pub use machine::LockMachine;
pub use nested_owners::owner_id;
pub use notes::{EventDetails, HolderDetails};
pub use outcome::*;
pub use page::{PAGE_BYTES, PageBudget, Weight};
pub use session_replies::SAVED_MAX;
pub use snapshot::{Frozen, SNAPSHOT_VERSION, Snapshot};
pub use view::{Counts, HOLDERS_SHOWN_MAX, WAIT_GRAPH_MAX};
pub use view_age::AdjustAge;
