//! `dsd demo`: a guided tour of a real cluster.
//!
//! It starts three lock nodes, three queue nodes and three cache nodes in this process, each with
//! its own thread, port and files. Everything else uses the normal client library. All printed
//! results and times are real. If a step fails, the tour ends with its name and exit code 1.

mod cluster;
mod coherence;
mod contend;
mod crash;
mod deadlock;
mod fencing;
mod jobs;
mod narration;
mod peers;
mod readers;
mod retries;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use dsync::cache::CacheError;
use dsync::lock::{LockError, Session, SessionOptions};
use dsync::net::TcpNetwork;
use dsync::queue::QueueError;
use dsync::{Client, ClientConfig, Fault};
use tokio::time::Instant;

use self::cluster::Cluster;
use self::narration::Narrator;
use crate::app::dev::DataDir;
use crate::app::run::Signals;
use crate::app::{exit, report};
use crate::telemetry::Recent;

/// Timeout of one step, much longer than needed.
const STEP_LIMIT: Duration = Duration::from_secs(30);

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct StepError(String);

impl StepError {
    fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

impl From<LockError> for StepError {
    fn from(error: LockError) -> Self {
        Self(error.to_string())
    }
}

impl From<QueueError> for StepError {
    fn from(error: QueueError) -> Self {
        Self(error.to_string())
    }
}

impl From<CacheError> for StepError {
    fn from(error: CacheError) -> Self {
        Self(error.to_string())
    }
}

impl From<Fault> for StepError {
    fn from(fault: Fault) -> Self {
        Self(fault.to_string())
    }
}

/// The clusters and clients that the steps use.
#[derive(Debug)]
struct Stage {
    cluster: Cluster,
    queues: Cluster,
    caches: Cluster,
    client: Client,
}

impl Stage {
    /// Opens a session for one of the actors, on the shared client.
    async fn session(&self, owner: &str, ttl: Duration) -> Result<Session, StepError> {
        Ok(Session::open(&self.client, SessionOptions::new(owner).ttl(ttl)).await?)
    }
}

/// Runs the tour; exit code 0 if every step succeeded.
pub async fn run(recent: Recent) -> ExitCode {
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => {
            report::print_failure(format_args!("cannot listen for signals: {error}"));
            return exit::INTERNAL.into();
        }
    };
    let data = DataDir::new(None);
    let mut narrator = Narrator::new();
    let told = tokio::select! {
        told = Box::pin(tour(&mut narrator, &data, &recent)) => told,
        signal = signals.next() => {
            report::print_failure(format_args!("stopped by {signal}"));
            return ExitCode::from(130);
        }
    };
    match told {
        Ok(()) => {
            narrator.end();
            ExitCode::SUCCESS
        }
        Err(broken) => {
            report::print_failure(format_args!(
                "{} failed: {broken}",
                narrator.describe_position()
            ));
            for line in recent.warnings().iter().rev().take(5).rev() {
                report::print_failure(format_args!("recent log line: {line}"));
            }
            exit::UNHEALTHY.into()
        }
    }
}

async fn tour(narrator: &mut Narrator, data: &DataDir, recent: &Recent) -> Result<(), StepError> {
    let mut stage = with_step_timeout(Box::pin(start_clusters(narrator, data, recent))).await?;
    with_step_timeout(Box::pin(contend::run_contention_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(readers::run_shared_lock_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(deadlock::run_deadlock_step(&stage, narrator))).await?;
    let killed =
        with_step_timeout(Box::pin(crash::run_leader_kill_step(&mut stage, narrator))).await?;
    with_step_timeout(Box::pin(fencing::run_fencing_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(crash::run_restart_step(&mut stage, narrator, killed))).await?;
    with_step_timeout(Box::pin(jobs::run_job_failover_step(&mut stage, narrator))).await?;
    with_step_timeout(Box::pin(retries::run_retry_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(coherence::run_coherence_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(coherence::kill_cache_leader(&mut stage, narrator))).await?;
    with_step_timeout(Box::pin(peers::run_cluster_status_step(&stage, narrator))).await?;
    with_step_timeout(Box::pin(stage.caches.stop())).await?;
    with_step_timeout(Box::pin(stage.queues.stop())).await?;
    with_step_timeout(Box::pin(stage.cluster.stop())).await
}

/// Runs a step with a timeout.
async fn with_step_timeout<T>(
    step: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    tokio::time::timeout(STEP_LIMIT, step).await.unwrap_or_else(|_| {
        Err(StepError::new(format!("it did not finish within {} s", STEP_LIMIT.as_secs())))
    })
}

async fn start_clusters(
    narrator: &mut Narrator,
    data: &DataDir,
    recent: &Recent,
) -> Result<Stage, StepError> {
    narrator.begin_step("A cluster of three lock nodes, three queue nodes and three cache nodes");
    let begun = Instant::now();
    let [cluster, queues, caches] = cluster::start(data.path(), recent).await?;
    let all = [&cluster, &queues, &caches];
    for (name, address) in all.into_iter().flat_map(Cluster::nodes) {
        narrator.print_action_result(format_args!("{name} is listening"), address);
    }
    narrator
        .print_action_result("data directory (removed when the demo ends)", data.path().display());
    for leader in [
        cluster.wait_for_leader().await?,
        queues.wait_for_leader().await?,
        caches.wait_for_leader().await?,
    ] {
        narrator.print_action_result(
            format_args!("{} is elected in term {}", leader.node, leader.term),
            narration::since(begun),
        );
    }
    let config = ClientConfig {
        endpoints: cluster.nodes().into_iter().map(|(_, address)| address).collect(),
        connect_timeout: Duration::from_secs(1),
        name: "demo".to_owned(),
    };
    Ok(Stage { cluster, queues, caches, client: Client::new(config, Arc::new(TcpNetwork)) })
}
