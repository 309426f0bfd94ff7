//! Short file system calls, such as `statfs`, for threads that must keep serving if a disk hangs.
//!
//! Each call runs on its own thread. While it hangs, callers get the previous result.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long [`DiskProbe::fresh_or_last_result`] waits for a call.
const TIMEOUT: Duration = Duration::from_millis(200);

/// One kind of call, with its latest result for each path. At most one call for a path runs at a
/// time.
#[derive(Debug)]
pub(crate) struct DiskProbe<T>(Mutex<BTreeMap<PathBuf, watch::Sender<Latest<T>>>>);

#[derive(Debug)]
struct Latest<T> {
    result: Option<T>,
    is_running: bool,
}

impl<T: Clone + Send + Sync + 'static> DiskProbe<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the previous result at once, and starts `call` for the next one. This suits callers
    /// that ask regularly.
    pub(crate) fn last_result_and_refresh(
        &self,
        path: &Path,
        call: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        self.refresh(path, call).borrow().result.clone()
    }

    /// Returns the result of `call`, or the previous one if the disk is slow.
    pub(crate) async fn fresh_or_last_result(
        &self,
        path: &Path,
        call: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let mut latest = self.refresh(path, call);
        drop(tokio::time::timeout(TIMEOUT, latest.wait_for(|it| !it.is_running)).await);
        latest.borrow().result.clone()
    }

    /// Starts `call`, unless one for `path` is still running.
    fn refresh(
        &self,
        path: &Path,
        call: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> watch::Receiver<Latest<T>> {
        let unknown = || watch::Sender::new(Latest { result: None, is_running: false });
        let latest = self.0.lock().entry(path.to_owned()).or_insert_with(unknown).clone();
        if latest.send_if_modified(|it| !std::mem::replace(&mut it.is_running, true)) {
            let path = path.to_owned();
            let sender = latest.clone();
            let thread = std::thread::Builder::new().name("disk-probe".to_owned());
            let record = move || {
                sender.send_replace(Latest { result: call(&path), is_running: false });
            };
            if thread.spawn(record).is_err() {
                latest.send_modify(|it| it.is_running = false);
            }
        }
        latest.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn the_previous_result_is_returned_while_a_call_hangs() {
        let probe = DiskProbe::new();
        let path = Path::new("disk");
        while probe.fresh_or_last_result(path, |_| Some(1)).await.is_none() {}

        let (release, hang) = mpsc::sync_channel(1);
        assert_eq!(probe.fresh_or_last_result(path, move |_| hang.recv().ok()).await, Some(1));
        assert_eq!(probe.last_result_and_refresh(path, |_| Some(3)), Some(1));
        assert_eq!(
            probe.fresh_or_last_result(path, |_| Some(3)).await,
            Some(1),
            "no second call is started"
        );

        release.send(2).unwrap();
        let mut latest = probe.0.lock()[path].subscribe();
        assert_eq!(latest.wait_for(|it| !it.is_running).await.unwrap().result, Some(2));
    }
}
