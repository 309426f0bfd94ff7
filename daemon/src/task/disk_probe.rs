//! Short file system calls, such as `statfs`, from threads that must keep serving if a disk hangs.
//!
//! The call runs on its own thread, and the caller waits for it only briefly. On a healthy disk the
//! caller therefore gets a current result, without having to be async.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a caller waits. This is far below the election timeout.
const PATIENCE: Duration = Duration::from_millis(30);

/// Runs `call` on a new thread, and waits briefly for it to finish.
pub(crate) fn run_and_wait_briefly(call: impl FnOnce() + Send + 'static) {
    run_and_wait(call, PATIENCE);
}

/// Returns false if no thread could be started.
fn run_and_wait(call: impl FnOnce() + Send + 'static, patience: Duration) -> bool {
    let (done, finished) = mpsc::sync_channel::<()>(0);
    let started = std::thread::Builder::new().name("disk-probe".to_owned()).spawn(move || {
        call();
        drop(done);
    });
    finished.recv_timeout(patience).unwrap_or_default();
    started.is_ok()
}

/// One kind of call, with its latest result for each path. At most one call for a path runs at a
/// time.
#[derive(Debug)]
pub(crate) struct DiskProbe<T>(Mutex<BTreeMap<PathBuf, Latest<T>>>);

#[derive(Debug)]
struct Latest<T> {
    result: Option<T>,
    is_running: bool,
    /// Whether the last call took so long that it is pointless to wait for the next one.
    was_slow: bool,
}

impl<T: Clone + Send> DiskProbe<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the result of `call`. If the disk is slow, returns the previous result instead, or
    /// `None` if there is none yet.
    pub(crate) fn get(
        &'static self,
        path: &Path,
        call: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let (is_running, was_slow) =
            self.update(path, |it| (std::mem::replace(&mut it.is_running, true), it.was_slow));
        if !is_running {
            let owned = path.to_owned();
            let record = move || {
                let started = Instant::now();
                let result = call(&owned);
                let was_slow = started.elapsed() > PATIENCE;
                self.update(&owned, |it| *it = Latest { result, is_running: false, was_slow });
            };
            if !run_and_wait(record, if was_slow { Duration::ZERO } else { PATIENCE }) {
                self.update(path, |it| it.is_running = false);
            }
        }
        self.update(path, |it| it.result.clone())
    }

    fn update<R>(&self, path: &Path, change: impl FnOnce(&mut Latest<T>) -> R) -> R {
        let unknown = Latest { result: None, is_running: false, was_slow: false };
        change(self.0.lock().entry(path.to_owned()).or_insert(unknown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_result_is_returned_while_a_call_hangs() {
        static PROBE: DiskProbe<u32> = DiskProbe::new();
        let path = Path::new("disk");
        while PROBE.get(path, |_| Some(1)).is_none() {}
        while PROBE.update(path, |it| it.is_running) {}

        let (release, hang) = mpsc::sync_channel(1);
        assert_eq!(PROBE.get(path, move |_| hang.recv().ok()), Some(1));
        assert_eq!(PROBE.get(path, |_| Some(3)), Some(1), "no second call is started");

        release.send(2).unwrap();
        while PROBE.update(path, |it| it.is_running) {}
        assert_eq!(PROBE.update(path, |it| it.result), Some(2));
    }
}
