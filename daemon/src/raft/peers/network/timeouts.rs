//! Timeouts for calls to a follower, scaled by the size of the payload.

use std::time::Duration;

use dsync::peer::{self, RaftCall};
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;

/// Timeout for opening the connection that carries appends.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum bandwidth to a follower that the append timeout allows for.
const BYTES_PER_MS: usize = 200;
/// Timeout for sending one piece of a snapshot.
pub(super) const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the time allowed for installing a snapshot. One second per 10 MB is enough for a slow
/// disk, without waiting too long for a lost reply.
pub(super) fn snapshot_install_timeout(bytes: usize) -> Duration {
    Duration::from_millis(u64::try_from(bytes / 10_000).unwrap_or(u64::MAX))
}

/// Returns the timeout for an append while `bytes` bytes are in flight to the follower.
pub(super) fn append_timeout(bytes: usize) -> Duration {
    WRITE_TIMEOUT + Duration::from_millis(u64::try_from(bytes / BYTES_PER_MS).unwrap_or(u64::MAX))
}

/// Returns the total size of the commands in an append, or 0 for any other call.
pub(super) fn payload_bytes(call: &RaftCall) -> usize {
    let RaftCall::Append { entries, .. } = call else { return 0 };
    let of = |entry: &peer::Entry| match &entry.payload {
        peer::Payload::Normal { data, .. } => data.len(),
        peer::Payload::Blank | peer::Payload::Membership(_) => 0,
    };
    entries.iter().map(of).sum()
}
