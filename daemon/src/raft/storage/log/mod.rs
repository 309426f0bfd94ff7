//! The Raft log on disk: numbered segments of records with checksums, written by a single writer.
//!
//! # On disk
//! A folder with files `log-<sequence, 16 hex digits>.seg`. A segment consists of the eight bytes
//! `DSYNCLOG`, records, and zeros: space is allocated ahead, so that a sync need not change the
//! file's length. A record is `length u32 | crc32c u32 | kind u8 | format u8 | synced u32 |
//! payload`, little endian. `synced` is the number of bytes of this segment that were on disk when
//! the record was written. The checksum covers the segment's sequence number, the record's offset,
//! the fields after the checksum, and the payload. Payloads are [`dsync::peer`] types in postcard
//! format. The first record is a header with the state (vote, committed, purged, last) at that
//! point, so that older segments can be removed.
//!
//! # Invariants
//! 1. An append is reported as flushed, and a vote as saved, only after `sync_data` has returned.
//!    The note that a saved vote has won its election is synced with the next record.
//! 2. All records go through one queue in order; callbacks complete in the same order.
//! 3. The first failed write or sync stops the log permanently: all later calls fail with that
//!    error, nothing is retried, and the process should exit.
//! 4. A new segment gets its name only when its header and the complete previous segment are on
//!    disk.
//! 5. A segment is removed only when the purge that frees it is on disk.
//! 6. At a start, the last segment is first copied to a new file: then all bytes that were read are
//!    certainly on disk, even after a failed fsync.
//! 7. The end of the log is stored outside of it ([`LogEndFile`]) with each new segment, every half
//!    minute of writing, a few seconds after the last write, and at a clean stop. If the log ends
//!    before that position, it has lost data.
//!
//! # Invalid records at a start
//! An invalid record in an older segment or in a header is damage, and the log refuses to open. In
//! the last segment, it is damage if a later valid record says, in `synced`, that this position was
//! already on disk. Otherwise it is the remains of an interrupted write, which are removed with a
//! log message. One kind of damage cannot be detected: in the bytes of the very last batches, if
//! nothing was written after them and the end was not stored since. A few seconds without
//! writes, or a clean stop, close this gap.
//!
//! # Why not a crate
//! `raft-log` writes to `std::fs` from its own thread. So neither the simulation, which stops a
//! node at any byte, nor the tests with torn writes and failed syncs could run the production code.
//! It also treats random bytes after the last record, which a power failure can leave, as damage,
//! and does not start: after a power failure, this could affect every node.
//!
//! # Limits
//! Only the last entries are kept in memory ([`LogOptions::tail_bytes`]); older ones are read from
//! their segments, and verified each time. One encoded entry has at most [`RECORD_MAX`] bytes. The
//! queue holds [`QUEUE_MAX`] calls; further appends wait. A leader limits its bytes with
//! [`LogWatch::wait_for_capacity`].

mod backpressure;
mod committed;
mod end;
mod error;
mod memory;
mod reader;
mod record;
mod recover;
mod segment;
mod spans;
mod stats;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod watch;
mod writer;

pub use end::{LogEnd, LogEndFile};
pub use error::{LogError, LogFailure};
pub use reader::{LogReader, Unreadable};
pub use record::RECORD_MAX;
pub use segment::{holds_log, remove_drafts};
pub use stats::SyncLatency;
pub use store::{LogOptions, LogStore, QUEUE_MAX, WriterKind};
pub use verify::{read_entries_offline, verify};
pub use watch::{LogStatus, LogWatch};
