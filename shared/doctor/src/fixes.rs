//! Adapts fixes to how a node is run (Compose, systemd or Kubernetes), so that the suggested
//! commands work as written.

use dsync_core::problem::{CheckId, Fix, FixKind, Supervisor};

use super::docker::{ContainerObservation, oddities};
use super::observations::Observations;
use super::{Check, Status, Subject};

pub(super) fn adapt_to_deployment(observed: &Observations, checks: &mut [Check]) {
    let all = &observed.containers;
    for check in checks.iter_mut().filter(|check| check.is_finding()) {
        let container = match &check.subject {
            Subject::Node(name) => {
                let mut nodes = observed.nodes.iter().filter(|node| node.node == *name);
                let address = nodes.next().map_or("", |node| &node.address);
                all.iter().find(|one| one.runs_node(name) || one.is_at(address))
            }
            Subject::Store(address) => all.iter().find(|one| one.is_at(address)),
            Subject::Group(_) | Subject::Queue(_) | Subject::Lock(_) | Subject::Whole => None,
        };
        let Some((container, fix)) = container.zip(check.fix.clone()) else {
            check.fix = adapt_advice_to_supervisor(observed, check).or(check.fix.take());
            continue;
        };
        let action = if matches!(check.subject, Subject::Store(_)) {
            adapt_advice_to_redis_container(&fix, container)
        } else {
            adapt_advice_to_node_container(check, &fix, container, all)
        };
        if let Some(action) = action {
            check.fix = Some(Fix { action, kind: FixKind::Complete, ..fix });
        }
    }
}

/// Returns the supervisor of the named node. If that node is down, the supervisor is inferred from
/// the reachable nodes, provided that they all agree.
fn supervisor_of(observed: &Observations, name: &str) -> Option<Supervisor> {
    let mut nodes = observed.nodes.iter();
    if let Some(node) = nodes.clone().find(|node| node.node == name) {
        return node.supervisor.clone();
    }
    let pod = |name: &str| Some(Supervisor::Kubernetes { pod: name.to_owned() });
    let first = nodes.clone().next()?.supervisor.clone();
    if matches!(first, Some(Supervisor::Systemd { .. })) {
        return first.clone().filter(|_| nodes.all(|node| node.supervisor == first));
    }
    // A `name` that contains a colon is an address, and cannot be a pod name.
    pod(name)
        .filter(|_| !name.contains(':') && nodes.all(|node| node.supervisor == pod(&node.node)))
}

/// Returns the check's fix adapted to systemd or Kubernetes. Returns `None` if the node's
/// supervisor is unknown or the fix needs no change.
fn adapt_advice_to_supervisor(observed: &Observations, check: &Check) -> Option<Fix> {
    let (Subject::Node(name), Some(fix)) = (&check.subject, &check.fix) else { return None };
    let (apply, commands) = match supervisor_of(observed, name)? {
        Supervisor::Systemd { unit } => (
            format!("then, on its machine: systemctl restart {unit}"),
            format!(
                "on its machine, journalctl -u {unit} shows its log, and systemctl restart \
                 {unit} restarts it"
            ),
        ),
        Supervisor::Kubernetes { pod } => (
            format!(
                "change settings in the manifest (kubectl apply); then kubectl delete pod {pod}"
            ),
            format!(
                "see kubectl describe pod {pod} and kubectl logs {pod}; kubectl delete pod {pod} \
                 restarts it"
            ),
        ),
    };
    if matches!(fix.kind, FixKind::Restart | FixKind::Start) {
        let action = format!("{}; {apply}", fix.action);
        return Some(Fix { action, kind: FixKind::Complete, ..fix.clone() });
    }
    (check.status == Status::Fail && fix.caveat.is_empty())
        .then(|| Fix { caveat: commands, ..fix.clone() })
}

/// Returns the fix's action adapted to a node in a container, or `None` if it needs no change.
fn adapt_advice_to_node_container(
    check: &mut Check,
    fix: &Fix,
    container: &ContainerObservation,
    all: &[ContainerObservation],
) -> Option<String> {
    let mut odd = oddities::find_differences(container, all).into_iter();
    if let Some(odd) = odd.find(|odd| odd.explains(check)) {
        check.summary = format!("{}: {}", check.summary, odd.said);
        return Some(odd.fix(container));
    }
    // A restart would keep the settings with which the container was created.
    let anew = format!("docker compose up -d {}", container.service);
    if matches!(fix.kind, FixKind::Restart | FixKind::Start) {
        return Some(format!("in the compose file: {}; then {anew}", fix.action));
    }
    (check.id == CheckId::NodeExited)
        .then(|| format!("{fix}; after a change of the compose file: {anew}"))
}

/// Adapts a fix to a Redis in a container, whose settings are command arguments and whose port is
/// not published.
fn adapt_advice_to_redis_container(fix: &Fix, container: &ContainerObservation) -> Option<String> {
    let service = &container.service;
    match &fix.kind {
        // If Redis is restarted with `appendonly yes`, it loads only its append-only file, which is
        // old or missing.
        FixKind::RedisSetting { name, .. } if name == "appendonly" => Some(format!(
            "save its data (docker/redis-data --compose save FILE), set --appendonly yes in the \
             command of {service} in the compose file, and restore the data: docs/operate/backup.md, \
             \"Back up and restore\"; a restart alone would lose it"
        )),
        FixKind::RedisSetting { name, value } => Some(format!(
            "set --{name} {value} in the command of {service} in the compose file; then docker compose up -d {service}"
        )),
        FixKind::InRedis => Some(format!(
            "{fix} (Redis is the service {service}: its settings are in its command in the compose \
             file, and take effect with docker compose up -d {service})"
        )),
        FixKind::Complete | FixKind::Restart | FixKind::Start => None,
    }
}
