//! A workload for real lock nodes, whose history is checked at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Mix, wait_for_no_leftovers, watch, work};
use crate::history::{Recorder, Report, SharedHistory, Us};
use crate::process::Cluster;

const CLIENTS: u32 = 8;
/// Extra time after the longest lease, by which the locks and sessions of departed clients must be
/// gone.
const ALL_OVER: Duration = Duration::from_secs(4);

/// The running lock clients and their recorded history.
#[derive(Debug)]
pub struct Load {
    /// Records the clients' observations and the injected faults.
    pub recorder: SharedHistory,
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
    watcher: JoinHandle<()>,
}

impl Load {
    /// Starts the clients. Each of `faults` must happen before the run ends.
    pub fn start(cluster: &Cluster, seed: u64, mix: Mix, faults: &[&str]) -> Self {
        let recorder = Recorder::on_real_time();
        recorder.set_lock_delay_ms(1_000);
        for fault in faults {
            recorder.require_fault(fault);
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

    /// Returns the number of grants so far.
    pub fn grants(&self) -> usize {
        Report::of(&self.recorder.history()).grants
    }

    /// Returns the current time, to mark the start of a fault.
    pub fn now(&self) -> Us {
        self.recorder.now()
    }

    /// Waits for a leader, and then records the fault as an outage from `begin` until now.
    pub async fn record_recovery(&self, cluster: &Cluster, fault: &str, begin: Us) {
        cluster.wait_for_leader().await;
        self.recorder.fired(fault);
        self.recorder.record_outage(begin);
    }

    /// Stops the workers, waits for the nodes to converge, and checks the history.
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
        self.recorder
            .record_leftovers(wait_for_no_leftovers(&cluster.client("asker"), patience).await);
        cluster.wait_for_convergence().await;
        let report = self.recorder.history().assert();
        println!("{report}");
        report
    }
}
