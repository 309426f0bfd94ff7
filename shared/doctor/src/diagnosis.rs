//! Runs the checks of a cluster, and chooses those that were asked for.

use dsync_core::problem::CheckId;

use super::observations::{NodeObservation, Observations};
use super::{
    Category, Check, Report, Status, add_or_merge_check, all_roles, category, clusters, disks,
    fixes, host, network, queues, raft, redis, reported, root_cause, security, settings, speed,
    stores, upgrade, users, write,
};

/// The group of checks to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All checks of a cluster.
    Cluster,
    /// Connections between nodes.
    Network,
    /// Leaders and logs.
    Raft,
    /// Redis and the queues.
    Redis,
    /// Writes.
    Write,
}

impl Scope {
    /// Returns whether to report `check` in this scope. Network and security failures are always
    /// reported, because everything else depends on them.
    fn includes_check(self, check: &Check) -> bool {
        let category = category(check);
        let is_base = matches!(category, Category::Network | Category::Security);
        // A node that has never answered may be one that holds a Raft log.
        let is_missed = check.id == CheckId::NodesRun && matches!(self, Self::Raft | Self::Write);
        self.includes_category(category)
            || is_base && check.status == Status::Fail
            || is_missed && check.is_finding()
    }

    fn includes_category(self, category: Category) -> bool {
        match self {
            Self::Cluster => true,
            Self::Network => category == Category::Network,
            Self::Raft => category == Category::Raft,
            Self::Redis => matches!(category, Category::Redis | Category::Queue),
            Self::Write => category == Category::Write,
        }
    }
}

/// Runs the rules about machines and the connections between them.
fn run_machine_rules(machines: &Observations) -> Vec<Check> {
    let mut checks = network::checks(machines);
    checks.extend(disks::checks(machines));
    checks.extend(settings::check_versions_and_tokens(machines));
    checks.extend(speed::check_packet_loss(machines));
    checks.extend(host::check_clocks(machines));
    checks.extend(security::checks(machines));
    checks
}

fn run_rules(observed: &Observations) -> Vec<Check> {
    let machines = all_roles::machines(observed);
    let mut checks = run_machine_rules(&machines);
    for check in all_roles::merge_node_findings(observed, clusters::checks(observed)) {
        add_or_merge_check(&mut checks, check);
    }
    checks.extend(raft::checks(observed));
    checks.extend(redis::checks(observed));
    checks.extend(settings::checks(observed));
    checks.extend(stores::checks(observed));
    checks.extend(write::checks(observed));
    checks.extend(queues::checks(observed));
    checks.extend(super::work::checks(observed));
    checks.extend(super::cache::checks(observed));
    checks.extend(upgrade::checks(observed));
    reported::add_problems(observed, &mut checks);
    reported::add_probes(observed, &mut checks);
    for check in observed.of_containers.iter().chain(&observed.of_installed_file) {
        add_or_merge_check(&mut checks, check.clone());
    }
    checks.extend(network::passed_checks(&machines, &checks));
    speed::attribute_to_cpu(&machines, &mut checks);
    users::name_largest_users(observed, &mut checks);
    security::refine_certificate_findings(&machines, &mut checks);
    fixes::adapt_to_deployment(&machines, &mut checks);
    root_cause::inherit_fixes(observed, &mut checks);
    checks
}

/// Removes the findings that only follow from a missing `cluster init`, such as having no leader.
fn remove_symptoms_before_init(observed: &Observations, checks: &mut Vec<Check>) {
    if !observed.nodes.iter().all(NodeObservation::has_join_setting) {
        return;
    }
    let unformed: Vec<Check> =
        checks.iter().filter(|it| it.id == CheckId::ClusterFormed).cloned().collect();
    checks.retain(|check| {
        check.id == CheckId::ClusterFormed
            || !unformed.iter().any(|cause| root_cause::explains(observed, cause, check))
    });
}

/// Derives the findings from the observations. If no node answers, only the network is checked.
pub fn diagnose(observed: &Observations, scope: Scope) -> Report {
    let mut checks = run_rules(observed);
    super::cache::explain_missing_group(observed, &mut checks);
    let (mut shown, mut others): (Vec<Check>, Vec<Check>) =
        checks.into_iter().partition(|check| scope.includes_check(check));
    // Causes in another group are reported too: without a leader, no write succeeds.
    others
        .retain(|cause| shown.iter().any(|symptom| root_cause::explains(observed, cause, symptom)));
    shown.extend(others);
    if matches!(scope, Scope::Raft | Scope::Write) {
        shown.extend(check_no_raft_node_runs(observed, &shown));
    }
    warn_if_nothing_was_checked(&mut shown);
    Report::from_cluster_checks(observed, shown)
}

/// Like [`diagnose`], but without the repetitions that scripts rely on: a finding that all three
/// roles of `NODE_TYPE=all` share is reported once, and so is a missing `cluster init`.
pub fn diagnose_for_terminal(observed: &Observations, scope: Scope) -> Report {
    let mut checks = diagnose(observed, scope).checks;
    remove_symptoms_before_init(observed, &mut checks);
    if observed.has_all_roles() {
        all_roles::merge_group_findings(&mut checks);
    }
    Report::from_cluster_checks(observed, checks)
}

impl Report {
    /// Removes the checks whose ids begin with one of `prefixes`, unless no node answered.
    #[must_use]
    pub fn without_checks(mut self, observed: &Observations, prefixes: &[String]) -> Self {
        // If no node answers, keep every check. Otherwise no failure might remain to report.
        self.checks.retain(|check| {
            observed.nodes.is_empty()
                || !prefixes.iter().any(|prefix| check.id.as_str().starts_with(prefix))
        });
        Self::from_cluster_checks(observed, self.checks)
    }
}

/// Returns a failure if expected nodes are missing and all running nodes use Redis. The Raft nodes
/// that the user asked about must then be the missing ones.
fn check_no_raft_node_runs(observed: &Observations, shown: &[Check]) -> Option<Check> {
    let missed =
        shown.iter().find(|check| check.id == CheckId::NodesRun && check.status == Status::Warn)?;
    observed.nodes.iter().all(|node| node.setting("STORE") == "redis").then(|| {
        let check = Check::fail(
            CheckId::NodesRun,
            "no lock node is running, and no other running node has a Raft log",
        );
        check.with_evidence(&missed.summary).with_fix("start the lock nodes")
    })
}

/// Turns the first check into a warning if all were skipped or unknown, so that the report does not
/// say "healthy".
fn warn_if_nothing_was_checked(checks: &mut [Check]) {
    let is_made = |check: &Check| !matches!(check.status, Status::Skip | Status::Unknown);
    if checks.iter().any(is_made) {
        return;
    }
    let Some(first) = checks.first_mut() else { return };
    *first = Check::warn(first.id, format!("nothing was checked: {}", first.summary))
        .with_evidence(&first.summary)
        .with_fix("run `dsctl doctor` for all checks; those that write need a writer's token, and no --no-write");
}
