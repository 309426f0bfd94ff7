//! Corrupts the files of a simulated node.

use std::path::Path;

use dsd::raft::storage::fs::{SimFs, read_all};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Damages a disk in a way that is drawn from the seed.
pub(super) fn damage(disk: &SimFs, seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let files = disk.files();
    let newest = |part: &str| {
        let within = files.iter().filter(|file| file.to_string_lossy().contains(part));
        within.max().cloned()
    };
    match random.random_range(0..4) {
        0 => newest("/log/log-")
            .into_iter()
            .for_each(|file| truncate_randomly(disk, &file, &mut random)),
        1 => newest("/snapshots/snap-")
            .into_iter()
            .for_each(|file| truncate_randomly(disk, &file, &mut random)),
        2 => newest("/log/log-").into_iter().for_each(|file| remove(disk, &file)),
        _ => {
            let Some(file) = files.get(random.random_range(0..files.len().max(1))) else { return };
            flip_random_bit(disk, file, &mut random);
        }
    }
}

/// Flips a bit in each log segment of a running node, which may later read them for a follower.
pub(super) fn corrupt_log(disk: &SimFs, seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    for file in disk.files().iter().filter(|file| file.to_string_lossy().contains("/log/log-")) {
        flip_random_bit(disk, file, &mut random);
    }
}

fn flip_random_bit(disk: &SimFs, file: &Path, random: &mut SmallRng) {
    let length = read_all(disk, file).map_or(0, |bytes| bytes.len());
    if length > 0 {
        let at = random.random_range(0..length);
        disk.flip_bit(file, at, random.random_range(0..8)).expect("the byte is there");
    }
}

fn remove(disk: &SimFs, file: &Path) {
    dsd::raft::storage::fs::Fs::remove(disk, file).expect("the file is there");
}

fn truncate_randomly(disk: &SimFs, file: &Path, random: &mut SmallRng) {
    let bytes = read_all(disk, file).expect("the file is there");
    let length = random.random_range(0..bytes.len().max(1));
    disk.overwrite_file(file, bytes.get(..length).unwrap_or_default());
}
