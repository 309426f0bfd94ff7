//! Saves and restores backups while other clients are working.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest};
use dsync::{CallOptions, Client};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

/// The timeout for transferring one chunk.
const WITHIN: Duration = Duration::from_secs(5);
/// The size of a chunk in bytes.
const PIECE: usize = 4_096;

/// Repeatedly saves a backup and restores it a while later, until `stop` is set. Counts the
/// acknowledged restores.
pub(super) async fn save_and_restore(
    client: &Client,
    seed: u64,
    stop: &AtomicBool,
    restores: &AtomicU64,
) {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xbac0);
    let mut pause = async |most_ms| {
        for _ in 0..random.random_range(0..most_ms / 100) {
            if !stop.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(100)).await;
            }
        }
    };
    while !stop.load(Ordering::Relaxed) {
        pause(8_000).await;
        let Some(backup) = save(client).await else { continue };
        pause(6_000).await;
        if restore(client, &backup).await {
            restores.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Saves a backup after the faults have ended. Retries a few times, because a connection that died
/// earlier may still fail a request.
pub(super) async fn save_with_retries(client: &Client) -> Vec<u8> {
    for _ in 0..5 {
        if let Some(backup) = save(client).await {
            return backup;
        }
    }
    panic!("no backup can be saved");
}

/// Saves a backup. Returns `None` if a request fails.
async fn save(client: &Client) -> Option<Vec<u8>> {
    let mut id = 0;
    let mut backup = Vec::new();
    let mut at = None;
    loop {
        let offset = u64::try_from(backup.len()).ok()?;
        let request = AdminRequest::SnapshotRead { id, offset };
        let (reply, node) = ask(client, request, at).await?;
        let AdminReply::Snapshot { id: given, total, data } = reply else { return None };
        (id, at) = (given, Some(node));
        backup.extend(data);
        if u64::try_from(backup.len()).ok()? >= total {
            return Some(backup);
        }
    }
}

/// Restores a backup, and returns whether that was acknowledged.
pub(super) async fn restore(client: &Client, backup: &[u8]) -> bool {
    assert!(!backup.is_empty(), "an empty backup");
    let id = rand::random::<u64>().max(1);
    let mut offset = 0;
    let mut at = None;
    for piece in backup.chunks(PIECE) {
        let next = offset + piece.len();
        let data = piece.to_vec();
        let done = next == backup.len();
        let offset_64 = u64::try_from(offset).unwrap_or(u64::MAX);
        let request = AdminRequest::SnapshotWrite { id, offset: offset_64, data, done };
        let Some((AdminReply::Done(_) | AdminReply::Restored { .. }, node)) =
            ask(client, request, at).await
        else {
            return false;
        };
        (offset, at) = (next, Some(node));
    }
    true
}

/// Sends a request to `target`, or to any node. Returns the reply and the node that answered.
async fn ask(
    client: &Client,
    request: AdminRequest,
    target: Option<String>,
) -> Option<(AdminReply, String)> {
    let options = CallOptions { timeout: WITHIN, target, ..CallOptions::default() };
    let answer = client.admin(request, options).await.ok()?;
    Some((answer.result.ok()?, answer.served_by))
}
