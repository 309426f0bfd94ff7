//! The active format, and how it is raised.

use std::io;
use std::path::Path;

use dsync_core::compat::format::Format;
use dsync_core::node::ClusterId;
use openraft::storage::RaftLogReader as _;

use super::core::unexpected_response;
use super::{Core, ProposeError};
use crate::raft::state::replica::{Kind, Response, encode, snapshot_format};
use crate::raft::storage::fs::Fs;
use crate::raft::storage::identity::Owner;
use crate::raft::storage::{log, snapshot};
use crate::raft::types::{Entry, EntryPayload};

impl Core {
    /// Returns the active format, which never decreases. Records of later formats must not be
    /// proposed.
    pub fn format(&self) -> Format {
        self.inner.shared.format()
    }

    /// Returns whether the log has given the cluster's counters their origin.
    pub(crate) fn has_origin(&self) -> bool {
        self.inner.shared.machine.lock().origin().is_some()
    }

    /// Returns the higher format that an unapplied log entry will activate, if there is one. Any
    /// later leader may commit that entry, even a leader that does not support the format.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn pending_format(&self) -> Option<Format> {
        if self.format() >= Format::LATEST {
            return None;
        }
        let first = self.log_progress().applied.saturating_add(1);
        let entries = self.inner.entries.clone().try_get_log_entries(first..).await.ok()?;
        entries
            .iter()
            .filter_map(format_activated_by)
            .max()
            .filter(|format| *format > self.format())
    }

    /// Activates a format on all nodes, unless a higher one is active.
    ///
    /// # Errors
    /// See [`Engine::propose`](super::Engine::propose); it is safe to repeat this.
    ///
    /// # Cancel safety
    /// See [`Engine::propose`](super::Engine::propose).
    pub(crate) async fn set_format(&self, format: Format) -> Result<(), ProposeError> {
        match self.write(encode(Kind::Format, &format)?).await? {
            Response::Noted => Ok(()),
            Response::Command(_) | Response::Restore(_) => Err(unexpected_response()),
        }
    }
}

/// Returns the highest format in the data directory of a stopped node, including one that an
/// uncommitted entry would activate. Changes no file. Blocks.
///
/// # Errors
/// Fails if the snapshot or the log cannot be read.
pub(crate) fn stored_format(fs: &dyn Fs, dir: &Path, owner: &Owner) -> io::Result<Format> {
    let mut format = owner.cluster.map_or(Format::FIRST, ClusterId::format);
    match snapshot::open_newest(fs, &dir.join("snapshots")) {
        Ok(Some(newest)) => format = format.max(snapshot_format(newest.into_source())?),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Ok(None) | Err(_) => {}
    }
    let folder = dir.join("log");
    if log::holds_log(fs, &folder)? {
        let (_, entries) = log::read_entries_offline(fs, &folder, owner.log)?;
        format = entries.iter().filter_map(format_activated_by).fold(format, Format::max);
    }
    Ok(format)
}

/// Returns the format that an entry activates.
fn format_activated_by(entry: &Entry) -> Option<Format> {
    let EntryPayload::Normal(proposal) = &entry.payload else { return None };
    let Ok((Kind::Format, rest)) = postcard::take_from_bytes(&proposal.data) else { return None };
    postcard::from_bytes(rest).ok()
}
