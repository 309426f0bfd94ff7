//! Clients at work on real lock nodes, with a history that is checked at the end.
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Mix, left, watch, work};
use crate::history::{Recorder, Report, SharedHistory, Us};
use crate::process::Cluster;

const CLIENTS: u32 = 8;
/// Beyond the longest lease: when everything of clients that are gone must be gone too.
const ALL_OVER: Duration = Duration::from_secs(4);

/// Clients at work, and what they see.
#[derive(Debug)]
pub struct Load {
    /// What they see, and the faults.
    pub recorder: SharedHistory,
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
    watcher: JoinHandle<()>,
}

impl Load {
    /// Starts them. Each of `faults` must come before the end.
    pub fn start(cluster: &Cluster, seed: u64, mix: Mix, faults: &[&str]) -> Self {
        let recorder = Recorder::on_real_time();
        recorder.lock_delay_ms(1_000);
        for fault in faults {
            recorder.wants(fault);
        }
        let stop = Arc::new(AtomicBool::new(false));
        let workers = (0..CLIENTS)
            .map(|number| {
                let client = cluster.client(&format!("worker-{number}"));
                let recorder = Arc::clone(&recorder);
                let stop = Arc::clone(&stop);
                tokio::spawn(work(client, recorder, number, seed, mix, stop))
            })
            .collect();
        let watcher = watch(cluster.client("watcher"), Arc::clone(&stop));
        let watcher = tokio::spawn(async move {
            let granted = watcher.await;
            println!("the log told of {granted} grants, tokens rising");
        });
        Self { recorder, stop, workers, watcher }
    }

    /// Grants so far.
    pub fn grants(&self) -> usize {
        Report::of(&self.recorder.history()).grants
    }

    /// A fault begins.
    pub fn begin(&self) -> Us {
        self.recorder.now()
    }

    /// The fault that began then is over once there is a leader again.
    pub async fn recovered(&self, cluster: &Cluster, fault: &str, begin: Us) {
        cluster.wait_for_leader().await;
        self.recorder.fired(fault);
        self.recorder.outage(begin);
    }

    /// Lets the workers end, waits for the nodes to agree, and checks everything.
    pub async fn finish(self, cluster: &Cluster) -> Report {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            let ended = timeout(Duration::from_secs(90), worker).await;
            ended
                .unwrap_or_else(|_| panic!("a worker does not end"))
                .unwrap_or_else(|e| panic!("{e}"));
        }
        self.watcher.await.unwrap_or_else(|e| panic!("{e}"));
        let patience = Duration::from_millis(Mix::default().ttl_ms) + ALL_OVER;
        self.recorder.remains(left(&cluster.client("asker"), patience).await);
        cluster.wait_for_convergence().await;
        let report = self.recorder.history().assert();
        println!("{report}");
        report
    }
}
