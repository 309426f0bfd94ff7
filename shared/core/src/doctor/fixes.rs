//! Completes fixes, so that they work as they are written: a changed setting needs a restart, and in a container
//! a new container.

use super::docker::{ContainerObservation, oddities};
use super::observations::Observations;
use super::{Check, Subject};
use crate::config::Key;
use crate::redis::errors::PERSIST;

pub(super) fn complete(observed: &Observations, checks: &mut [Check]) {
    let all = &observed.containers;
    for check in checks.iter_mut().filter(|check| check.is_finding()) {
        let Some(fix) = check.fix.take() else { continue };
        check.fix = Some(match check.subject.clone() {
            Subject::Node(name) => {
                let mut nodes = observed.nodes.iter().filter(|node| node.node == name);
                let address = nodes.next().map_or("", |node| &node.address);
                let container = all.iter().find(|one| one.has_node(&name) || one.is_at(address));
                container
                    .map_or_else(|| with_restart(&fix), |one| in_container(check, &fix, one, all))
            }
            Subject::Store(address) => all
                .iter()
                .find(|one| one.is_at(&address))
                .map_or(fix.clone(), |one| of_redis(&fix, one)),
            Subject::Group(_) | Subject::Whole => fix,
        });
    }
}

/// True if it changes a setting of a node, and does not say yet how that takes effect.
fn lacks_restart(fix: &str) -> bool {
    let mut words = fix.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let changes =
        ["set ", "add ", "replace ", "remove ", "move ", "keep ", "raise MAX", "NODE_", "REDIS_"];
    words.any(|word| Key::find(word).is_some())
        && changes.iter().any(|verb| fix.starts_with(verb) || fix.contains(&format!(": {verb}")))
        && !fix.contains("start")
}

fn with_restart(fix: &str) -> String {
    if lacks_restart(fix) { format!("{fix}; then restart it") } else { fix.to_owned() }
}

fn in_container(
    check: &mut Check,
    fix: &str,
    container: &ContainerObservation,
    all: &[ContainerObservation],
) -> String {
    let mut odd = oddities::of(container, all).into_iter();
    if let Some(odd) = odd.find(|odd| odd.explains(check)) {
        check.summary = format!("{}: {}", check.summary, odd.said);
        return odd.fix(container);
    }
    if fix.contains("docker compose up") {
        return fix.to_owned();
    }
    let fix = with_restart(fix);
    let mut restarts = ["; then restart it", ", and restart it", "; then start it"].into_iter();
    let change = restarts.find_map(|words| fix.split_once(words));
    // A restart would keep the settings with which the container was created.
    let anew = format!("docker compose up -d {}", container.service);
    match change {
        Some((change, rest)) => format!("in the compose file: {change}; then {anew}{rest}"),
        None if check.id == "DS-NET-017" => {
            format!("{fix}; after a change of the compose file: {anew}")
        }
        None => fix,
    }
}

/// The settings of a Redis in a container are arguments of its command, and its port is not published.
fn of_redis(fix: &str, container: &ContainerObservation) -> String {
    let service = &container.service;
    let setting = fix.strip_suffix(PERSIST).and_then(|it| it.split_once("CONFIG SET "));
    match setting {
        // Started with that setting, Redis loads only its append-only file, which is old or missing.
        Some((_, "appendonly yes")) => format!(
            "save its data (docker/redis-data --compose save FILE), set --appendonly yes in the \
             command of {service} in the compose file, and restore the data: docs/operations.md, \
             \"Back up and restore\"; a restart alone would lose it"
        ),
        Some((_, setting)) => format!(
            "set --{setting} in the command of {service} in the compose file; then docker compose up -d {service}"
        ),
        None if ["maxmemory", "redis-cli", "--"].iter().any(|word| fix.contains(word)) => format!(
            "{fix} (Redis is the service {service}: its settings are in its command in the compose \
             file, and take effect with docker compose up -d {service})"
        ),
        None => fix.to_owned(),
    }
}
