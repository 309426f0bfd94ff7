//! Simulates silent disk corruption, disk images and disk replacement.

use std::io;
use std::path::{Path, PathBuf};

use super::{Inode, SimFs, State, not_found};

/// An image of a disk at one time.
#[derive(Debug, Clone)]
pub struct Image(State);

impl SimFs {
    /// Flips one bit of a file.
    ///
    /// # Errors
    /// `NotFound`: no such file or byte.
    pub fn flip_bit(&self, path: &Path, offset: usize, bit: u8) -> io::Result<()> {
        let mut state = self.0.lock();
        let inode = state.inode_mut(path)?;
        for half in [&mut inode.current, &mut inode.durable] {
            let byte = half.get_mut(offset).ok_or_else(|| io::Error::from(not_found()))?;
            *byte ^= 1 << (bit % 8);
        }
        Ok(())
    }

    /// Replaces the content of a file, durably.
    pub fn overwrite_file(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.0.lock();
        let id = match state.names.get(path) {
            Some(id) => *id,
            None => state.create_inode(path),
        };
        state.durable_names.insert(path.to_path_buf(), id);
        let (current, durable) = (bytes.to_vec(), bytes.to_vec());
        let inode = Inode { current, durable, ..Inode::default() };
        state.inodes.insert(id, inode);
    }

    /// Returns the paths of all files.
    pub fn files(&self) -> Vec<PathBuf> {
        self.0.lock().names.keys().cloned().collect()
    }

    /// Creates an image of the disk.
    pub fn image(&self) -> Image {
        Image(self.0.lock().clone())
    }

    /// Restores an image, while no program uses the disk.
    pub fn restore_image(&self, Image(old): &Image) {
        let mut state = self.0.lock();
        let generation = state.generation.max(old.generation) + 1;
        *state = State { generation, ..old.clone() };
        state.locks.clear();
        state.durable_names = state.names.clone();
    }

    /// Removes everything, like a new disk.
    pub fn wipe(&self) {
        let mut state = self.0.lock();
        let written = state.written;
        let syncs = state.syncs;
        let generation = state.generation + 1;
        let capacity = state.capacity;
        *state = State { generation, written, syncs, capacity, ..State::default() };
    }
}
