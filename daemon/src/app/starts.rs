//! Records the starts of a node since its last clean shutdown, so that the doctor can see a crash loop.
//!
//! The record is only informative, so it is not synced, and errors are ignored.

use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::config::NodeConfig;

use crate::telemetry::wall_ms;

/// How many starts are kept.
const KEPT: usize = 1_000;

fn file(config: &NodeConfig) -> PathBuf {
    Path::new(&config.data_dir).join("starts")
}

/// Adds this start, and returns the times of all.
pub(super) fn record(config: &NodeConfig) -> Vec<u64> {
    let earlier = fs::read_to_string(file(config)).unwrap_or_default();
    let mut starts: Vec<u64> = earlier.lines().flat_map(str::parse).chain([wall_ms()]).collect();
    starts.drain(..starts.len().saturating_sub(KEPT));
    let lines: Vec<_> = starts.iter().map(u64::to_string).collect();
    drop(fs::write(file(config), lines.join("\n")));
    starts
}

/// Forgets them at a clean shutdown, on another thread because the disk may hang.
pub(super) fn clear(config: &NodeConfig) {
    let file = file(config);
    std::thread::spawn(|| fs::remove_file(file));
}
