//! The problems that a node reports of itself.

use std::path::Path;
use std::time::Duration;

use dsync_core::config::Store;
use dsync_core::doctor::{NodeProblem, SelfReport};
use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use super::{NodeService, RunningRole};
use crate::raft::log::holds_log;

/// With fewer open files than this, a node has room for only a few hundred clients.
const OPEN_FILES_MIN: u64 = 1_024;
/// Time for a fresh look at Redis.
const LOOK: Duration = Duration::from_millis(400);
/// Percentage of a limit from which its use is reported.
const NEAR: u64 = 90;
const MORE_FILES: &str = "raise its limit of open files (ulimit -Hn, LimitNOFILE=65536 in a unit, \
                          ulimits in a compose file), and restart it";

/// Since when a node has failed each check.
#[derive(Debug, Default)]
pub struct ProblemAges(Mutex<VecMap<String, Instant>>);

impl NodeService {
    /// The problems of its group and its store, with their ages. Call it regularly, so that these are right.
    pub(super) fn lasting_problems(&self) -> Vec<NodeProblem> {
        let parts = self.parts();
        let mut problems = parts.storage.problems();
        if let RunningRole::Queue(role) = &parts.role {
            problems.extend(role.write_refusal().map(|it| NodeProblem::of_message(&it.message)));
        }
        let mut ages = parts.problem_ages.0.lock();
        ages.retain(|check, _| problems.iter().any(|problem| problem.check == *check));
        for problem in &mut problems {
            let since = ages.get(&problem.check).copied().unwrap_or_else(Instant::now);
            ages.insert(problem.check.clone(), since);
            problem.since_ms = millis(since.elapsed());
        }
        problems
    }

    /// All its problems, and the last words of other nodes.
    pub(super) async fn self_report(&self) -> SelfReport {
        let parts = self.parts();
        if let Some(link) = parts.storage.redis() {
            // The regular check may be two seconds away. A slow Redis keeps its last result.
            drop(tokio::time::timeout(LOOK, link.check_now()).await);
        }
        let mut problems = self.lasting_problems();
        let since_ms = millis(parts.me.started.elapsed());
        // Data that was left behind is not missed if the node has copied it from the same cluster.
        let cluster = parts.storage.cluster().borrow().map(|id| format!("of cluster {id}"));
        let is_back = |text: &str| cluster.as_ref().is_some_and(|cluster| text.contains(cluster));
        let mistakes = parts.telemetry.recent.mistakes();
        let at_start = mistakes.into_iter().filter(|text| !is_back(text)).map(|text| {
            let fix = "correct that setting, and restart it";
            let has_advice = dsync_core::doctor::cause_and_advice(&text).1.is_some();
            let problem =
                NodeProblem::warning("DS-CONF-002", text, if has_advice { "" } else { fix });
            NodeProblem { since_ms, ..problem }
        });
        problems.extend(at_start.chain(self.lost_files()).chain(self.near_limits()));
        problems.extend(self.outdated_file());
        problems.extend(parts.security.as_ref().and_then(|security| security.problem()));
        problems.extend(parts.telemetry.recent.repeated().map(|(text, lasting)| {
            let cause = format!("this warning keeps coming: {text}");
            let fix = "remove the cause that it names; `dsctl logs --level warn` shows each one";
            NodeProblem {
                since_ms: millis(lasting),
                ..NodeProblem::warning("DS-HOST-006", cause, fix)
            }
        }));
        SelfReport { problems, departures: parts.greeter.departures() }
    }

    /// Open files can be written although they were deleted, so nothing else fails until the next start.
    fn lost_files(&self) -> Option<NodeProblem> {
        let (parts, config) = (self.parts(), &self.parts().me.config);
        let dir = &config.data_dir;
        let has_files = || holds_log(&*parts.fs, &Path::new(dir).join("log")).unwrap_or(false);
        let fix = "if it was moved, move it back; else save the state (dsctl raft snapshot save \
                   FILE), and restart this node while the others have a leader: it copies their data";
        (config.store == Store::Raft && !has_files()).then(|| {
            let cause = format!("its log in DATA_DIR {dir} was deleted or moved while it runs");
            NodeProblem::failure("DS-RAFT-013", cause, fix)
        })
    }

    fn near_limits(&self) -> Vec<NodeProblem> {
        let parts = self.parts();
        let (clients, most) = (parts.counters.read().clients, parts.clients_max);
        let mut found = Vec::new();
        if let Some(files) = getrlimit(Resource::Nofile).current.filter(|it| *it < OPEN_FILES_MIN) {
            let cause = format!("it may open only {files} files, and each client needs one");
            found.push(NodeProblem::warning("DS-HOST-002", cause, MORE_FILES));
        }
        if clients.saturating_mul(100) >= u64::try_from(most).unwrap_or(0).saturating_mul(NEAR) {
            let (limit, fix) = if most < parts.me.config.limits.clients {
                ("its limit of open files", MORE_FILES)
            } else {
                (
                    "MAX_CLIENTS",
                    "raise MAX_CLIENTS, or stop the program with so many connections (ss -tnp)",
                )
            };
            let cause = format!("it has {clients} of the {most} clients that {limit} allows");
            found.push(NodeProblem::warning("DS-NET-019", cause, fix));
        }
        found
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
