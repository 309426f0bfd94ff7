//! The state in a snapshot, as openraft passes it between the machine and the network.

use std::io;

use bytes::Bytes;

use super::{Stored, Written};

/// The bytes of a snapshot.
pub(crate) enum SnapshotData {
    /// A snapshot built in memory, because the stored one is unreadable and could not be replaced.
    /// An empty vector is a placeholder for when openraft only needs the metadata.
    InMemory(Vec<u8>),
    /// A snapshot file. It is read on a blocking thread, unless a simulation sets `in_place`.
    OnDisk { file: Box<Stored>, in_place: bool },
    /// A snapshot that was received from the leader and has not been published yet.
    Received(Box<Stored>, Written),
}

impl SnapshotData {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::OnDisk { file, .. } | Self::Received(file, _) => file.remaining_bytes(),
        }
    }

    /// Reads up to `most` bytes at `offset`. Pieces must be requested in order.
    pub(crate) async fn read_piece(self, offset: usize, most: usize) -> io::Result<(Self, Bytes)> {
        match self {
            Self::InMemory(bytes) => {
                let piece = bytes.get(offset..bytes.len().min(offset + most));
                let piece = Bytes::copy_from_slice(piece.unwrap_or_default());
                Ok((Self::InMemory(bytes), piece))
            }
            Self::Received(..) => {
                Err(io::Error::other("cannot send a received snapshot before it is installed"))
            }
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
