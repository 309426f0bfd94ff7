//! A file system in memory that can fail like a disk.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dsync_core::collections::vec_map::{VecMap, VecSet};
use dsync_core::raft::disk_space::Space;
use parking_lot::Mutex;

use super::{Fs, FsFile, FsLock};

mod damage;

pub use damage::Image;

/// What remains of unsynced writes and names after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// All unsynced data survives, because only the process was killed.
    Process,
    /// No unsynced data survives, because the machine lost power before any of it reached the disk.
    Power,
    /// Some 64-byte blocks and some names survive, selected by this seed, because the machine lost
    /// power while it was writing them back.
    Scattered(u64),
}

/// Files in memory with a durable and a volatile state.
///
/// A clone is the same file system. Handles that were open at a crash fail afterwards.
#[derive(Debug, Clone, Default)]
pub struct SimFs(Arc<Mutex<State>>);

#[derive(Debug, Default, Clone)]
struct State {
    inodes: VecMap<u64, Inode>,
    /// The directory entries that programs see.
    names: VecMap<PathBuf, u64>,
    /// Names that survive a power failure.
    durable_names: VecMap<PathBuf, u64>,
    /// Created folders, and whether they survive a power failure. All others have always existed.
    folders: VecMap<PathBuf, bool>,
    locks: VecSet<PathBuf>,
    next_inode: u64,
    generation: u64,
    written: u64,
    syncs: u64,
    power_cut_at: Option<u64>,
    full_at: Option<u64>,
    /// Maximum total size of all files.
    capacity: Option<u64>,
    fail_sync_at: Option<u64>,
    hangs: Duration,
}

#[derive(Debug, Default, Clone)]
struct Inode {
    /// The content, as programs see it.
    current: Vec<u8>,
    /// The content that survives a power failure.
    durable: Vec<u8>,
    /// The range in which the two may differ, so that a sync only copies written data.
    dirty: Range<usize>,
    /// An fsync failed: the system has dropped the dirty pages, and a later fsync does not report
    /// them.
    sync_lost: bool,
}

const BLOCK: usize = 64;

impl Inode {
    fn grow(&mut self, len: usize) {
        let before = self.current.len();
        if before < len {
            self.current.resize(len, 0);
            self.mark_dirty(before..len);
        }
    }

    fn mark_dirty(&mut self, range: Range<usize>) {
        self.dirty = if self.dirty.is_empty() {
            range
        } else {
            self.dirty.start.min(range.start)..self.dirty.end.max(range.end)
        };
    }

    /// Copies the current content to the durable one.
    fn write_back(&mut self) {
        let len = self.current.len();
        self.durable.resize(len, 0);
        let dirty = self.dirty.start.min(len)..self.dirty.end.min(len);
        let halves = (self.durable.get_mut(dirty.clone()), self.current.get(dirty));
        if let (Some(old), Some(new)) = halves {
            old.copy_from_slice(new);
        }
        self.dirty = 0..0;
    }
}

impl SimFs {
    /// Creates an empty file system.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the total number of bytes written so far.
    pub fn written(&self) -> u64 {
        self.0.lock().written
    }

    /// Returns the total number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Cuts the power after this many more bytes: the write that reaches the limit is incomplete,
    /// and all operations fail until [`SimFs::crash`].
    pub fn cut_power_after(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.power_cut_at = Some(state.written + bytes);
    }

    /// Limits the free space to this many bytes; `None` removes the limit.
    pub fn limit_free_space(&self, bytes: Option<u64>) {
        let mut state = self.0.lock();
        state.full_at = bytes.map(|n| state.written + n);
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, capacity: u64) {
        self.0.lock().capacity = Some(capacity);
    }

    /// Makes the `nth` sync of a file from now on (1 is the next) fail once with EIO.
    pub fn fail_sync(&self, nth: u64) {
        let mut state = self.0.lock();
        state.fail_sync_at = Some(state.syncs + nth);
    }

    /// Adds `by` to the duration of each sync, for callers that simulate the delay.
    pub fn set_sync_delay(&self, by: Duration) {
        self.0.lock().hangs = by;
    }

    /// Simulates the end of the process, or also of the machine. Closes all files, releases all
    /// locks, and resets the configured faults. Drop the code that ran on it before.
    pub fn crash(&self, crash: Crash) {
        let mut state = self.0.lock();
        state.generation += 1;
        state.locks.clear();
        state.power_cut_at = None;
        state.full_at = None;
        state.fail_sync_at = None;
        state.hangs = Duration::ZERO;
        let mut dice = match crash {
            Crash::Process => return,
            Crash::Power => None,
            Crash::Scattered(seed) => Some(SplitMix(seed)),
        };
        for inode in state.inodes.values_mut() {
            inode.current = content_after_power_failure(inode, dice.as_mut());
            inode.durable.clone_from(&inode.current);
            inode.dirty = 0..0;
            inode.sync_lost = false;
        }
        // The names of a folder survive together or not at all, like in a journal transaction.
        if !dice.as_mut().is_some_and(SplitMix::next_bool) {
            state.names = state.durable_names.clone();
        }
        state.lose_folders();
        state.durable_names = state.names.clone();
        let used: VecSet<u64> = state.names.values().copied().collect();
        state.inodes.retain(|id, _| used.contains(id));
    }

    fn with_state_of_generation<T>(
        &self,
        generation: u64,
        f: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.0.lock();
        let cut = state.power_cut_at.is_some_and(|at| state.written >= at);
        if cut || state.generation != generation {
            return Err(io::Error::other("the simulated machine lost power"));
        }
        f(&mut state)
    }

    fn now<T>(&self, f: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let generation = self.0.lock().generation;
        self.with_state_of_generation(generation, f)
    }

    fn file(&self, inode: u64, generation: u64) -> Box<dyn FsFile> {
        Box::new(SimFile { fs: self.clone(), inode, generation })
    }
}

const fn not_found() -> io::ErrorKind {
    io::ErrorKind::NotFound
}

/// Returns the content of a file after a power failure: the durable content with some randomly
/// selected blocks of the current one.
fn content_after_power_failure(inode: &Inode, dice: Option<&mut SplitMix>) -> Vec<u8> {
    let Some(dice) = dice else { return inode.durable.clone() };
    let mut left = inode.durable.clone();
    if !inode.sync_lost && inode.current.len() != left.len() && dice.next_bool() {
        left.resize(inode.current.len(), 0);
    }
    for (old, new) in left.chunks_mut(BLOCK).zip(inode.current.chunks(BLOCK)) {
        if !inode.sync_lost && old != new && dice.next_bool() {
            old.iter_mut().zip(new).for_each(|(old, new)| *old = *new);
        }
    }
    left
}

/// A splitmix64 generator, which is portable and random enough for choosing what a crash loses.
struct SplitMix(u64);

impl SplitMix {
    fn next_bool(&mut self) -> bool {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) & 1 == 1
    }
}

impl State {
    fn create_inode(&mut self, path: &Path) -> u64 {
        self.next_inode += 1;
        let id = self.next_inode;
        self.inodes.insert(id, Inode::default());
        self.names.insert(path.to_path_buf(), id);
        id
    }

    /// Removes folders whose names did not reach the disk, with their content.
    fn lose_folders(&mut self) {
        let lost: Vec<PathBuf> =
            self.folders.iter().filter(|(_, kept)| !**kept).map(|(dir, _)| dir.clone()).collect();
        let is_lost = |path: &PathBuf| lost.iter().any(|dir| path.starts_with(dir));
        self.names.retain(|path, _| !is_lost(path));
        self.folders.retain(|dir, _| !is_lost(dir));
    }

    fn inode_mut(&mut self, path: &Path) -> io::Result<&mut Inode> {
        let id = self.names.get(path).copied().ok_or_else(not_found)?;
        self.inode_by_id(id)
    }

    fn inode_by_id(&mut self, id: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&id).ok_or_else(|| not_found().into())
    }

    /// Returns how many bytes can be written to file `id` at `offset`, if the capacity is limited.
    fn room_in(&self, id: u64, offset: u64) -> Option<u64> {
        let free = self.capacity?.saturating_sub(self.used_bytes());
        let length = self.inodes.get(&id).map_or(0, |inode| inode.current.len());
        Some(u64::try_from(length).ok()?.saturating_add(free).saturating_sub(offset))
    }

    fn used_bytes(&self) -> u64 {
        let files: VecSet<u64> = self.names.values().copied().collect();
        let sizes = files.iter().filter_map(|id| self.inodes.get(id));
        sizes.map(|inode| u64::try_from(inode.current.len()).unwrap_or(u64::MAX)).sum()
    }

    /// Writes as much as the power and the free space allow.
    fn write(&mut self, id: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
        let wanted = u64::try_from(bytes.len()).map_err(io::Error::other)?;
        let room = self.full_at.map_or(wanted, |at| at.saturating_sub(self.written));
        let room = self.room_in(id, offset).map_or(room, |most| most.min(room));
        let power = self.power_cut_at.map_or(wanted, |at| at.saturating_sub(self.written));
        let written = wanted.min(room).min(power);
        self.written += written;
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let count = usize::try_from(written).map_err(io::Error::other)?;
        let inode = self.inode_by_id(id)?;
        inode.grow(start + count);
        inode.mark_dirty(start..start + count);
        let target = inode.current.iter_mut().skip(start);
        bytes.iter().take(count).zip(target).for_each(|(new, old)| *old = *new);
        if power <= room && power < wanted {
            return Err(io::Error::other("the simulated machine lost power"));
        }
        if written < wanted {
            return Err(io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error()));
        }
        Ok(())
    }
}

impl Fs for SimFs {
    fn is_simulated(&self) -> bool {
        true
    }

    /// The first folder below the root is treated as a mounted disk.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.now(|state| {
            for one in dir.ancestors().filter(|one| one.components().count() > 2) {
                state.folders.get_or_default(one.to_path_buf());
            }
            Ok(())
        })
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.now(|state| {
            if state.names.contains_key(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            Ok((state.create_inode(path), state.generation))
        })
        .map(|(id, generation)| self.file(id, generation))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.now(|state| {
            let id = state.names.get(path).copied().ok_or_else(not_found)?;
            Ok((id, state.generation))
        })
        .map(|(id, generation)| self.file(id, generation))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.now(|state| {
            let id = state.names.remove(from).ok_or_else(not_found)?;
            state.names.insert(to.to_path_buf(), id);
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.now(|state| state.names.remove(path).map(|_| ()).ok_or_else(|| not_found().into()))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.now(|state| {
            let inside = state.names.keys().filter_map(|path| path.strip_prefix(dir).ok());
            let names = inside.filter_map(|path| path.components().next());
            let names = names.map(|name| name.as_os_str().to_string_lossy().into_owned());
            let names: VecSet<String> = names.collect();
            Ok(names.into_iter().collect())
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.now(|state| {
            state.durable_names.retain(|path, _| path.parent() != Some(dir));
            let inside = state.names.iter().filter(|(path, _)| path.parent() == Some(dir));
            state.durable_names.extend(inside.map(|(path, id)| (path.clone(), *id)));
            let inside =
                state.folders.iter_mut().filter(|(folder, _)| folder.parent() == Some(dir));
            inside.for_each(|(_, kept)| *kept = true);
            Ok(())
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        self.now(|state| {
            if !state.locks.insert(path.to_path_buf()) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(state.generation)
        })
        .map(|generation| {
            let lock = SimLock { fs: self.clone(), path: path.to_path_buf(), generation };
            let lock: Box<dyn FsLock> = Box::new(lock);
            lock
        })
    }

    fn space(&self, _dir: &Path) -> Option<Space> {
        let state = self.0.lock();
        if let Some(total) = state.capacity {
            return Some(Space { free: total.saturating_sub(state.used_bytes()), total });
        }
        let free = state.full_at?.saturating_sub(state.written);
        Some(Space { free, total: 1 << 30 })
    }

    fn hangs(&self) -> Duration {
        self.0.lock().hangs
    }
}

#[derive(Debug)]
struct SimFile {
    fs: SimFs,
    inode: u64,
    generation: u64,
}

impl FsFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        self.fs.with_state_of_generation(self.generation, |state| {
            u64::try_from(state.inode_by_id(self.inode)?.current.len()).map_err(io::Error::other)
        })
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        self.fs.with_state_of_generation(self.generation, |state| {
            let current = &state.inode_by_id(self.inode)?.current;
            let rest = current.get(start..).unwrap_or_default();
            buf.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
            Ok(rest.len().min(buf.len()))
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.fs.with_state_of_generation(self.generation, |state| {
            state.write(self.inode, bytes, offset)
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        self.fs.with_state_of_generation(self.generation, |state| {
            let inode = state.inode_by_id(self.inode)?;
            let before = inode.current.len();
            inode.current.resize(len, 0);
            inode.mark_dirty(before.min(len)..before.max(len));
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.fs.with_state_of_generation(self.generation, |state| {
            state.syncs += 1;
            let fails = state.fail_sync_at == Some(state.syncs);
            let inode = state.inode_by_id(self.inode)?;
            if fails {
                inode.sync_lost = true;
                return Err(io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error()));
            }
            if !inode.sync_lost {
                inode.write_back();
            }
            Ok(())
        })
    }
}

#[derive(Debug)]
struct SimLock {
    fs: SimFs,
    path: PathBuf,
    generation: u64,
}

impl FsLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.fs.0.lock();
        if state.generation == self.generation {
            state.locks.retain(|path| *path != self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_makes_all_writes_and_length_changes_durable() {
        let mut dice = SplitMix(7);
        let mut draw =
            |below: u64| (0..12).fold(0, |sum, _| sum * 2 + u64::from(dice.next_bool())) % below;
        let fs = SimFs::new();
        let file = fs.create(Path::new("f")).unwrap();
        for round in 0..2_000 {
            match draw(4) {
                0 => file.set_len(draw(500)).unwrap(),
                1 => file.sync_data().unwrap(),
                _ => {
                    let bytes = vec![
                        u8::try_from(round % 251).unwrap();
                        1 + usize::try_from(draw(40)).unwrap()
                    ];
                    file.write_at(&bytes, draw(500)).unwrap();
                }
            }
            if draw(3) == 0 {
                file.sync_data().unwrap();
                let state = fs.0.lock();
                assert!(state.inodes.values().all(|inode| inode.current == inode.durable));
            }
        }
    }
}
