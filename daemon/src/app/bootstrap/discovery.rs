//! Sends greetings to the other nodes while the node is running.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::node::RoleService;

/// Interval of greetings while the cluster is being formed.
const FORMING: Duration = Duration::from_millis(250);
/// Interval of greetings afterwards.
const STEADY: Duration = Duration::from_secs(2);
/// That of a member whose file names former members: a node without peers listens only for a second.
const WARNING: Duration = Duration::from_millis(500);
/// The shortest interval, while nodes may be connected to different servers of Redis.
const IN_DOUBT: Duration = Duration::from_millis(150);

pub(super) async fn keep_greeting(service: RoleService, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let redis = service.parts().storage.redis().map(|link| (link, link.data_id()));
        service.greet_round().await;
        // A node at another server than its peers must know that before a lease of the cache has run out.
        let in_doubt = async {
            let Some((link, compared)) = redis else { return std::future::pending().await };
            tokio::time::sleep(IN_DOUBT).await;
            link.needs_comparing(compared).await;
        };
        // Send greetings early when the disk becomes nearly full or has space again. The leader
        // keeps accepting data until it learns that a disk is full, and can fill a disk within one
        // greeting interval.
        let space_changed = async {
            let Some(raft) = service.parts().storage.raft() else {
                return std::future::pending().await;
            };
            raft.wait_for_disk_space_change().await;
        };
        let formed = service.parts().storage.initialized().await;
        let warns = !service.former_peers().is_empty();
        let pause = match (formed, warns) {
            (false, _) => FORMING,
            (true, true) => WARNING,
            (true, false) => STEADY,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = in_doubt => {}
            () = space_changed => {}
            () = stop.cancelled() => {}
        }
    }
}
