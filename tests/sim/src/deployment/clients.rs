//! The clients of a simulated deployment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::{AdminRequest, LockRequest};
use dsync::{CallOptions, Client};
use dsync_core::node::Role;
use dsync_core::{Code, Fault, lock, queue};
use futures::FutureExt as _;
use tokio::time::sleep;
use turmoil::Sim;

use crate::cluster::recorder;
use crate::hosts::{CLIENTS, Hosts, spawn_clients};
use dsync_harness::cache::journal::Journal;
use dsync_harness::cache::test_client::CacheTestClient;
use dsync_harness::history::SharedHistory;
use dsync_harness::jobs::test_client::job;
use dsync_harness::load::holdings::name;
use dsync_harness::{jobs, load};

const PAUSE: Duration = Duration::from_millis(100);

/// Makes one write to a role, with the default timeout. `id` must be unique.
async fn write(client: &Client, role: Role, id: usize) -> Result<(), Fault> {
    let client = client.clone();
    let key = format!("probe-{id}");
    match role {
        Role::Lock => {
            let owner = name(&key);
            let meta = String::new();
            let command =
                lock::Command::OpenSession { ttl_ms: 60_000, owner, meta, ephemeral: false };
            let key = lock::RequestKey::Detached(u128::try_from(id).expect("it fits") + 1);
            let request = LockRequest::Do(lock::Request { key, first_outstanding: 0, command });
            client.lock(request, CallOptions::default()).await?.result.map(drop)
        }
        Role::Queue => {
            let push = queue::Command::push(vec![job(&key, "x")]);
            let queue = jobs::QueueTestClient::new(client, "probes");
            queue.try_execute(push, Duration::ZERO, None).await.map(drop)
        }
        Role::Cache => CacheTestClient::new(client).set(&key, "x").await.map(drop),
    }
}

/// Founds the cluster, and finishes when every role has served.
pub(super) fn initialize_cluster(sim: &mut Sim<'_>, hosts: &Hosts) {
    let client = hosts.client("operator");
    sim.client("operator", async move {
        let init = async || client.admin(AdminRequest::Init, CallOptions::default()).await?.result;
        while init().await.is_err_and(|fault| fault.code != Code::Conflict) {
            sleep(PAUSE).await;
        }
        for role in Role::ALL {
            while write(&client, role, 0).await.is_err() {
                sleep(PAUSE).await;
            }
        }
        Ok(())
    });
}

/// Fails the run unless that node serves several writes to every role in a row.
pub(super) fn require_service(sim: &mut Sim<'_>, hosts: &Hosts, at: usize) {
    let host = format!("probe-{at}");
    let probes = Role::ALL.map(|role| {
        let client = hosts.client_at(&host, at);
        let probe = async move {
            for round in 1..=4 {
                let result = write(&client, role, 10 * at + round).await;
                assert!(result.is_ok(), "node {at} does not serve the {role} role: {result:?}");
                sleep(Duration::from_secs(1)).await;
            }
        };
        probe.boxed_local()
    });
    spawn_clients(sim, &host, probes.into());
}

/// Overwrites a few large values, faster than a slow disk can follow, until `bytes` are written.
pub(super) fn write_in_bulk(sim: &mut Sim<'_>, hosts: &Hosts, bytes: usize) {
    const KEYS: usize = 4;
    const VALUE_BYTES: usize = 400_000;
    let writers = (0..KEYS).map(|key| {
        let client = CacheTestClient::new(hosts.client("bulk"));
        let writer = async move {
            let key = format!("bulk-{key}");
            let value = "x".repeat(VALUE_BYTES);
            for _ in 0..bytes / KEYS / VALUE_BYTES {
                sleep(PAUSE).await;
                while client.set(&key, &value).await.is_err() {
                    sleep(PAUSE).await;
                }
            }
        };
        writer.boxed_local()
    });
    spawn_clients(sim, "bulk", writers.collect());
}

/// Clients of all roles, whose histories go to the usual checkers.
pub(super) struct Workload {
    locks: SharedHistory,
    stop_locks: Arc<AtomicBool>,
    cache: Arc<load::cache::Work>,
}

impl Workload {
    pub(super) fn start(sim: &mut Sim<'_>, hosts: &Hosts, seed: u64) -> Self {
        let lock_mix = load::Mix { ttl_ms: 15_000, locks: 4, ..crate::Setup::new(seed).mix };
        let cache_mix = load::cache::Mix { pause_ms: 300, ..crate::CacheSetup::new(seed).mix };
        let journal = Journal::new(|| turmoil::sim_elapsed().unwrap_or_default());
        let this = Self {
            locks: recorder(&Arc::default(), lock_mix),
            stop_locks: Arc::default(),
            cache: Arc::new(load::cache::Work { journal, ..Default::default() }),
        };
        // The checker's limits on latency assume fast disks. `require_service` checks progress instead.
        this.locks.record_outage_until(0, u64::from(u32::MAX));
        this.locks.fired("slow disk");
        let mut clients = Vec::new();
        for number in 0..3 {
            let history = Arc::clone(&this.locks);
            let stop = Arc::clone(&this.stop_locks);
            let client = hosts.client(CLIENTS);
            clients.push(load::work(client, history, number, seed, lock_mix, stop).boxed_local());
            let nodes =
                (0..hosts.nodes()).map(|at| CacheTestClient::new(hosts.client_at(CLIENTS, at)));
            let work = load::cache::work(
                number,
                seed,
                cache_mix,
                nodes.collect(),
                Arc::clone(&this.cache),
            );
            clients.push(work.boxed_local());
        }
        clients.push(process_jobs(hosts.client(CLIENTS), seed).boxed_local());
        spawn_clients(sim, CLIENTS, clients);
        this
    }

    pub(super) fn stop(&self) {
        self.stop_locks.store(true, Ordering::Relaxed);
        self.cache.stop.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) {
        self.locks.history().assert();
        let violations = self.cache.journal.violations();
        assert!(violations.is_empty(), "{violations:#?}");
    }
}

/// Pushes and processes jobs, and fails the run if one is lost or leased twice.
async fn process_jobs(client: Client, seed: u64) {
    let queue = name("work");
    let pause = Duration::from_secs(3);
    let mix = load::jobs::Mix { producers: 1, consumers: 4, jobs: 25, rough: false, pause };
    load::jobs::Load::start(|_| client.clone(), &queue, seed, mix)
        .finish_and_check(&client, &queue, true)
        .await;
}
