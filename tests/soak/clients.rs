//! The clients of one soak round, and the checks of their histories.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::cache::CacheTestClient;
use dsync_harness::history::Us;
use dsync_harness::load;
use dsync_harness::load::cache::resp_load::{self, RespClient};
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::dsctl::{Run, run_command};
use dsync_harness::process::{Node, binaries, python};
use dsync_harness::source::root;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::backlog::fill_and_drain;
use super::group::Group;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);

pub(super) struct Clients {
    roles: Vec<RoleClients>,
    backlog: Option<JoinHandle<usize>>,
}

struct RoleClients {
    library: Library,
    visitors: JoinHandle<Run>,
}

/// The Rust clients of one role, whose histories are checked.
enum Library {
    Locks(load::Load),
    Jobs(load::jobs::Load, Name),
    Values(Arc<load::cache::Work>, Vec<JoinHandle<()>>),
}

impl Clients {
    /// Starts the clients of every role. Those of the other protocols run for the time `visit`.
    pub(super) fn start(group: &Group, seed: u64, visit: Duration) -> Self {
        let roles = group.roles.iter().map(|role| RoleClients::start(group, *role, seed, visit));
        let backlog = || tokio::spawn(fill_and_drain(group.cluster.client("backlog"), seed));
        Self { roles: roles.collect(), backlog: group.has_all_roles().then(backlog) }
    }

    fn lock_load(&self) -> Option<&load::Load> {
        self.roles.iter().find_map(|role| {
            if let Library::Locks(load) = &role.library { Some(load) } else { None }
        })
    }

    pub(super) fn begin_fault(&self) -> Us {
        self.lock_load().map_or(0, load::Load::now)
    }

    /// Waits for a lock leader and records the outage. The lock checker needs it, because an outage
    /// extends lock leases.
    pub(super) async fn wait_for_recovery(&self, group: &Group, fault: &str, begun: Us) {
        if let Some(load) = self.lock_load() {
            load.record_recovery(&group.cluster, fault, begun).await;
        }
    }

    /// Checks the round's histories and removes its data from the cluster. Returns a summary.
    pub(super) async fn finish_and_check(self, group: &Group) -> String {
        let mut found = futures::future::join_all(
            self.roles.into_iter().map(|role| role.finish_and_check(group)),
        )
        .await;
        if let Some(backlog) = self.backlog {
            found.push(format!("full after {} large jobs", backlog.await.unwrap()));
        }
        found.join("; ")
    }
}

impl RoleClients {
    fn start(group: &Group, role: Role, seed: u64, visit: Duration) -> Self {
        let cluster = &group.cluster;
        let library = match role {
            Role::Lock => {
                let mix = load::Mix { pause_ms: 100, ..load::Mix::default() };
                Library::Locks(load::Load::start(cluster, seed, mix, &[]))
            }
            Role::Queue => {
                let queue = Name::parse("queue", &format!("round-{seed}")).unwrap();
                let jobs = 4_000;
                let pause = REQUEST_TIMEOUT / 50;
                let mix = load::jobs::Mix { producers: 2, consumers: 3, jobs, rough: true, pause };
                let load = load::jobs::Load::start(|name| cluster.client(name), &queue, seed, mix);
                Library::Jobs(load, queue)
            }
            Role::Cache => start_cache_clients(&cluster.nodes, seed),
        };
        let visitors = tokio::spawn(run_command(python_clients_command(group, role, visit)));
        Self { library, visitors }
    }

    async fn finish_and_check(self, group: &Group) -> String {
        let visited = self.visitors.await.unwrap().expect(0).stdout.clone();
        let found = match self.library {
            Library::Locks(load) => format!("{} grants", load.finish(&group.cluster).await.grants),
            Library::Jobs(load, queue) => {
                let found =
                    load.finish_and_check(&group.cluster.client("judge"), &queue, true).await;
                group.dsctl(&format!("queue delete {queue} --confirm {queue}")).await;
                format!("{} jobs", found.pushed)
            }
            Library::Values(work, workers) => {
                work.stop.store(true, Ordering::Relaxed);
                futures::future::try_join_all(workers).await.unwrap();
                assert_eq!(work.journal.violations(), [""; 0]);
                let summary = work.journal.summary_of(|_| true);
                assert!(summary.reads > 0 && summary.writes > 0, "{summary:?}");
                // Wait for abandoned requests, which may still write values that the next round's
                // history would not know.
                sleep(REQUEST_TIMEOUT * 2).await;
                for line in [
                    "invalidate --prefix key- --yes",
                    "invalidate --prefix counter- --yes",
                    "set-policy evict --prefix key --yes",
                ] {
                    group.dsctl(&format!("cache {line}")).await;
                }
                format!("{} reads, {} writes", summary.reads, summary.writes)
            }
        };
        format!("{found} {}", visited.trim())
    }
}

fn start_cache_clients(nodes: &[Node], seed: u64) -> Library {
    let work = Arc::<load::cache::Work>::default();
    let keys = 49;
    let counters = 1;
    let mix = load::cache::Mix {
        keys,
        counters,
        pause_ms: 30,
        reads: 70,
        deletes: true,
        impatient: false,
        ttl_ms: 3_000,
        evicts: true,
    };
    let hand = |node: &Node| {
        CacheTestClient::new(client_of(vec![node.listen.clone()], "soak").fail_fast())
            .with_timeout(REQUEST_TIMEOUT)
    };
    let by_library = (0..4).map(|number| {
        let hands = nodes.iter().map(hand).collect();
        tokio::spawn(load::cache::work(number, seed, mix, hands, Arc::clone(&work)))
    });
    let by_resp = (0..2).map(|number| {
        let hands =
            nodes.iter().map(|node| RespClient::new(&node.listen, 2 + number, REQUEST_TIMEOUT));
        tokio::spawn(resp_load::work(number, seed, mix, hands.collect(), Arc::clone(&work)))
    });
    let workers = by_library.chain(by_resp).collect();
    Library::Values(work, workers)
}

/// Returns the command that runs the Python clients. It hides the tester's environment and home
/// folder, which could refer to a real AWS account.
fn python_clients_command(group: &Group, role: Role, lasts: Duration) -> Command {
    let mut command = Command::new(python::interpreter_with("sqs-clients"));
    command.env_clear().env("PATH", binaries::search_path()).env("HOME", group.cluster.folder());
    command.env("PYTHONPATH", root().join("shared/python/src"));
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command.arg("-B").arg(root().join("tests/suites/soak/visitors.py")).arg(role.as_str());
    command.args([group.cluster.endpoints(), lasts.as_secs().to_string()]);
    command
}

/// A schedule that pushes a job every second throughout the soak.
pub(super) struct Schedule {
    /// The times just before and just after the schedule was added.
    added: [Instant; 2],
}

impl Schedule {
    pub(super) async fn start(group: &Group) -> Option<Self> {
        if !group.roles.contains(&Role::Queue) {
            return None;
        }
        let before = Instant::now();
        group.dsctl("queue cron add ticks tick x --every 1s --missed all").await;
        Some(Self { added: [before, Instant::now()] })
    }

    /// Checks that the schedule has pushed exactly one job for each second.
    pub(super) async fn check_job_count(self, group: &Group) {
        let least = self.added[1].elapsed().as_secs();
        let enough = async || {
            let pushed = group.dsctl("queue stats ticks").await["totals"]["pushed"].as_u64()?;
            // The latest job may not have been pushed yet.
            (pushed + 1 >= self.added[1].elapsed().as_secs()).then_some(pushed)
        };
        let pushed = group.cluster.wait_until("a job for each second", enough).await;
        println!("the schedule has pushed {pushed} jobs in {least} s");
        assert!(pushed <= self.added[0].elapsed().as_secs() + 1);
    }
}
