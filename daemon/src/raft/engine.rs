//! The Raft engine for a state machine. It proposes commands, runs linearizable reads, and reports
//! its status.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::config::Timers;
use parking_lot::MutexGuard;

use self::options::EngineOptions;
use super::peers::transport::Transport;
use super::state::machine::{Machine, Shared};
use super::state::replica::{Kind, Response, encode};
use super::storage::log::LogStore;
use super::storage::snapshot::SnapshotStore;

mod core;
mod disk;
mod downtime;
mod format;
mod hashes;
mod memory;
mod migration;
pub(super) mod options;
mod write;

pub use self::core::{Core, Metrics, Progress};
pub(crate) use self::format::stored_format;

/// Why a proposal or a read was not executed here.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Another node leads, or none does. A proposal may still be executed.
    #[error("not the leader")]
    NotLeader,
    /// This node does not lead or is handing over, and the proposal never reached its log.
    #[error("not the leader")]
    NotAppended,
    /// There is no quorum.
    #[error("no quorum: {0}")]
    NoQuorum(String),
    /// The engine has stopped, on request or because of an error.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
    /// The command cannot be encoded, or is too large for a log entry.
    #[error("{0}")]
    Refused(String),
}

/// A replicated state machine. Cheap to clone.
///
/// # Consistency
/// A command answered by [`propose`](Self::propose) is on the disks of a quorum and is never lost.
/// [`read`](Self::read) sees the effects of all proposals that were answered before it was called.
pub struct Engine<M: Machine> {
    core: Core,
    shared: Arc<Shared<M>>,
}

impl<M: Machine> Clone for Engine<M> {
    fn clone(&self) -> Self {
        Self { core: self.core.clone(), shared: Arc::clone(&self.shared) }
    }
}

impl<M: Machine> std::fmt::Debug for Engine<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Engine").field(&self.core).finish()
    }
}

/// Exposes the operations that do not depend on the type of the state machine.
impl<M: Machine> Deref for Engine<M> {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl<M: Machine> Engine<M> {
    /// Starts the engine with the data on disk. It takes part in Raft once the cluster is formed.
    ///
    /// # Errors
    /// Fails if the log or the latest snapshot cannot be read. The message names the file.
    pub async fn open(
        machine: M,
        log: LogStore,
        snapshots: SnapshotStore,
        transport: Arc<Transport>,
        on: (Timers, EngineOptions),
    ) -> io::Result<Self> {
        let cluster = transport.watch_cluster();
        let (timers, options) = on;
        let shared =
            Shared::new(machine, snapshots, cluster, options.oldest_served, log.is_simulated());
        let shared = Arc::new(shared);
        let core =
            Core::open(Arc::<Shared<M>>::clone(&shared), log, transport, timers, options).await?;
        Ok(Self { core, shared })
    }

    /// Accesses the locally applied state, which may be outdated.
    pub fn peek<R>(&self, look: impl FnOnce(&mut M) -> R) -> R {
        let mut replica = self.shared.machine.lock();
        let seen = look(&mut replica.machine);
        // A thread that calls this in a loop would otherwise starve the event loop.
        MutexGuard::unlock_fair(replica);
        seen
    }

    /// Runs long work on a thread that may block, or in place if the node is simulated.
    ///
    /// # Errors
    /// [`ProposeError::NotAppended`] if the work has panicked, or the runtime is shutting down.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        if self.shared.in_place {
            return Ok(work());
        }
        crate::task::run_blocking(work).await.ok_or(ProposeError::NotAppended)
    }

    /// Like [`peek`](Self::peek), but fails while the state is being replaced. A request that has
    /// waited could otherwise mistake that state for an empty one.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this node is loading a snapshot or a backup.
    pub fn read_state_unless_loading<R>(
        &self,
        look: impl FnOnce(&mut M) -> R,
    ) -> Result<R, ProposeError> {
        let mut replica = self.shared.machine.lock();
        if replica.is_loading {
            Err(ProposeError::NotLeader)
        } else {
            Ok(look(&mut replica.machine))
        }
    }

    /// Runs a linearizable read: `look` sees the effects of all proposals that were answered before
    /// this call.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this node is not the leader; [`ProposeError::NoQuorum`] if no
    /// quorum confirms its leadership within `timeout`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read<R>(
        &self,
        timeout: Duration,
        look: impl FnOnce(&M) -> R,
    ) -> Result<R, ProposeError> {
        self.core.wait_for_read_barrier(timeout).await?;
        Ok(look(&self.shared.machine.lock().machine))
    }

    /// Proposes a command and waits until it is applied here.
    ///
    /// # Errors
    /// After [`ProposeError::NotLeader`] and [`ProposeError::Stopped`], it is unknown whether the command is
    /// executed; if callers repeat commands, the machine must recognise repetitions.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may or may not be executed.
    pub async fn propose(&self, command: &M::Command) -> Result<M::Response, ProposeError> {
        self.propose_before(command, None).await
    }

    /// Like [`propose`](Self::propose), but does not append the command after `deadline`.
    ///
    /// # Errors
    /// Returns [`ProposeError::NotAppended`] if the deadline has passed.
    pub async fn propose_before(
        &self,
        command: &M::Command,
        deadline: Option<tokio::time::Instant>,
    ) -> Result<M::Response, ProposeError> {
        match self.core.write_before(encode(Kind::Command, command)?, deadline).await? {
            Response::Command(response) => response
                .downcast()
                .map(|response| *response)
                .map_err(|_| core::unexpected_response()),
            Response::Restore(_) | Response::Noted => Err(core::unexpected_response()),
        }
    }
}
