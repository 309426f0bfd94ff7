//! Backup and restore of the whole state, transferred in pieces.
//!
//! A backup contains `DSYNCBAK`, a format version, the role, the log index and the time, the state,
//! and a checksum of everything. The leader creates it after a quorum has confirmed its leadership,
//! so it contains everything acknowledged before. A restore goes through the log, so that all nodes
//! replace their state at the same index, including nodes that are down at that time. Copying files
//! to a single node would give it a different state than the others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dsync::api::{AdminReply, RestoreCheck};
use dsync::backup::{FORMAT, HEADER_MAX, Header};
use dsync_core::Code;
use dsync_core::limits::memory::{Usage, bytes_to_mib};
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::logs::NodeEvent;
use dsync_core::node::Role;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_ops::raft::Restored;
use tokio::time::Instant;

use self::encoded::{EncodedBackup, memory_needed_for, source_limit};
pub(super) use self::encoded::{
    with_cluster_trailer, with_header_and_checksum, with_limit_trailer, with_memory_trailer,
};
use self::transfer_slots::{TransferSlot, TransferSlots};
use super::engine::{Core, ProposeError};
use super::state::chunks::Chunks;
use super::state::replica::{Piece, restore_id};
use crate::telemetry::wall_ms;

mod encoded;
pub mod offline;
mod transfer_slots;

/// Size of a piece in the log: below the maximum size of a command.
static LOG_PIECE: TunableLimit = TunableLimit::new("raft: piece of a restore", 1_024, 96 * 1024);
/// Timeout for a quorum to confirm the leader, however long the backup itself may take.
const CONFIRM_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A piece of a backup from a client.
#[derive(Debug)]
pub struct Upload {
    /// The id of the transfer, chosen by the client.
    pub id: u64,
    /// Byte offset of this piece within the backup.
    pub offset: u64,
    /// The bytes of this piece.
    pub data: Vec<u8>,
    /// True for the last piece.
    pub done: bool,
}

/// Backups that are being transferred.
#[derive(Debug, Default)]
pub struct Transfers {
    out: TransferSlots<Arc<EncodedBackup>>,
    into: TransferSlots<Chunks>,
}

fn proposal_error(error: &ProposeError) -> CausedFault {
    match error {
        ProposeError::Refused(why) => CausedFault::new(Code::InvalidArgument, why.clone()),
        ProposeError::NotLeader
        | ProposeError::NotAppended
        | ProposeError::NoQuorum(_)
        | ProposeError::Stopped(_) => CausedFault::unavailable(error.to_string()),
    }
}

/// Returns the error for a restore that failed before its last piece was accepted, which leaves the
/// state unchanged.
fn restore_interrupted_fault(why: &str) -> CausedFault {
    CausedFault::outage(Cause::RestoreInterrupted).detail(why).hint("run the command again")
}

fn restore_fault_from_proposal_error(error: &ProposeError) -> CausedFault {
    match error {
        ProposeError::NotLeader | ProposeError::NotAppended => {
            restore_interrupted_fault("the leader has changed")
        }
        ProposeError::Refused(why) | ProposeError::NoQuorum(why) | ProposeError::Stopped(why) => {
            restore_interrupted_fault(why)
        }
    }
}

/// Converts an error from proposing the last piece. If the outcome is unknown, the message says
/// that the state may have been replaced.
fn last_piece_error(error: &ProposeError) -> CausedFault {
    match error {
        ProposeError::NotLeader | ProposeError::Stopped(_) => {
            let text =
                format!("the state may have been restored, but the last step failed: {error}");
            CausedFault { code: Code::Unavailable, ..CausedFault::unknown(text) }
                .hint("check the state; it is safe to restore again")
        }
        ProposeError::NotAppended => restore_fault_from_proposal_error(error),
        ProposeError::Refused(_) | ProposeError::NoQuorum(_) => proposal_error(error),
    }
}

impl Transfers {
    /// Returns a piece of a backup; id 0 creates a new backup.
    ///
    /// # Errors
    /// `Unavailable`: no leader, no quorum, or the transfer was idle for too long.
    pub async fn read_backup_piece(
        &self,
        engine: &Core,
        role: Role,
        id: u64,
        offset: u64,
        within: Duration,
    ) -> Result<AdminReply, CausedFault> {
        if id == 0 {
            // Reserve a transfer slot first, because a backup uses disk space or memory as soon as
            // its encoding starts.
            let slot = self.out.take(rand::random::<u64>() | 1).await?;
            return create_backup(engine, role, slot, within).await;
        }
        let taken =
            self.out.with_transfer_data(id, |taken| Arc::clone(taken)).ok_or_else(|| {
                let why = "the node was restarted, or the download was idle for too long";
                CausedFault::new(
                    Code::Unavailable,
                    format!("this node no longer has the backup: {why}"),
                )
                .hint("run the command again")
            })?;
        let reply = engine.run_blocking(move || taken.read_piece(id, offset)).await;
        let reply = reply.map_err(|error| internal_error(&error))??;
        if let AdminReply::Snapshot { total, data, .. } = &reply
            && offset + u64::try_from(data.len()).unwrap_or(0) >= *total
        {
            drop(self.out.end(id));
        }
        Ok(reply)
    }

    /// Receives a piece of a backup; the last one replaces the state of the cluster.
    ///
    /// # Errors
    /// `InvalidArgument`: it is not a backup, is damaged, or belongs to another role or a later
    /// format; `LimitReached`: the disks or the memory have no room for it; `Unavailable`: the
    /// transfer was interrupted. Then nothing was restored, but history may have been trimmed.
    pub async fn receive_backup_piece(
        &self,
        engine: &Core,
        role: Role,
        upload: Upload,
        within: Duration,
    ) -> Result<Option<u64>, CausedFault> {
        let id = upload.id;
        let is_first = upload.offset == 0;
        let written = self.write_piece(engine, role, upload, within).await;
        written.map_err(|fault| {
            drop(self.into.end(id));
            // The earlier pieces were just discarded, so only the first piece can be retried.
            CausedFault { retryable: fault.retryable && is_first, ..fault }
        })
    }

    async fn write_piece(
        &self,
        engine: &Core,
        role: Role,
        upload: Upload,
        within: Duration,
    ) -> Result<Option<u64>, CausedFault> {
        let id = upload.id;
        let done = upload.done;
        let until = Instant::now() + within;
        if upload.offset == 0 {
            let slot = self.into.take_exclusive(id).await?;
            if engine.has_unfinished_restore() {
                // Drop the pieces of an interrupted restore. Otherwise they would stay in memory in
                // addition to this whole backup.
                await_preparatory_write(until, engine.restore(Piece::default())).await?;
            }
            slot.begin(Chunks::default());
        }
        let bytes = self.collect(upload)?;
        engine.check_disks_for_restore(bytes)?;
        // The limit of the source is known only at the end. Until then, assume that it is equal,
        // unless the file is larger than any state of such nodes.
        let usage = engine.memory();
        let assumed = Some(usage.limit).filter(|limit| bytes / 2 <= *limit);
        make_room(engine, usage.charge_for_backup(bytes, assumed), until).await?;
        let whole = if done { self.into.end(id) } else { None };
        let Some((_place, whole)) = whole else { return Ok(None) };
        let opened = engine.run_blocking(move || open(whole, role)).await;
        let (header, state) = opened.map_err(|error| internal_error(&error))??;
        let needed = memory_needed_for(state.pieces.last_bytes(), state.pieces.len());
        let source = source_limit(state.pieces.last_bytes());
        make_room(engine, usage.charge_for_backup(needed, source), until).await?;
        let count = replicate_backup(engine, state, until).await?;
        let restored = Restored { role, count };
        let text =
            format!("restored the state of log index {}: {restored} came back", header.index);
        tracing::warn!(event = %NodeEvent::SnapshotRestored, "{text}");
        Ok(Some(count))
    }

    /// Adds a piece to its upload, and returns the number of bytes received so far.
    fn collect(&self, upload: Upload) -> Result<u64, CausedFault> {
        let size = |pieces: &Chunks| u64::try_from(pieces.len()).unwrap_or(u64::MAX);
        let added = self.into.with_transfer_data(upload.id, |pieces| {
            let is_next = size(pieces) == upload.offset;
            if is_next {
                pieces.push(Bytes::from(upload.data));
            }
            is_next.then(|| size(pieces))
        });
        added.flatten().ok_or_else(|| {
            restore_interrupted_fault("the leader has changed since the upload began, or the upload was idle for too long")
        })
    }
}

/// Refuses a backup for which the disks or the memory have no room, without changing anything.
///
/// # Errors
/// `LimitReached`.
pub(super) fn check_restore(engine: &Core, backup: &RestoreCheck) -> Result<(), CausedFault> {
    engine.check_disks_for_restore(backup.bytes)?;
    if backup.import_memory > 0 {
        return check_memory_for_import(engine.memory(), backup.import_memory);
    }
    let before_checksum = backup.end.split_last_chunk::<8>().map(|(rest, _)| rest);
    let end = before_checksum.and_then(<[u8]>::last_chunk).copied();
    // A file without a memory trailer may be truncated. Assume only its own size here, so that the
    // upload reports the damage instead of a lack of memory.
    let needed = memory_needed_for(end, 0).max(backup.bytes);
    let source = source_limit(before_checksum.and_then(<[u8]>::last_chunk).copied());
    engine.check_memory_for_restore(engine.memory().charge_for_backup(needed, source))
}

/// Fails unless empty queues accept `bytes` of jobs. A restore pushes them as follow-ups, which may
/// use the margin.
fn check_memory_for_import(usage: Usage, bytes: u64) -> Result<(), CausedFault> {
    if (Usage { used: 0, ..usage }).fits_limit_plus_margin(bytes) {
        return Ok(());
    }
    let text = format!(
        "the nodes do not have enough memory for this restore: the backup needs at least {} MiB, \
         and their limit is {} MiB",
        bytes_to_mib(bytes),
        bytes_to_mib(usage.limit)
    );
    Err(CausedFault::new(Code::LimitReached, text)
        .hint("give the nodes more memory (MAX_MEMORY_BYTES)"))
}

/// Ensures that `bytes` fit in memory alongside the current state, trimming that state's history if
/// necessary.
async fn make_room(engine: &Core, bytes: u64, until: Instant) -> Result<(), CausedFault> {
    engine.check_memory_for_restore(bytes)?;
    await_preparatory_write(until, engine.free_memory_for_restore(bytes)).await
}

/// Replicates `state` through the log in pieces; the last piece replaces the state on all nodes.
/// Returns the number of restored locks, jobs or keys.
async fn replicate_backup(
    engine: &Core,
    mut state: State,
    until: Instant,
) -> Result<u64, CausedFault> {
    if !engine.has_origin() {
        // This entry changes nothing, but carries the cluster's origin. Without one, a new cluster
        // could mistake the backup for one of its own.
        await_preparatory_write(until, engine.set_format(engine.format())).await?;
    }
    let id = restore_id(wall_ms(), rand::random());
    let mut offset = 0;
    loop {
        // Check before each piece, because the pieces themselves use disk space.
        engine.check_disks()?;
        let data = state.pieces.take(LOG_PIECE.get());
        let next = offset + u64::try_from(data.len()).unwrap_or(0);
        let done = (state.pieces.len() == 0).then_some(state.checksum);
        let piece = Piece { id, offset, data, done };
        if done.is_some() {
            return tokio::time::timeout_at(until, engine.restore(piece))
                .await
                .map_err(|_| CausedFault::unknown("the restore did not finish in time"))?
                .map_err(|error| last_piece_error(&error));
        }
        await_preparatory_write(until, engine.restore(piece)).await?;
        offset = next;
    }
}

/// Waits for a log write that precedes the last piece of a restore. A failure here means that
/// nothing was restored.
async fn await_preparatory_write<T>(
    until: Instant,
    written: impl Future<Output = Result<T, ProposeError>>,
) -> Result<T, CausedFault> {
    tokio::time::timeout_at(until, written)
        .await
        .map_err(|_| restore_interrupted_fault("the quorum did not answer in time"))?
        .map_err(|error| restore_fault_from_proposal_error(&error))
}

/// Stores the backup in its slot so that the client can fetch the remaining pieces. A backup that
/// fits in one piece is not stored, because its transfer is already complete.
fn begin_download(slot: TransferSlot<Arc<EncodedBackup>>, taken: EncodedBackup) {
    if !taken.fits_in_one_reply() {
        slot.begin(Arc::new(taken));
    }
}

/// Creates a backup of everything acknowledged so far, and returns its first piece.
async fn create_backup(
    engine: &Core,
    role: Role,
    slot: TransferSlot<Arc<EncodedBackup>>,
    within: Duration,
) -> Result<AdminReply, CausedFault> {
    engine
        .wait_for_read_barrier(within.min(CONFIRM_LEADER_TIMEOUT))
        .await
        .map_err(|e| proposal_error(&e))?;
    // An untrimmed backup is better than none, for example if the disks are full.
    drop(tokio::time::timeout(within / 4, engine.free_memory_for_backup()).await);
    let (index, t_ms, state) = engine.backup();
    let backup = with_header_and_checksum(&Header { format: FORMAT, role, index, t_ms }, state);
    let core = engine.clone();
    // Encoding a large state is slow, so it must block neither the state machine nor the runtime.
    // The slot stays reserved until encoding ends, even if the client has disconnected.
    let encode = move || {
        let taken = EncodedBackup::new(&core, backup)?;
        Ok::<_, CausedFault>((taken.read_piece(slot.id(), 0)?, slot, taken))
    };
    let (first, slot, taken) =
        engine.run_blocking(encode).await.map_err(|error| internal_error(&error))??;
    begin_download(slot, taken);
    Ok(first)
}

fn internal_error(error: &std::io::Error) -> CausedFault {
    CausedFault::new(Code::Internal, format!("backup: {error}"))
}

/// The encoded state from a backup, with its checksum.
#[derive(Debug)]
struct State {
    pieces: Chunks,
    checksum: u64,
}

/// Verifies a backup and returns its state.
fn open(mut whole: Chunks, role: Role) -> Result<(Header, State), CausedFault> {
    let bad = |why: &str| {
        CausedFault::new(Code::InvalidArgument, format!("this backup cannot be restored: {why}"))
            .hint("use a file that `dsctl raft snapshot save` wrote")
    };
    let checksum = whole.take_end().map(u64::from_le_bytes);
    let is_whole = checksum == Some(whole.checksum());
    let mut head = Vec::new();
    while head.len() < HEADER_MAX && whole.len() > 0 {
        head.extend(whole.take(HEADER_MAX - head.len()));
    }
    // Parse the header before reporting a checksum mismatch, because its error is more helpful if
    // the file is not a backup at all.
    let (header, rest) = Header::read(&head).map_err(|why| bad(&why))?;
    if !is_whole {
        return Err(bad("its checksum does not match: it is damaged or truncated"));
    }
    if header.role != role {
        return Err(bad(&format!(
            "it is a backup of {} nodes, but these are {role} nodes",
            header.role
        )));
    }
    let mut pieces = Chunks::default();
    pieces.push(Bytes::copy_from_slice(rest));
    while whole.len() > 0 {
        pieces.push(whole.take(usize::MAX));
    }
    let checksum = pieces.checksum();
    Ok((header, State { pieces, checksum }))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::encoded::PIECE;
    use super::transfer_slots::SLOTS;
    use super::*;
    use crate::raft::state::encode;

    fn sample() -> Vec<u8> {
        let header = Header { format: FORMAT, role: Role::Lock, index: 9, t_ms: 5 };
        encode::to_vec(&with_header_and_checksum(&header, encode::encode_later(*b"state"))).unwrap()
    }

    /// Splits a backup into pieces of `size` bytes, as an upload does.
    fn split_into_pieces(of: &[u8], size: usize) -> Chunks {
        let mut pieces = Chunks::default();
        of.chunks(size).for_each(|piece| pieces.push(Bytes::copy_from_slice(piece)));
        pieces
    }

    #[test]
    fn intact_backup_opens_and_damaged_backup_is_refused() {
        let good = sample();
        for size in [1, 3, 1_000] {
            let (header, state) = open(split_into_pieces(&good, size), Role::Lock).unwrap();
            assert_eq!((header.index, state.checksum), (9, xxh3_64(b"state")));
            assert_eq!(state.pieces.concatenate(), b"state");
        }
        let refused = open(split_into_pieces(&good, 9), Role::Queue).unwrap_err();
        assert!(refused.message.contains("lock nodes"), "{refused}");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(open(split_into_pieces(&bad, 9), Role::Lock).is_err(), "flipped byte {at}");
            assert!(open(split_into_pieces(&good[..at], 9), Role::Lock).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn memory_need_comes_from_the_trailer_or_is_estimated_from_the_size() {
        let state = || encode::encode_later([7_u8; 30]);
        let of = |state| {
            let state = split_into_pieces(&encode::to_vec(&state).unwrap(), 7);
            memory_needed_for(state.last_bytes(), state.len())
        };
        assert_eq!([of(with_memory_trailer(state(), 900)), of(state())], [900, 120]);
    }

    #[tokio::test(start_paused = true)]
    async fn single_piece_backup_releases_its_transfer_slot() {
        let out = TransferSlots::default();
        let slots = u64::try_from(SLOTS).unwrap();
        for id in 0..=slots {
            begin_download(out.take(id).await.unwrap(), EncodedBackup::InMemory(vec![7; PIECE]));
        }
        for id in 0..slots {
            begin_download(
                out.take(id).await.unwrap(),
                EncodedBackup::InMemory(vec![8; PIECE + 1]),
            );
        }
        assert!((0..slots).all(|id| out.end(id).is_some()));
    }

    #[tokio::test]
    async fn out_of_order_upload_pieces_are_refused() {
        let transfers = Transfers::default();
        let piece = |offset| Upload { id: 7, offset, data: vec![1, 2, 3], done: false };
        let refused = transfers.collect(piece(0)).unwrap_err();
        assert!(refused.message.contains("nothing was restored: the leader has changed"));
        transfers.into.take(7).await.unwrap().begin(Chunks::default());
        assert_eq!(transfers.collect(piece(0)).unwrap(), 3);
        assert_eq!(transfers.collect(piece(9)).unwrap_err().code, Code::Unavailable);
        assert_eq!(transfers.collect(piece(3)).unwrap(), 6);
        assert_eq!(transfers.into.end(7).unwrap().1.concatenate(), [1, 2, 3, 1, 2, 3]);
    }
}
