//! Tracks the memory usage of the state and the members' limits. The policy is in
//! [`dsync_core::limits::memory`].

use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{RaftCall, RaftReply};
use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::limits::memory::{
    LargestUse, MEMORY_IS_FULL, Reclaim, Shortage, Usage, bytes_to_mib,
};
use dsync_core::node::RaftId;
use dsync_core::problem::{CheckId, Problem};
use dsync_core::protocol::error::CausedFault;

use super::{Core, ProposeError};
use crate::raft::types::RaftNode;

/// Timeout for fetching a member's memory limit.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const ADD_MEMORY: &str =
    "give the nodes more memory (MAX_MEMORY_BYTES): docs/operate/sizing.md, \"Memory\"";

/// The memory usage of the state, and the limits of the group's members.
#[derive(Debug)]
pub(super) struct Memory {
    /// The result of the latest measurement.
    usage: Usage,
    /// The memory limits reported by the other members, in bytes.
    limits: VecMap<RaftId, u64>,
}

impl Memory {
    pub(super) fn new(own: Option<u64>) -> Self {
        let own = own.unwrap_or(u64::MAX);
        Self { usage: Usage { used: 0, own, limit: own }, limits: VecMap::default() }
    }
}

impl Core {
    /// Returns the most recently measured memory usage of the state.
    pub fn memory(&self) -> Usage {
        self.inner.memory.lock().usage
    }

    pub(super) fn update_memory_usage(&self, voters: &VecMap<RaftId, RaftNode>) {
        let used = self.inner.shared.machine.lock().memory();
        let mut memory = self.inner.memory.lock();
        memory.limits.retain(|id, _| voters.contains_key(id));
        let limits = voters.keys().map(|id| memory.limits.get(id).copied());
        memory.usage = Usage::new(used, memory.usage.own, limits);
    }

    /// Fetches and records a member's memory limit. Does nothing if the member's version has no
    /// memory limits, or if this node has no limit itself.
    ///
    /// # Errors
    /// Fails if the member does not reply with its limit.
    pub(crate) async fn fetch_memory_limit(
        &self,
        id: RaftId,
        link: &PeerConnection,
    ) -> Result<(), String> {
        if self.memory().own == u64::MAX {
            return Ok(());
        }
        let reply =
            link.raft(self.transport().destination(id)?, RaftCall::Memory, REQUEST_TIMEOUT).await;
        let reply = reply.map_err(|error| error.to_string())?.map_err(|fault| fault.to_string())?;
        let RaftReply::Memory(limit) = reply else { return Err("unexpected reply".to_owned()) };
        self.inner.memory.lock().limits.insert(id, limit);
        Ok(())
    }

    pub(super) fn check_memory(&self) -> Result<(), CausedFault> {
        if self.memory().is_full() { Err(self.memory_full_fault()) } else { Ok(()) }
    }

    /// Returns the error with which new work is refused while memory is full.
    pub fn memory_full_fault(&self) -> CausedFault {
        let LargestUse { what, fix } = self.largest_memory_use();
        let limit = bytes_to_mib(self.memory().limit);
        let text = format!("{MEMORY_IS_FULL}: {what}, and the limit for this role is {limit} MiB");
        CausedFault::new(Code::LimitReached, text).hint(fix)
    }

    fn largest_memory_use(&self) -> LargestUse {
        let largest = self.inner.shared.machine.lock().machine.largest_memory_use();
        match largest {
            Some(LargestUse { what, fix }) => {
                LargestUse { what, fix: format!("{fix}; or {ADD_MEMORY}") }
            }
            None => LargestUse {
                what: format!("the data takes {} MiB", bytes_to_mib(self.memory().used)),
                fix: ADD_MEMORY.to_owned(),
            },
        }
    }

    /// Returns whether the state holds pieces of an unfinished restore.
    pub(crate) fn has_unfinished_restore(&self) -> bool {
        self.inner.shared.machine.lock().has_unfinished_restore()
    }

    /// Returns the memory usage without the pieces of an earlier restore, because the next restore
    /// replaces them.
    fn usage_of_state(&self) -> Usage {
        Usage { used: self.inner.shared.machine.lock().machine.memory(), ..self.memory() }
    }

    /// Trims the current state until `backup` more bytes fit alongside it. Call
    /// [`Self::check_memory_for_restore`] first, so that nothing is trimmed in vain.
    pub(crate) async fn free_memory_for_restore(&self, backup: u64) -> Result<(), ProposeError> {
        self.reclaim_until(Reclaim::Everything, |usage| usage.fits_hard_limit(backup)).await
    }

    /// Trims the history that is overdue. Trimming runs on a timer, so a burst of results can take
    /// the state so far beyond its limit that the same nodes could not restore a backup of it.
    pub(crate) async fn free_memory_for_backup(&self) -> Result<(), ProposeError> {
        let overdue = Reclaim::Overdue { limit: self.memory().limit };
        self.reclaim_until(overdue, |usage| !usage.is_full()).await
    }

    async fn reclaim_until(
        &self,
        reclaim: Reclaim,
        is_enough: impl Fn(Usage) -> bool,
    ) -> Result<(), ProposeError> {
        let mut before = u64::MAX;
        loop {
            let usage = self.usage_of_state();
            if is_enough(usage) || usage.used == before {
                return Ok(());
            }
            before = usage.used;
            let command = self.inner.shared.machine.lock().machine.free_memory(reclaim);
            let Some(command) = command else { return Ok(()) };
            self.write(command).await?;
        }
    }

    /// Refuses a restore unless `backup` more bytes fit in memory alongside the part of the current
    /// state that cannot be trimmed.
    ///
    /// # Errors
    /// `LimitReached`; nothing was done.
    pub(crate) fn check_memory_for_restore(&self, backup: u64) -> Result<(), CausedFault> {
        let mut usage = self.usage_of_state();
        let trimmable = self.inner.shared.machine.lock().machine.trimmable_memory();
        usage.used = usage.used.saturating_sub(trimmable);
        if usage.fits_hard_limit(backup) {
            return Ok(());
        }
        let text = format!(
            "the nodes do not have enough memory for this restore: the backup needs at least {} MiB, and their data takes {} of {} MiB",
            bytes_to_mib(backup),
            bytes_to_mib(usage.used),
            bytes_to_mib(usage.limit)
        );
        let fits_alone = Usage { used: 0, ..usage }.fits_hard_limit(backup);
        let empty =
            "empty the cluster first (`dsctl queue delete`, `dsctl cache invalidate --all`), or ";
        let alternative = if fits_alone { empty } else { "" };
        let hint = format!("{alternative}give the nodes more memory (MAX_MEMORY_BYTES)");
        Err(CausedFault::new(Code::LimitReached, text).hint(hint))
    }

    /// Returns the problem to report if this node is short of memory.
    pub(crate) fn memory_problem(&self) -> Option<Problem> {
        const CHECK: CheckId = CheckId::NodeMemory;
        let usage = self.memory();
        let shortage = match usage.shortage()? {
            Shortage::NearlyFull | Shortage::Full => {
                let trimmable = self.inner.shared.machine.lock().machine.trimmable_memory();
                Usage { used: usage.used.saturating_sub(trimmable), ..usage }.shortage()?
            }
            of_this_node @ (Shortage::Smaller | Shortage::Outgrown) => of_this_node,
        };
        let [used, own, limit] = [usage.used, usage.own, usage.limit].map(bytes_to_mib);
        let LargestUse { what, fix } = self.largest_memory_use();
        let full = |how| {
            format!("its memory is {how}: {what}, and the limit for this role is {limit} MiB")
        };
        let smaller = || {
            format!(
                "it has less memory than the majority, and may be killed: the data takes {used} of its {own} MiB, and may grow to {limit} MiB"
            )
        };
        let alike = "give it as much memory as the others, or lower their MAX_MEMORY_BYTES";
        Some(match shortage {
            Shortage::NearlyFull => Problem::warning(CHECK, full("nearly full")).fix(fix),
            Shortage::Full => {
                Problem::failure(CHECK, full("full, and new work is refused")).fix(fix)
            }
            Shortage::Smaller => Problem::warning(CHECK, smaller()).fix(alike),
            Shortage::Outgrown => Problem::failure(CHECK, smaller()).fix(alike),
        })
    }
}
