//! Runs discovery: sends hellos to the other nodes while this node is running.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::node::RoleService;

/// Interval between discovery rounds while the cluster is being formed.
const FORMING_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between discovery rounds once the cluster is formed.
const STEADY_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between discovery rounds while the configuration still lists former members. It is
/// short because a node without peers listens for hellos only for a second.
const FORMER_PEERS_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between discovery rounds while nodes may be connected to different Redis
/// servers.
const STORE_MISMATCH_INTERVAL: Duration = Duration::from_millis(150);

pub(super) async fn run_discovery(service: RoleService, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let redis = service.parts().storage.redis().map(|link| (link, link.data_id()));
        service.run_discovery_round().await;
        // A node that uses a different Redis server than its peers must find out soon, because the
        // jobs that it accepts are hidden from them.
        let in_doubt = async {
            let Some((link, compared)) = redis else { return std::future::pending().await };
            tokio::time::sleep(STORE_MISMATCH_INTERVAL).await;
            link.wait_until_store_comparison_needed(compared).await;
        };
        // Send hellos early when the disk becomes nearly full or has space again. The leader keeps
        // accepting data until it learns that a disk is full, and can fill a disk within one
        // discovery interval.
        let space_changed = async {
            let Some(raft) = service.parts().storage.raft() else {
                return std::future::pending().await;
            };
            raft.wait_for_disk_space_change().await;
        };
        let formed = service.parts().storage.is_initialized().await;
        let warns = !service.former_peers().is_empty();
        let pause = match (formed, warns) {
            (false, _) => FORMING_INTERVAL,
            (true, true) => FORMER_PEERS_INTERVAL,
            (true, false) => STEADY_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = in_doubt => {}
            () = space_changed => {}
            () = stop.cancelled() => {}
        }
    }
}
