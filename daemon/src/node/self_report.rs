//! The problems that a node reports of itself.

use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::Store;
use dsync_core::problem::restarts::detect_crash_loop;
use dsync_core::problem::{
    CheckId, Condition, Explanation, Fix, NodeLoad, NodeReport, PeerReport, Problem,
};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use super::disk::DiskFacts;
use super::environment::{resident_memory, supervisor};
use super::{RoleService, RunningRole};
use crate::roles::cache::CacheRole;
use crate::store::redis::RedisLink;
use crate::task::join_few;

const FEWER_CLIENTS: &str = "stop the program that holds the connections (`ss -tnp` on its machine \
    names it), or raise MAX_CLIENTS on all nodes and restart them one at a time";
/// With fewer open files than this, a node has room for only a few hundred clients.
const OPEN_FILES_MIN: u64 = 1_024;
/// Timeout for rechecking Redis or DNS while a report is built.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(400);
/// Percentage of a limit from which its use is reported.
const NEAR_LIMIT_PERCENT: u64 = 90;
const MORE_FILES: &str = "raise its limit of open files (ulimit -Hn, LimitNOFILE=65536 in a unit, \
                          ulimits in a compose file)";

/// The time at which each failing check began to fail.
#[derive(Debug, Default)]
pub struct ProblemAges(Mutex<VecMap<String, Instant>>);

impl RoleService {
    /// Returns the problems of the node's group and store, with their ages. It must be called
    /// regularly to keep the ages accurate.
    pub(super) fn problems_with_ages(&self) -> Vec<Problem> {
        let parts = self.parts();
        let mut problems = parts.storage.problems();
        problems.extend(
            self.split_cluster_problems().into_iter().chain(self.partial_removal_problem()),
        );
        if let RunningRole::Queue(role) = &parts.role {
            problems.extend(role.write_refusal().as_ref().map(Problem::from_store_fault));
        }
        problems.extend(parts.role.cache().into_iter().flat_map(CacheRole::problems));
        let mut ages = parts.problem_ages.0.lock();
        ages.retain(|check, _| problems.iter().any(|problem| problem.check == *check));
        for problem in &mut problems {
            let since = ages.get(&problem.check).copied().unwrap_or_else(Instant::now);
            ages.insert(problem.check.clone(), since);
            problem.since_ms = millis(since.elapsed());
        }
        problems
    }

    /// Builds the report of this node's problems and load, and of the exit reasons of other nodes.
    pub(super) async fn self_report(&self) -> NodeReport {
        let parts = self.parts();
        if let Some(link) = parts.storage.redis() {
            // Check Redis now, because the periodic check may be two seconds away. If Redis is
            // slow, the last result is used.
            drop(tokio::time::timeout(RECHECK_TIMEOUT, link.check_now()).await);
        }
        let disk = self.disk_facts().await;
        let since_ms = millis(parts.me.started.elapsed());
        // Do not warn about data that was left behind if the node has since copied it from the same
        // cluster.
        let back =
            parts.storage.cluster().borrow().map(|cluster| Condition::DataLeftBehind { cluster });
        let mut mistakes = parts.telemetry.recent.config_warnings();
        mistakes.retain(|what| Some(&what.condition) != back.as_ref());
        let at_start =
            |what| Problem { since_ms, ..Problem::warning(CheckId::SuspiciousSettings, what) };
        let mut local_problems: Vec<Problem> = mistakes.into_iter().map(at_start).collect();
        local_problems.extend(
            self.missing_log_problem(&disk).into_iter().chain(self.resource_limit_warnings(&disk)),
        );
        local_problems.extend(
            self.outdated_config_problem().into_iter().chain(self.unreachable_role_problems()),
        );
        let of_certificates =
            parts.security.iter().flat_map(|it| [it.problem(), it.certificate_expiry_problem()]);
        local_problems.extend(of_certificates.flatten());
        local_problems.extend(parts.counters.refusals.problems());
        local_problems.extend(self.pace_problems());
        local_problems.extend(parts.storage.redis().and_then(RedisLink::slowness_problem));
        let starts = parts.telemetry.recent.starts.get();
        local_problems.extend(starts.and_then(|starts| detect_crash_loop(starts, since_ms)));
        local_problems.extend(parts.role.cache().map_or_default(CacheRole::workload_problems));
        local_problems
            .extend(parts.telemetry.recent.most_repeated_warning().map(|(text, lasting)| {
            let what = Explanation::new(format!("this warning is logged repeatedly: {text}")).fix(
                "fix the cause of the warning; `dsctl logs --level warn` lists each occurrence",
            );
            Problem {
                since_ms: millis(lasting),
                ..Problem::warning(CheckId::RepeatedWarning, what)
            }
        }));
        let problems = self.problems_with_ages();
        let exits = parts.discovery.exit_reports();
        NodeReport {
            problems,
            local_problems,
            exits,
            peers: Vec::new(),
            supervisor: supervisor(),
            load: self.current_load(&disk),
        }
    }

    fn current_load(&self, disk: &DiskFacts) -> NodeLoad {
        let config = &self.parts().me.config;
        let raft = self.parts().storage.raft();
        NodeLoad {
            leads: raft.is_some_and(|raft| raft.is_leader() && raft.has_leader()),
            position: raft.map(|raft| {
                let flushed = raft.engine().log().status().flushed.map_or(0, |id| id.index());
                raft.engine().log_progress().applied.min(flushed)
            }),
            budget_bytes: config.limits.memory_bytes,
            memory_bytes: resident_memory(),
            disk_free_bytes: disk.space.map(|space| space.free),
        }
    }

    /// Returns the DNS lookup status and the last connection failure for each peer.
    pub(super) async fn peer_reports(&self) -> Vec<PeerReport> {
        let parts = self.parts();
        let until = Instant::now() + RECHECK_TIMEOUT;
        let reports = parts.discovery.peer_views().into_iter().map(|peer| async move {
            let address = peer.address;
            // Resolve the address again, because the last lookup may be as old as the connection.
            drop(tokio::time::timeout_at(until, parts.net.addresses(&address)).await);
            // Wait at least 1 ms. Otherwise a DNS lookup that is still running would not be
            // reported.
            let left =
                until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            let look_up = parts.net.look_up(&address, left).await;
            let failure =
                parts.discovery.last_dial_failure(&address).map(|class| class.as_str().to_owned());
            PeerReport { address, failure, look_up }
        });
        join_few(reports).await
    }

    /// Returns a failure if the Raft log was deleted or moved. Open files stay writable after
    /// deletion, so nothing else fails until the next start.
    fn missing_log_problem(&self, disk: &DiskFacts) -> Option<Problem> {
        let config = &self.parts().me.config;
        let dir = &config.data_dir;
        let fix = "if it was moved, move it back; else save the state (dsctl backup FILE), \
                   and restart this node while the others have a leader: it copies their data";
        (config.store == Store::Raft && disk.lacks_log).then(|| {
            let cause = format!(
                "the log in DATA_DIR {dir} was deleted or moved while the node was running"
            );
            Problem::failure(CheckId::LostData, cause).fix(fix)
        })
    }

    fn resource_limit_warnings(&self, disk: &DiskFacts) -> Vec<Problem> {
        let parts = self.parts();
        let clients = parts.counters.read().clients;
        let most = parts.clients_max;
        let mut found = Vec::new();
        let dir = &parts.me.config.data_dir;
        if let Some(fix) = disk.inode_hint {
            let cause = format!("the disk of its DATA_DIR {dir} is running out of inodes");
            found.push(Problem::warning(CheckId::DiskSpace, cause).fix(fix));
        }
        if let Some(files) = getrlimit(Resource::Nofile).current.filter(|it| *it < OPEN_FILES_MIN) {
            let cause = format!("the node may open only {files} files, and each client needs one");
            found.push(Problem::warning(CheckId::OpenFiles, cause).fix(Fix::restart(MORE_FILES)));
        }
        if clients.saturating_mul(100)
            >= u64::try_from(most).unwrap_or(0).saturating_mul(NEAR_LIMIT_PERCENT)
        {
            let (limit, fix) = if most < parts.me.config.limits.clients {
                ("its limit of open files", Fix::restart(MORE_FILES))
            } else {
                ("MAX_CLIENTS", Fix::from(FEWER_CLIENTS))
            };
            let largest = parts.counters.users.describe_largest();
            let largest = largest.map_or_default(|text| format!("; {text}"));
            let cause =
                format!("the node has {clients} clients, and {limit} allows {most}{largest}");
            found.push(Problem::warning(CheckId::ClientLimit, cause).fix(fix));
        }
        found
    }
}
