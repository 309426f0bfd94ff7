//! `dsd dev`, with one node of each role.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::TempDir;

use super::binaries;
use super::panics;
use super::ports::Ports;

/// A `dsd dev` process with one node of each role. Dropping it kills the process.
#[derive(Debug)]
pub struct Dev {
    /// Address of the lock node.
    pub lock: String,
    /// Address of the queue node.
    pub queue: String,
    /// Address of the cache node.
    pub cache: String,
    child: Child,
    log: Arc<Mutex<String>>,
    _folder: TempDir,
    _ports: Ports,
}

impl Dev {
    /// Starts `dsd dev`. Requests that arrive before its nodes have elected leaders wait for them.
    pub fn start() -> Self {
        let mut ports = Ports::claim();
        let [lock, queue, cache] = [ports.take(), ports.take(), ports.take()];
        let folder = TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
        let mut child = Command::new(binaries::dsd())
            .args(["dev", "--ports", &lock.to_string(), "--queue-ports", &queue.to_string()])
            .args(["--cache-ports", &cache.to_string()])
            .env_clear()
            .env("TMPDIR", folder.path())
            .env("RUST_BACKTRACE", "1")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("dsd can be started");
        let log = Arc::<Mutex<String>>::default();
        let lines = BufReader::new(child.stderr.take().expect("its stderr")).lines();
        let all = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                all.lock().push_str(&(line + "\n"));
            }
        });
        let mut said = BufReader::new(child.stdout.take().expect("its stdout")).lines();
        let banner = said.next().and_then(Result::ok);
        assert!(banner.is_some(), "it does not start: {}", log.lock());
        let at = |port: u16| format!("127.0.0.1:{port}");
        let lock = at(lock);
        let queue = at(queue);
        let cache = at(cache);
        Self { lock, queue, cache, child, log, _folder: folder, _ports: ports }
    }

    /// Returns everything that the process has logged.
    pub fn log_contents(&self) -> String {
        self.log.lock().clone()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
        if !std::thread::panicking() {
            panics::assert_none("dsd dev", &self.log_contents());
        }
    }
}
