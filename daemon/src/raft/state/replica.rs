//! The replicated state: the machine of a role, the active format, and a backup that is being
//! restored.
//!
//! A snapshot of format 1 contains the pieces of an unfinished restore and the machine's state.
//! Format 2 adds a preface that names the format. Format 3 adds the [`Origin`] and the [`Roster`]
//! before the state, and format 4 adds the roster's [`Appendix`].

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dsync_core::compat::format::Format;
use dsync_core::compat::record::Appendix;
use dsync_core::migrate::Replay;
use dsync_core::protocol::unique_numbers::{Origin, SECOND_BITS};
use dsync_core::raft::LogPosition;
use dsync_core::raft::downtime::ClockRecord;
use dsync_core::raft::roster::{Intent, Roster};
use serde::{Deserialize, Serialize};

use super::chunks::Chunks;
use super::decode::Source;
use super::encode::{Encode, write};
use super::machine::{AnyMachine, AnyState, Machine, Read};
use crate::raft::engine::ProposeError;
use crate::raft::types::{LogId, Membership};

mod preface;
mod restore;

pub(crate) use self::preface::{check_format, snapshot_format};
use self::preface::{preface, read_preface};
pub use self::restore::Piece;
use self::restore::{Backup, PieceRef, RANDOM_BITS, Restoring, is_piece};
pub(crate) use self::restore::{is_last_restore_entry, restore_id};

/// The tag at the start of a log entry, which identifies the data after it. Only append new
/// variants, because the variant's number is stored on disk.
#[derive(Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A command for the machine.
    Command,
    /// A [`Piece`] of a backup; the last one replaces the state.
    Restore,
    /// Activates a [`Format`].
    Format,
    /// An [`Origin`], and after it the data of another entry.
    Origin,
    /// An [`Intent`].
    Intent,
    /// A [`ClockRecord`].
    Clocks,
}

/// Encodes the data of a log entry: `kind`, followed by `content`.
///
/// # Errors
/// [`ProposeError::Refused`].
pub(crate) fn encode(kind: Kind, content: &impl Serialize) -> Result<Vec<u8>, ProposeError> {
    postcard::to_stdvec(&(kind, content))
        .map_err(|error| ProposeError::Refused(format!("cannot encode the command: {error}")))
}

/// Prepends an origin to the data of a log entry. A piece of a backup is returned unchanged,
/// because the state must not change while a backup is decoded.
///
/// # Errors
/// [`ProposeError::Refused`].
pub(crate) fn with_origin(origin: Origin, entry: Vec<u8>) -> Result<Vec<u8>, ProposeError> {
    if is_piece(&entry) {
        return Ok(entry);
    }
    Ok([encode(Kind::Origin, &origin)?, entry].concat())
}

/// Returns whether [`with_origin`] has prepended an [`Origin`] record to this log entry.
pub(crate) fn starts_with_origin_record(entry: &[u8]) -> bool {
    matches!(postcard::take_from_bytes(entry), Ok((Kind::Origin, _)))
}

/// The work that remains to finish applying an entry.
pub(crate) enum Step {
    /// The entry is fully applied.
    Done(Response),
    /// The caller must decode this backup and then replace the state with it.
    Restore(Backup),
}

/// An unfinished restore is dropped after this long without a new piece, because its pieces can add
/// a gigabyte to every snapshot.
const RESTORE_IDLE_TIMEOUT_MS: u64 = 60_000;

/// The result of applying an entry.
pub(crate) enum Response {
    /// The state machine's response to a command.
    Command(Box<dyn Any + Send>),
    /// The number of restored locks, jobs or keys after the last piece, and 0 after earlier pieces.
    Restore(Result<u64, String>),
    /// A format change, a membership request or a reading of the clocks was applied.
    Noted,
}

/// The machine, and the backup that is being restored.
pub(crate) struct Replica<M: ?Sized = dyn AnyMachine> {
    restoring: Arc<Restoring>,
    /// Cluster time of the last piece. Stored since format 2.
    piece_ms: u64,
    format: Format,
    origin: Option<Origin>,
    /// Whether part of the state was dropped to free memory for the state that is being loaded.
    /// While this is set, the state does not correspond to any log index.
    pub(crate) is_loading: bool,
    pub(crate) roster: Arc<Roster>,
    pub(crate) machine: M,
}

impl<M: Machine> Replica<M> {
    /// Creates a replica to which no entry has been applied.
    pub(crate) fn new(mut machine: M) -> Self {
        Machine::set_format(&mut machine, Format::FIRST);
        let restoring = Arc::default();
        Self {
            restoring,
            piece_ms: 0,
            format: Format::FIRST,
            origin: None,
            is_loading: false,
            roster: Arc::default(),
            machine,
        }
    }
}

impl Replica {
    /// Returns the active format.
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Returns the first [`Origin`] that was applied, which set the starting value for the
    /// cluster's unique numbers.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// Activates a format, unless a higher one is active.
    ///
    /// # Errors
    /// Fails if this version does not support the format.
    pub(crate) fn activate_format(&mut self, format: Format) -> io::Result<()> {
        if format > self.format {
            self.format = format.check().map_err(invalid_data_error)?;
            self.machine.set_format(format);
        }
        Ok(())
    }

    /// Updates the roster for a new membership.
    pub(crate) fn update_roster(&mut self, members: &Membership) {
        if self.format.has(Replay::MembershipChanges) {
            let names = members.nodes().map(|(id, member)| (*id, member.node.as_str()));
            Arc::make_mut(&mut self.roster)
                .record_committed_membership(names, members.get_joint_config());
        }
    }

    /// Applies a log entry.
    ///
    /// # Errors
    /// Fails if this version cannot decode the entry. Skipping it would give this node a different
    /// state.
    pub(crate) fn apply(&mut self, at: LogPosition, entry: &Bytes) -> io::Result<Response> {
        Ok(match self.begin_apply(at, entry)? {
            Step::Done(response) => response,
            Step::Restore(backup) => self.finish_restore(at, backup.read()).0,
        })
    }

    /// Applies a log entry. For the last piece of a backup, leaves the slow decoding to the caller,
    /// which can unlock the machine in the meantime.
    ///
    /// # Errors
    /// See [`apply`](Self::apply).
    pub(crate) fn begin_apply(&mut self, at: LogPosition, entry: &Bytes) -> io::Result<Step> {
        let unreadable = |error| invalid_data_error(undecodable_entry_message(at.index, &error));
        // Drop an unfinished restore whose client has stopped sending pieces.
        let is_over = self.format.has(Replay::RestoreTimeout)
            && at.t_ms > self.piece_ms.saturating_add(RESTORE_IDLE_TIMEOUT_MS);
        if is_over {
            self.restoring = Arc::default();
        }
        let (mut kind, mut rest) = postcard::take_from_bytes(entry).map_err(unreadable)?;
        if let Kind::Origin = kind {
            let origin;
            ((origin, kind), rest) = postcard::take_from_bytes(rest).map_err(unreadable)?;
            match self.origin {
                None => {
                    self.origin = Some(origin);
                    self.machine.begin(origin);
                }
                Some(first)
                    if first.counts_from_clock() && self.format.has(Replay::TermFollowsClock) =>
                {
                    self.machine.advance_monotonic_counters(origin);
                }
                Some(_) => {}
            }
        }
        Ok(Step::Done(match kind {
            Kind::Origin => return Err(unreadable(postcard::Error::DeserializeBadEnum)),
            Kind::Command => {
                Response::Command(self.machine.apply_bytes(at, rest).map_err(unreadable)?)
            }
            Kind::Restore => {
                let PieceRef { id, offset, data, done } =
                    postcard::from_bytes(rest).map_err(unreadable)?;
                // Copy the data, because a slice would keep the entry's whole buffer alive, which
                // may be twice as large.
                let piece = Piece { id, offset, data: Bytes::copy_from_slice(data), done };
                match self.store_backup_piece(at, piece) {
                    Ok(Some(backup)) => {
                        // Drop this reference to the pieces, so that they are freed as they are
                        // decoded.
                        (self.restoring, self.is_loading) = (Arc::default(), true);
                        return Ok(Step::Restore(backup));
                    }
                    Ok(None) => self.respond_to_piece(at, Ok(0)),
                    Err(why) => self.respond_to_piece(at, Err(why)),
                }
            }
            Kind::Format => {
                let format = postcard::from_bytes(rest).map_err(unreadable)?;
                if format > self.format {
                    // Drop any unfinished restore, because not all nodes know the time of its last
                    // piece.
                    self.restoring = Arc::default();
                }
                self.activate_format(format)?;
                Response::Noted
            }
            Kind::Intent => {
                let intent: Intent = postcard::from_bytes(rest).map_err(unreadable)?;
                Arc::make_mut(&mut self.roster).apply(intent);
                Response::Noted
            }
            Kind::Clocks => {
                let record: ClockRecord = postcard::from_bytes(rest).map_err(unreadable)?;
                self.machine.record_clocks(at, record);
                Response::Noted
            }
        }))
    }

    /// Records the time of a backup piece, and returns the response to it.
    fn respond_to_piece(&mut self, at: LogPosition, done: Result<u64, String>) -> Response {
        if self.format.has(Replay::RestoreTimeout) {
            self.piece_ms = self.piece_ms.max(at.t_ms);
        }
        Response::Restore(done)
    }

    /// Stores a piece of a backup. For the last piece, changes nothing and returns the whole
    /// backup.
    fn store_backup_piece(
        &mut self,
        at: LogPosition,
        piece: Piece,
    ) -> Result<Option<Backup>, String> {
        let begun = if piece.offset == 0 {
            Arc::new(Restoring { id: piece.id, ..Restoring::default() })
        } else {
            Arc::clone(&self.restoring)
        };
        let have = u64::try_from(begun.pieces.len()).unwrap_or(u64::MAX);
        if (begun.id, have) != (piece.id, piece.offset) {
            let text = format!("received {have} bytes of restore {}", begun.id);
            return Err(format!(
                "another restore was started, or this one was idle for too long: {text}"
            ));
        }
        if let Some(checksum) = piece.done {
            let seconds = (piece.id >> 32) << SECOND_BITS;
            let floor = if self.format.has(Replay::RestoreFollowsClock) {
                piece.id >> RANDOM_BITS
            } else {
                seconds
            };
            let read = self.machine.backup_reader(at, floor);
            return Ok(Some(Backup { before: begun, last: piece.data, checksum, read }));
        }
        self.restoring = begun;
        Arc::make_mut(&mut self.restoring).pieces.push(piece.data);
        Ok(None)
    }

    /// Replaces the state with a backup, if decoding succeeded. Returns the response and the old
    /// state, which may be slow to drop.
    pub(crate) fn finish_restore(
        &mut self,
        at: LogPosition,
        read: Result<(AnyState, u64), String>,
    ) -> (Response, Option<AnyState>) {
        self.is_loading = false;
        let replaced = read.and_then(|(state, count)| {
            let former = self.machine.replace_by(at.index, state);
            Ok((former.map_err(|error| error.to_string())?, count))
        });
        self.machine.set_format(self.format);
        let (done, former) = match replaced {
            Ok((former, count)) => (Ok(count), Some(former)),
            Err(why) => (Err(why), None),
        };
        (self.respond_to_piece(at, done), former)
    }

    /// Freezes the whole state, to be encoded while the machine continues.
    pub(crate) fn frozen(&self) -> Encode {
        let format = self.format;
        let piece_ms = self.piece_ms;
        let origin = self.origin;
        let roster = Arc::clone(&self.roster);
        let restoring = Arc::clone(&self.restoring);
        let machine = self.machine.frozen();
        Box::new(move |to| {
            to.write_all(&preface(format)?)?;
            restoring.write(to)?;
            if format.has(Replay::RestoreTimeout) {
                write(&piece_ms, to)?;
            }
            if format.has(Replay::Origin) {
                write(&(origin, &*roster), to)?;
            }
            if format.has(Replay::Records) {
                write(&Appendix::from_records([&*roster]).map_err(io::Error::other)?, to)?;
            }
            machine(to)
        })
    }

    /// Returns the approximate size of a snapshot in bytes.
    pub(crate) fn estimated_snapshot_bytes(&self) -> u64 {
        let backup = u64::try_from(self.restoring.pieces.len()).unwrap_or(u64::MAX);
        self.machine.weight().saturating_add(backup)
    }

    /// Returns whether the replica holds pieces of an unfinished restore.
    pub(crate) fn has_unfinished_restore(&self) -> bool {
        self.restoring.pieces.len() > 0
    }

    /// Returns the memory used by the machine and by the pieces of an unfinished restore.
    pub(crate) fn memory(&self) -> u64 {
        let backup = u64::try_from(self.restoring.pieces.len()).unwrap_or(u64::MAX);
        self.machine.memory().saturating_add(backup)
    }

    /// Removes and returns the state, which is at log index `index`. Called before a snapshot is
    /// loaded, because the node may not have enough memory for both states.
    pub(crate) fn take_state(&mut self, index: u64) -> AnyState {
        (self.restoring, self.is_loading) = (Arc::default(), true);
        let former = self.machine.take_state(index);
        self.machine.set_format(self.format);
        former
    }

    /// Replaces the replica's contents with a snapshot that covers the log up to `last`.
    ///
    /// # Errors
    /// Fails without changing anything if the snapshot cannot be read.
    pub(crate) fn restore(&mut self, last: Option<&LogId>, from: Source) -> io::Result<()> {
        let read = read(from, self.machine.reader())?;
        self.install_decoded_snapshot(last, read).map(drop)
    }

    /// Restores a snapshot that was already decoded. Returns the former state, which may take long
    /// to drop.
    pub(crate) fn install_decoded_snapshot(
        &mut self,
        last: Option<&LogId>,
        by: Snapshot,
    ) -> io::Result<AnyState> {
        self.activate_format(by.format)?;
        self.is_loading = false;
        let former = self.machine.replace_by(last.map_or(0, LogId::index), by.state)?;
        self.machine.set_format(self.format);
        (self.restoring, self.piece_ms) = (Arc::new(by.restoring), by.piece_ms);
        (self.origin, self.roster) = (by.origin, Arc::new(by.roster));
        if let Some(origin) = by.origin {
            self.machine.begin(origin);
        }
        Ok(former)
    }
}

/// A decoded snapshot.
pub(crate) struct Snapshot {
    format: Format,
    restoring: Restoring,
    piece_ms: u64,
    origin: Option<Origin>,
    roster: Roster,
    state: AnyState,
}

/// Decodes a snapshot, using `state` to decode the machine's part.
///
/// # Errors
/// Fails if the data is not a snapshot of this machine, or has an unsupported format.
pub(crate) fn read(mut from: Source, state: Read<AnyState>) -> io::Result<Snapshot> {
    let (format, (restore_id, restore_bytes)) = read_preface(&mut from)?;
    format.check().map_err(invalid_data_error)?;
    let restoring = Restoring::read(restore_id, restore_bytes, &mut from)?;
    let piece_ms = if format.has(Replay::RestoreTimeout) { from.decode("snapshot")? } else { 0 };
    let (origin, mut roster) = if format.has(Replay::Origin) {
        from.decode("snapshot")?
    } else {
        (None, Roster::default())
    };
    if format.has(Replay::Records) {
        from.decode::<Appendix>("snapshot")?
            .restore_into([&mut roster])
            .map_err(invalid_data_error)?;
    }
    let state = state(&mut from)?;
    from.finish()?;
    Ok(Snapshot { format, restoring, piece_ms, origin, roster, state })
}

fn undecodable_entry_message(index: u64, error: &postcard::Error) -> String {
    format!(
        "this version of dsd cannot read log entry {index} ({error}): a later version wrote it. \
         Run that version on this node. If no later version was ever started, move this node's \
         data directory away and start the node again: it copies the state from the others"
    )
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it so")]
fn invalid_data_error(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests;
