//! The replicated state: the machine of a role, the active format, and a backup that is being
//! restored.
//!
//! Snapshots of the first format contain the pieces of the backup and the state of the machine.
//! Since the second one, a preface with the format comes first. Since the third, they
//! have the [`Origin`] and the [`Roster`] before the state, and since the fourth the roster's
//! [`Appendix`].

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dsync_core::compat::format::{Format, Rule};
use dsync_core::compat::record::Appendix;
use dsync_core::protocol::unique_numbers::{Origin, SECOND_BITS};
use dsync_core::raft::LogPosition;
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

pub(crate) use self::preface::check_format;
use self::preface::{preface, read_preface};
pub use self::restore::Piece;
use self::restore::{Backup, PieceRef, RANDOM_BITS, Restoring, is_piece};
pub(crate) use self::restore::{is_last_restore_entry, restore_id};

/// What a log entry has, followed by it. Append only: the variant's number is stored on disk.
#[derive(Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A command for the machine.
    Command,
    /// A [`Piece`] of a backup; the last one replaces the state.
    Restore,
    /// The [`Format`] that it activates. Nodes of the first format stop at this entry.
    Format,
    /// An [`Origin`], and after it the data of another entry. Since [`Rule::Origin`].
    Origin,
    /// An [`Intent`]. Since [`Rule::MembershipChanges`].
    Intent,
}

/// The data of a log entry.
///
/// # Errors
/// [`ProposeError::Refused`].
pub(crate) fn encode(kind: Kind, content: &impl Serialize) -> Result<Vec<u8>, ProposeError> {
    postcard::to_stdvec(&(kind, content))
        .map_err(|error| ProposeError::Refused(format!("cannot encode the command: {error}")))
}

/// Puts an origin before the data of a log entry. Not before a piece of a backup: nothing may change
/// while that is read.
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

/// What an entry needs to be applied.
pub(crate) enum Step {
    /// Nothing more.
    Done(Response),
    /// The state is replaced by that of a backup, after this was read.
    Restore(Backup),
}

/// The pieces are dropped after this time without a new one, because they add up to a gigabyte to
/// every snapshot.
const PIECE_REST_MS: u64 = 60_000;

/// The result of applying an entry.
pub(crate) enum Response {
    /// What the machine answers.
    Command(Box<dyn Any + Send>),
    /// After the last piece, how many locks, jobs or keys came back; else 0.
    Restore(Result<u64, String>),
    /// A format or an intent was noted.
    Noted,
}

/// The machine, and the backup that is being restored.
pub(crate) struct Replica<M: ?Sized = dyn AnyMachine> {
    restoring: Arc<Restoring>,
    /// Cluster time of the last piece. Stored since format 2.
    piece_ms: u64,
    format: Format,
    /// True if an entry or a snapshot contains the format, so that nodes of an earlier one stop
    /// there.
    is_told: bool,
    origin: Option<Origin>,
    /// Whether part of the state was dropped to free memory for the state that is being loaded.
    /// While this is set, the state does not correspond to any log index.
    pub(crate) is_loading: bool,
    pub(crate) roster: Arc<Roster>,
    pub(crate) machine: M,
}

impl<M: Machine> Replica<M> {
    /// The state before the first entry.
    pub(crate) fn new(mut machine: M) -> Self {
        Machine::set_format(&mut machine, Format::FIRST);
        let restoring = Arc::default();
        Self {
            restoring,
            piece_ms: 0,
            format: Format::FIRST,
            is_told: false,
            origin: None,
            is_loading: false,
            roster: Arc::default(),
            machine,
        }
    }
}

impl Replica {
    /// The active format.
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// True if the log itself contains the active format, or it is the first one; and the origin, if
    /// that format has one.
    pub(crate) fn is_told(&self) -> bool {
        (self.is_told || !self.format.has(Rule::FormatInLog))
            && (self.origin.is_some() || !self.format.has(Rule::Origin))
    }

    /// Returns the first [`Origin`] that was applied, which set the starting value for the
    /// cluster's unique numbers.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// Activates a format, unless a higher one is active.
    ///
    /// # Errors
    /// This program does not support it.
    pub(crate) fn enter(&mut self, format: Format) -> io::Result<()> {
        if format > self.format {
            self.format = format.check().map_err(invalid)?;
            self.machine.set_format(format);
        }
        Ok(())
    }

    /// Applies a membership.
    pub(crate) fn note(&mut self, members: &Membership) {
        if self.format.has(Rule::MembershipChanges) {
            let names = members.nodes().map(|(id, member)| (*id, member.node.as_str()));
            Arc::make_mut(&mut self.roster).note(names, members.get_joint_config());
        }
    }

    /// Applies a log entry.
    ///
    /// # Errors
    /// This program cannot read it. Skipping it would give this node a different state.
    pub(crate) fn apply(&mut self, at: LogPosition, entry: &Bytes) -> io::Result<Response> {
        Ok(match self.step(at, entry)? {
            Step::Done(response) => response,
            Step::Restore(backup) => self.restored(at, backup.read()).0,
        })
    }

    /// Applies a log entry, except for the last piece of a backup: this takes long, and the caller
    /// lets others use the machine meanwhile.
    ///
    /// # Errors
    /// See [`apply`](Self::apply).
    pub(crate) fn step(&mut self, at: LogPosition, entry: &Bytes) -> io::Result<Step> {
        let unreadable = |error| invalid(unreadable(at.index, &error));
        // The sender has gone.
        let is_over = self.format.has(Rule::RestoreTimeout)
            && at.t_ms > self.piece_ms.saturating_add(PIECE_REST_MS);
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
                    if first.counts_from_clock() && self.format.has(Rule::TermFollowsClock) =>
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
                match self.take(at, piece) {
                    Ok(Some(backup)) => {
                        // Drop this reference to the pieces, so that they are freed as they are
                        // decoded.
                        (self.restoring, self.is_loading) = (Arc::default(), true);
                        return Ok(Step::Restore(backup));
                    }
                    Ok(None) => self.answer(at, Ok(0)),
                    Err(why) => self.answer(at, Err(why)),
                }
            }
            Kind::Format => {
                let format = postcard::from_bytes(rest).map_err(unreadable)?;
                if format > self.format {
                    // The time of the last piece is not known on all nodes.
                    self.restoring = Arc::default();
                }
                self.enter(format)?;
                self.is_told = true;
                Response::Noted
            }
            Kind::Intent => {
                let intent: Intent = postcard::from_bytes(rest).map_err(unreadable)?;
                Arc::make_mut(&mut self.roster).apply(intent);
                Response::Noted
            }
        }))
    }

    /// The answer to a piece of a backup.
    fn answer(&mut self, at: LogPosition, done: Result<u64, String>) -> Response {
        if self.format.has(Rule::RestoreTimeout) {
            self.piece_ms = self.piece_ms.max(at.t_ms);
        }
        Response::Restore(done)
    }

    /// Keeps a piece. The last one changes nothing: it returns the whole backup.
    fn take(&mut self, at: LogPosition, piece: Piece) -> Result<Option<Backup>, String> {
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
            let floor = if self.format.has(Rule::RestoreFollowsClock) {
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

    /// Replaces the state by that of a backup, if it could be read. Returns the former one, which
    /// may take long to drop.
    pub(crate) fn restored(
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
        (self.answer(at, done), former)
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
            if format.has(Rule::RestoreTimeout) {
                write(&piece_ms, to)?;
            }
            if format.has(Rule::Origin) {
                write(&(origin, &*roster), to)?;
            }
            if format.has(Rule::Records) {
                write(&Appendix::of([&*roster]).map_err(io::Error::other)?, to)?;
            }
            machine(to)
        })
    }

    /// Returns the approximate size of a snapshot in bytes.
    pub(crate) fn weight(&self) -> u64 {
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

    /// Replaces everything by a snapshot that covers the log up to `last`.
    ///
    /// # Errors
    /// It cannot be read: nothing has changed.
    pub(crate) fn restore(&mut self, last: Option<&LogId>, from: Source) -> io::Result<()> {
        let read = read(from, self.machine.reader())?;
        self.replace_by(last, read).map(drop)
    }

    /// Restores a snapshot that was already decoded. Returns the former state, which may take long
    /// to drop.
    pub(crate) fn replace_by(
        &mut self,
        last: Option<&LogId>,
        by: Snapshot,
    ) -> io::Result<AnyState> {
        self.enter(by.format)?;
        (self.is_told, self.is_loading) = (by.format.has(Rule::FormatInLog), false);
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

/// A snapshot that was read.
pub(crate) struct Snapshot {
    format: Format,
    restoring: Restoring,
    piece_ms: u64,
    origin: Option<Origin>,
    roster: Roster,
    state: AnyState,
}

/// Reads a snapshot with the reader of its machine.
///
/// # Errors
/// It is not a snapshot of that machine, or has an unsupported format.
pub(crate) fn read(mut from: Source, state: Read<AnyState>) -> io::Result<Snapshot> {
    let (format, (restore_id, restore_bytes)) = read_preface(&mut from)?;
    format.check().map_err(invalid)?;
    let restoring = Restoring::read(restore_id, restore_bytes, &mut from)?;
    let piece_ms = if format.has(Rule::RestoreTimeout) { from.decode("snapshot")? } else { 0 };
    let (origin, mut roster) =
        if format.has(Rule::Origin) { from.decode("snapshot")? } else { (None, Roster::default()) };
    if format.has(Rule::Records) {
        from.decode::<Appendix>("snapshot")?.add_to([&mut roster]).map_err(invalid)?;
    }
    let state = state(&mut from)?;
    from.finish()?;
    Ok(Snapshot { format, restoring, piece_ms, origin, roster, state })
}

fn unreadable(index: u64, error: &postcard::Error) -> String {
    format!(
        "this version of dsd cannot read log entry {index} ({error}): a later version wrote it. \
         Run that version on this node. If no later version was ever started, move this node's \
         data directory away and start the node again: it copies the state from the others"
    )
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it so")]
fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests;
