//! Well-behaved clients that must be served while other clients misbehave.

use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, Session, SessionOptions};
use dsync::queue::{Job, Producer};
use dsync_core::node::Role;
use dsync_harness::cache::CacheTestClient;
use dsync_harness::process::Cluster;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Two clients: one keeps its connection, and the other reconnects for each call.
pub(super) struct WellBehavedClients {
    callers: Vec<JoinHandle<Vec<Duration>>>,
    enough: CancellationToken,
}

impl WellBehavedClients {
    /// Starts both clients, which send requests until `finish` is called.
    pub(super) fn start(cluster: &Cluster, role: Role) -> Self {
        let enough = CancellationToken::new();
        let callers = [false, true].map(|anew| {
            let enough = enough.clone();
            let name = if anew { "new" } else { "old" };
            let endpoints: Vec<String> =
                cluster.nodes.iter().map(|node| node.listen.clone()).collect();
            let dial = move || dsync_harness::process::cluster::client_of(endpoints.clone(), name);
            tokio::spawn(async move {
                let mut client = dial();
                let mut took = Vec::new();
                while took.is_empty() || !enough.is_cancelled() {
                    if anew {
                        client = dial();
                    }
                    let begun = Instant::now();
                    let done = call(&client, role, name).await;
                    done.unwrap_or_else(|why| panic!("good call {} failed: {why}", took.len()));
                    took.push(begun.elapsed());
                    sleep(Duration::from_millis(10)).await;
                }
                took
            })
        });
        Self { callers: callers.into(), enough }
    }

    /// Stops the clients, and returns their call counts and p99 latencies. Panics if a call failed.
    pub(super) async fn finish(self) -> String {
        self.enough.cancel();
        let mut said = Vec::new();
        for (who, caller) in ["connected", "connecting"].iter().zip(self.callers) {
            let mut took = caller.await.unwrap();
            took.sort_unstable();
            let p99 = took[took.len() * 99 / 100];
            said.push(format!("{} {who}, p99 {p99:?}", took.len()));
        }
        said.join("; ")
    }
}

/// Performs one write for `role`: a full lock cycle, a push or a set.
pub(super) async fn call(client: &Client, role: Role, name: &str) -> Result<(), String> {
    match role {
        Role::Lock => {
            let options = SessionOptions::new(name).ttl(Duration::from_secs(60));
            let session = Session::open(client, options).await.map_err(|e| e.to_string())?;
            let how = Acquire::exclusive().wait(Duration::from_secs(5));
            let guard = session.acquire(name, &how).await.map_err(|e| e.to_string())?;
            guard.release().await.map_err(|e| e.to_string())?;
            session.close().await.map_err(|e| e.to_string())
        }
        Role::Queue => {
            let producer = Producer::new(client, name).map_err(|e| e.to_string())?;
            producer.push(Job::new("x")).await.map(drop).map_err(|e| e.to_string())
        }
        Role::Cache => {
            let user = CacheTestClient::new(client.clone());
            user.set(name, "x").await.map(drop).map_err(|e| e.to_string())
        }
    }
}
