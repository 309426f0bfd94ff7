//! The state in a snapshot, as openraft passes it between the machine and the network.

use std::io;

use bytes::Bytes;

use super::{Stored, Written};

/// The bytes of a snapshot.
pub(in crate::raft) enum SnapshotData {
    /// Made for a follower while the disk has no room for it.
    InMemory(Vec<u8>),
    /// It is read on another thread, unless a simulation needs it `in_place`.
    OnDisk { file: Box<Stored>, in_place: bool },
    /// Received from the leader, and not published yet.
    Received(Box<Stored>, Written),
}

impl SnapshotData {
    pub(in crate::raft) fn len(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::OnDisk { file, .. } | Self::Received(file, _) => file.left(),
        }
    }

    /// The piece at `offset`, of at most `most` bytes. Pieces must be asked for in their order.
    pub(in crate::raft) async fn piece(
        self,
        offset: usize,
        most: usize,
    ) -> io::Result<(Self, Bytes)> {
        match self {
            Self::InMemory(bytes) => {
                let piece = bytes.get(offset..bytes.len().min(offset + most));
                let piece = Bytes::copy_from_slice(piece.unwrap_or_default());
                Ok((Self::InMemory(bytes), piece))
            }
            Self::Received(..) => Err(io::Error::other("only a published snapshot is sent")),
            Self::OnDisk { mut file, in_place } => {
                let read = move || {
                    let piece = file.next(most)?;
                    Ok((Self::OnDisk { file, in_place }, piece.into()))
                };
                if in_place {
                    return read();
                }
                tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
            }
        }
    }
}
