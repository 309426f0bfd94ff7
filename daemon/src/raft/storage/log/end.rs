//! The end of the log, stored outside of it to detect a log that was truncated.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::Instant;

/// A position in the log up to which everything is on disk, with a checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// Number of the newest segment.
    pub sequence: u64,
    /// Length of that segment's synced data in bytes.
    pub bytes: usize,
    /// The crc32c of the segment's synced data.
    pub crc: u32,
}

/// Stores the end of the log outside of it. Both methods block.
pub trait LogEndFile: fmt::Debug + Send + Sync + 'static {
    /// Returns the last stored position, or `None` if there is none or another version may have
    /// written to the log since.
    fn known(&self) -> Option<LogEnd>;
    /// Stores a new position. If this fails, the previous one remains valid.
    fn keep(&self, end: LogEnd);
}

/// Updates a [`LogEndFile`] on another thread. An update takes several syncs, which must not delay
/// votes and entries.
#[derive(Debug)]
pub(super) struct EndWriter {
    file: Option<Arc<dyn LogEndFile>>,
    /// Whether the file is updated on the calling thread, because a simulation must stay on one
    /// thread.
    is_simulated: bool,
    pub(super) stored: Option<LogEnd>,
    stored_at: Instant,
    running: Option<JoinHandle<()>>,
}

impl EndWriter {
    pub(super) fn new(file: Option<Arc<dyn LogEndFile>>, is_simulated: bool) -> Self {
        let stored = file.as_ref().and_then(|file| file.known());
        Self { file, is_simulated, stored, stored_at: Instant::now(), running: None }
    }

    /// Returns whether there is a file to update and its last update started at least `age` ago.
    pub(super) fn is_update_due(&self, age: Duration) -> bool {
        self.file.is_some() && self.stored_at.elapsed() >= age
    }

    /// Starts writing `end` to the file. Does nothing if the previous update is still running,
    /// which is safe because an earlier position stays valid.
    pub(super) fn store(&mut self, end: LogEnd) {
        let is_idle = self.running.as_ref().is_none_or(JoinHandle::is_finished);
        let Some(file) = self.file.as_ref().filter(|_| is_idle) else { return };
        (self.stored, self.stored_at) = (Some(end), Instant::now());
        if !self.is_simulated {
            let file = Arc::clone(file);
            let thread = std::thread::Builder::new();
            self.running =
                thread.name("raft-log-end".to_owned()).spawn(move || file.keep(end)).ok();
        }
        if self.running.is_none() {
            file.keep(end);
        }
    }

    /// Blocks until the running update has finished.
    pub(super) fn wait(&mut self) {
        drop(self.running.take().map(JoinHandle::join));
    }
}

impl Drop for EndWriter {
    fn drop(&mut self) {
        self.wait();
    }
}

/// Formats the position as it is stored in the `identity` file.
impl fmt::Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}:{:x}:{:x}", self.sequence, self.bytes, self.crc)
    }
}

impl FromStr for LogEnd {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not the position of a log's end");
        let numbers: Option<Vec<u64>> =
            text.split(':').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        let Some([sequence, bytes, crc]) = numbers.as_deref() else { return Err(bad()) };
        let bytes = usize::try_from(*bytes).map_err(|_| bad())?;
        Ok(Self { sequence: *sequence, bytes, crc: u32::try_from(*crc).map_err(|_| bad())? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_end_round_trips_through_text() {
        let end = LogEnd { sequence: 26, bytes: 4_096, crc: u32::MAX };
        assert_eq!(end.to_string(), "1a:1000:ffffffff");
        assert_eq!(end.to_string().parse(), Ok(end));
        for bad in ["", "1:2", "1:2:3:4", "1:2:g", "1:2:100000000"] {
            assert!(bad.parse::<LogEnd>().is_err(), "{bad:?}");
        }
    }
}
