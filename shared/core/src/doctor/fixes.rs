//! Adapts fixes to containers, so that they work as they are written: a changed setting needs a new container.

use super::docker::{ContainerObservation, oddities};
use super::observations::Observations;
use super::{Check, Fix, FixKind, Subject};

pub(super) fn complete(observed: &Observations, checks: &mut [Check]) {
    let all = &observed.containers;
    for check in checks.iter_mut().filter(|check| check.is_finding()) {
        let container = match &check.subject {
            Subject::Node(name) => {
                let mut nodes = observed.nodes.iter().filter(|node| node.node == *name);
                let address = nodes.next().map_or("", |node| &node.address);
                all.iter().find(|one| one.has_node(name) || one.is_at(address))
            }
            Subject::Store(address) => all.iter().find(|one| one.is_at(address)),
            Subject::Group(_) | Subject::Whole => None,
        };
        let Some((container, fix)) = container.zip(check.fix.clone()) else { continue };
        let action = if matches!(check.subject, Subject::Store(_)) {
            of_redis(&fix, container)
        } else {
            of_node(check, &fix, container, all)
        };
        if let Some(action) = action {
            check.fix = Some(Fix { action, kind: FixKind::Complete, ..fix });
        }
    }
}

/// What to do instead for a node in a container; `None`: the same.
fn of_node(
    check: &mut Check,
    fix: &Fix,
    container: &ContainerObservation,
    all: &[ContainerObservation],
) -> Option<String> {
    let mut odd = oddities::of(container, all).into_iter();
    if let Some(odd) = odd.find(|odd| odd.explains(check)) {
        check.summary = format!("{}: {}", check.summary, odd.said);
        return Some(odd.fix(container));
    }
    // A restart would keep the settings with which the container was created.
    let anew = format!("docker compose up -d {}", container.service);
    if matches!(fix.kind, FixKind::Restart | FixKind::Start) {
        return Some(format!("in the compose file: {}; then {anew}", fix.action));
    }
    (check.id == "DS-NET-017").then(|| format!("{fix}; after a change of the compose file: {anew}"))
}

/// The settings of a Redis in a container are arguments of its command, and its port is not published.
fn of_redis(fix: &Fix, container: &ContainerObservation) -> Option<String> {
    let service = &container.service;
    match &fix.kind {
        // Started with that setting, Redis loads only its append-only file, which is old or missing.
        FixKind::RedisSetting { name, .. } if name == "appendonly" => Some(format!(
            "save its data (docker/redis-data --compose save FILE), set --appendonly yes in the \
             command of {service} in the compose file, and restore the data: docs/operations.md, \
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
