//! How long a call to a follower may take, by its size.

use std::time::Duration;

use dsync::peer::{self, RaftCall};
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;

/// Timeout for opening the connection of appends.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The slowest connection on which a follower can catch up.
const BYTES_PER_MS: usize = 200;
/// Timeout of a piece of a snapshot.
pub(super) const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

/// A second per 10 MB: enough for a slow disk, without waiting too long for a lost answer.
pub(super) fn time_to_restore(bytes: usize) -> Duration {
    Duration::from_millis(u64::try_from(bytes / 10_000).unwrap_or(u64::MAX))
}

/// The timeout of an append while that many bytes are in flight to its follower.
pub(super) fn time_to_append(bytes: usize) -> Duration {
    WRITE_TIMEOUT + Duration::from_millis(u64::try_from(bytes / BYTES_PER_MS).unwrap_or(u64::MAX))
}

/// Size of what a call contains.
pub(super) fn bytes_of(call: &RaftCall) -> usize {
    let RaftCall::Append { entries, .. } = call else { return 0 };
    let of = |entry: &peer::Entry| match &entry.payload {
        peer::Payload::Normal { data, .. } => data.len(),
        peer::Payload::Blank | peer::Payload::Membership(_) => 0,
    };
    entries.iter().map(of).sum()
}
