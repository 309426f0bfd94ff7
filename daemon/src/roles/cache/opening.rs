//! Opens the store of a new or upgraded cache, and keeps its size limit current.
//!
//! Until the leader has logged `Open`, the nodes refuse requests and say why. After an upgrade, the
//! leader first waits for the longest lease of the old nodes, and the entry skips the versions of
//! any changes that they had not stored.

use std::time::Duration;

use dsync_core::cache::command::{Command, Task};
use dsync_core::cache::readers::with_margin;
use tokio::time::{Instant, sleep};

use super::backing::{BackingState, RaftBacking};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two checks while the store is closed, and while it is open.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_WHILE_OPEN: Duration = Duration::from_millis(500);

/// Runs until the engine stops. If this node `imports`, it leaves a new store to the importer.
pub(super) async fn open_store(backing: RaftBacking, imports: bool) {
    let mut leadership = backing.leader_client().leadership();
    while leadership.wait_for(|it| it.mine).await.is_ok() {
        // Every entry carries the leader's limit, but an idle cache has no entries.
        if needs_entry(&backing, imports).await {
            drop(backing.execute(Task::Log(Command::Open), Instant::now() + TIMEOUT).await);
        }
        sleep(if backing.published.is_open() { PAUSE_WHILE_OPEN } else { PAUSE }).await;
    }
}

/// Returns whether to propose `Open`. Before that, it waits until no node of an earlier release can
/// still serve its copies of keys.
async fn needs_entry(backing: &RaftBacking, imports: bool) -> bool {
    if backing.published.is_open() {
        return backing.published.limit() != backing.key_limit();
    }
    let old_lease_ms = |state: &BackingState| {
        let machine = state.machine();
        let is_importers = machine.import().is_running() || (imports && machine.is_new());
        (!is_importers).then(|| machine.directory().view.longest_lease())
    };
    let Ok(Some(lease_ms)) = backing.engine().read(TIMEOUT, old_lease_ms).await else {
        return false;
    };
    if !backing.published.is_open() {
        sleep(Duration::from_millis(with_margin(lease_ms))).await;
    }
    true
}
