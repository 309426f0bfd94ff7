//! Reports about the keys that need only this node's replica, and not the leader.

use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::places::Places;
use dsync_core::cache::statistics::{Census, Statistics};
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::work::usage::UsageReport;

use super::Cache;

impl Cache {
    pub(in crate::roles::cache) fn statistics(&self) -> Result<Statistics, CausedFault> {
        self.read_replica(BackingMachine::statistics)
    }

    pub(super) async fn census(&self, places: Places) -> Result<Census, CausedFault> {
        self.wait_until_stable_is_applied().await;
        let copy = self.read_replica(BackingMachine::clone_for_reads)?;
        let found = self.backing.engine().run_blocking(move || copy.census(&places)).await;
        found.map_err(|error| CausedFault::unavailable(format!("cannot count the keys: {error}")))
    }

    /// Returns warnings about keys that are evicted early, and about a list that no worker pops from.
    pub(in crate::roles::cache) fn workload_problems(&self) -> Vec<Problem> {
        let young = self.read_replica(BackingMachine::early_eviction_problem);
        let early = young.ok().flatten().or_else(|| self.evictor.early_eviction_problem());
        let backlog = self.read_replica(BackingMachine::backlog_problem).ok().flatten();
        early.into_iter().chain(backlog).collect()
    }

    /// Returns the largest prefixes and keys of this replica, and the scripts that ran slowly here.
    pub(in crate::roles::cache) fn largest_users(&self) -> UsageReport {
        let keys = self.read_replica(BackingMachine::largest_users).unwrap_or_default();
        UsageReport { scripts: self.backing.slow_scripts(), ..keys }
    }

    pub(super) fn read_replica<T>(
        &self,
        read: impl FnOnce(&BackingMachine) -> T,
    ) -> Result<T, CausedFault> {
        let result = self.backing.engine().read_state_unless_loading(|state| read(state.machine()));
        result.map_err(|_| CausedFault::unavailable("this node is loading a snapshot"))
    }
}
