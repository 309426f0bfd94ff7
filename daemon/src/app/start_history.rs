//! Records the starts of a node since its last clean shutdown, so that the doctor can see a crash loop.
//!
//! The record is only informative, so it is not synced, and errors are ignored.

use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::config::NodeConfig;
use dsync_core::problem::restarts::Start;

use crate::telemetry::wall_ms;

/// Maximum number of start times to keep.
const STARTS_MAX: usize = 1_000;

fn start_history_path(config: &NodeConfig) -> PathBuf {
    Path::new(&config.data_dir).join("starts")
}

/// Records that the node has started now. Returns the latest starts since the last clean shutdown.
pub(super) fn record_start(config: &NodeConfig) -> Vec<Start> {
    let earlier = fs::read_to_string(start_history_path(config)).unwrap_or_default();
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let mut starts: Vec<Start> = earlier.lines().filter_map(Start::parse).collect();
    starts.push(Start { at_ms: wall_ms(), boot_id: boot_id.trim().to_owned() });
    starts.drain(..starts.len().saturating_sub(STARTS_MAX));
    let history: String = starts.iter().map(Start::to_line).collect();
    drop(fs::write(start_history_path(config), history));
    starts
}

/// Deletes the recorded starts at a clean shutdown. Uses a separate thread because the disk may
/// hang.
pub(super) fn clear(config: &NodeConfig) {
    let file = start_history_path(config);
    std::thread::spawn(|| fs::remove_file(file));
}
