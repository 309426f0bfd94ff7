//! Addresses at which no node answers.

use dsync_core::access::any_token_hint;
use dsync_core::node::is_loopback;
use dsync_core::problem::{Absence, CheckId, DialClass};

use super::super::Check;
use super::super::dial::Dial;
use super::super::docker::ContainerObservation;
use super::super::observations::{NodeObservation, Observations};
use super::super::security::access_failure_finding;
use super::{exit_reason, links, unanswered};

const UPGRADE_FIX: &str = "upgrade every node that runs the older version, and keep its DATA_DIR; \
                           until then, the old nodes may still serve: docs/operate/upgrade.md";

/// Checks that at least one node answers. Returns `None` if none does but other checks report why.
pub(super) fn check_any_node_answers(observed: &Observations) -> Option<Check> {
    if !observed.nodes.is_empty() {
        let count = observed.nodes.len();
        let text =
            if count == 1 { "1 node answers".to_owned() } else { format!("{count} nodes answer") };
        return Some(Check::pass(CheckId::AnyNodeAnswers, text));
    }
    if is_any_unresponsive(observed) {
        return None;
    }
    if let Some(check) = rejected_caller_finding(observed) {
        return Some(check);
    }
    let tried = observed.reach.iter().map(|one| format!("{}: {}", one.address, one.dial.detail));
    let behind = |one: &&ContainerObservation| {
        observed.reach.iter().any(|dialed| one.is_at(&dialed.address))
    };
    let behind: Vec<_> = observed.containers.iter().filter(behind).collect();
    // After a failed init, Compose 1 does not even create the containers of nodes.
    let is_local = observed.reach.iter().any(|one| is_loopback(&one.address));
    let is_meant = |init: &&ContainerObservation| {
        behind.iter().all(|one| one.project == init.project && one.state == "created")
    };
    let mut inits = observed.containers.iter().filter(|one| is_local && one.is_failed_init());
    let ended: Vec<_> = match inits.find(is_meant) {
        Some(init) => vec![init.describe_init_failure()],
        None => {
            behind.iter().filter_map(|one| one.describe_problem(&observed.containers)).collect()
        }
    };
    let down: Vec<&str> =
        behind.iter().filter(|one| one.state == "exited").map(|one| one.name.as_str()).collect();
    let all = |class| {
        !observed.reach.is_empty() && observed.reach.iter().all(|one| one.dial.class == class)
    };
    let full = observed.reach.iter().find(|one| one.dial.class == DialClass::Busy);
    if let Some(full) = full {
        let check = Check::fail(CheckId::AnyNodeAnswers, "no node accepts more connections")
            .with_evidence_lines(tried);
        return Some(check.with_fix(Absence::TurnedAway.advice(&full.address)));
    }
    if observed.reach.iter().any(|one| one.dial.class == DialClass::Version) {
        let check = Check::fail(
            CheckId::AnyNodeAnswers,
            "no node of a version that works with this dsctl answers",
        );
        let fix = format!("use the dsctl of the nodes' version, or {UPGRADE_FIX}");
        return Some(check.with_evidence_lines(tried).with_fix(fix));
    }
    let fix = match (ended.first(), down.as_slice()) {
        (None, _) if all(DialClass::Dns) => {
            "check the host names of the endpoints, and DNS on this machine (getent hosts)"
                .to_owned()
        }
        (None, _) if all(DialClass::Unreachable) => {
            "check the network of this machine: it has no route to the nodes (ip route get)"
                .to_owned()
        }
        (None, _) => {
            "start the nodes (to try dsync: dsd dev), or give the address of a running one: \
                      dsctl -e HOST:PORT doctor cluster health"
                .to_owned()
        }
        (Some((_, fix)), [] | [_]) => fix.clone(),
        // Include other containers too: Redis was stopped together with the nodes.
        (Some(_), [..]) => {
            let project = behind.first().map_or("", |one| one.project.as_str());
            let of = format!("label=com.docker.compose.project={project}");
            format!("docker start $(docker ps -aq --filter {of})")
        }
    };
    let check = Check::fail(CheckId::AnyNodeAnswers, "no node answers")
        .with_evidence_lines(tried.chain(ended.into_iter().map(|(said, _)| said)))
        .with_fix(fix);
    Some(check)
}

/// Returns the finding for nodes that reject the credentials of this caller.
fn rejected_caller_finding(observed: &Observations) -> Option<Check> {
    let knocked = observed
        .reach
        .iter()
        .find_map(|one| Some((one, access_failure_finding(&one.address, &one.dial)?)));
    let (one, mut check) = knocked?;
    if one.dial.class == DialClass::Secret {
        // No node accepts this caller, so the nodes are probably not at fault.
        let text = "no node accepts the secret or context used here";
        check = Check::fail(CheckId::SameSecret, text).with_fix(any_token_hint());
    }
    if one.dial.class == DialClass::Plain {
        // Nodes without TLS are no error by themselves: this caller has the wrong credentials.
        let text = "the nodes do not use TLS, but dsctl uses the context of a cluster with TLS";
        check = Check::fail(CheckId::SameTls, text)
            .with_fix("run dsctl --context -, or set CLUSTER_SECRET_FILE on every node");
    }
    Some(check.with_evidence(format!("from here: {}: {}", one.address, one.dial.detail)))
}

/// True if some address accepts connections but does not answer.
pub(super) fn is_any_unresponsive(observed: &Observations) -> bool {
    observed
        .reach
        .iter()
        .any(|one| one.dial.class.is_mute() || unanswered::is_silent_after_handshake(one))
}

/// Creates the finding for an address at which no node answers, including the node's exit reason or
/// container state if known.
pub(super) fn absent_node_finding(
    observed: &Observations,
    name: &str,
    address: &str,
    dial: &Dial,
) -> Check {
    // Docker's proxy accepts connections even for a container that has exited.
    let may_have_ended = dial.class.is_nobody() || dial.class.is_mute();
    let ended =
        exit_reason::exit_reason_finding(observed, name, address).filter(|_| may_have_ended);
    ended.unwrap_or_else(|| {
        add_container_state(
            observed,
            address,
            failed_dial_finding(observed, name, address, dial).at(name),
        )
    })
}

/// Adds the state of the container at that address, which is closer to the cause.
pub(in super::super) fn add_container_state(
    observed: &Observations,
    address: &str,
    check: Check,
) -> Check {
    let mut behind = observed.containers.iter().filter(|one| one.is_at(address));
    let Some((said, fix)) = behind.find_map(|one| one.describe_problem(&observed.containers))
    else {
        return check;
    };
    Check { summary: format!("{}: {said}", check.summary), is_vague: false, ..check }
        .with_evidence(said)
        .with_fix(fix)
}

fn failed_dial_finding(observed: &Observations, name: &str, address: &str, dial: &Dial) -> Check {
    if let Some(check) = access_failure_finding(name, dial) {
        return check;
    }
    let where_ = if name == address { String::new() } else { format!(" ({address})") };
    if dial.class == DialClass::Version {
        let text = format!("{name}{where_} runs a version that does not work with this one");
        return Check::fail(CheckId::OtherProgram, text).with_fix(UPGRADE_FIX);
    }
    if dial.class.is_other() {
        return other_program_finding(name, address, dial);
    }
    match dial.class {
        DialClass::Parse => Check::fail(CheckId::Dns, format!("{address} is not an address"))
            .with_fix(format!("write host:port instead of {address}")),
        DialClass::Timeout => links::dropped_packets_finding(name, &where_, address),
        DialClass::Unreachable => links::no_route_finding(name, &where_, address),
        class if class.is_mute() => {
// If no node name is known for the address, another program may be listening there.
let doubt = if name == address { "check that this is the address of a dsd, and not of another program; if so, " } else { "" };
            Check::fail(CheckId::NodesAnswer, format!("{name}{where_} is running but does not answer")).with_fix(
                format!("{doubt}{}", Absence::Slow.advice(name)),
            )
        }
        DialClass::Dns => Check::fail(
            CheckId::NodesRun,
            format!("{name}{where_} cannot be found: its host name does not resolve"),
        )
        .with_fix(format!("start {name} (with Compose: up -d); if it is running, check DNS, and the host in {address}")),
        DialClass::Busy => {
            let text = format!("{name}{where_} accepts no more connections: {}", dial.detail);
            Check::warn(CheckId::NodesAnswer, text).with_fix(Absence::TurnedAway.advice(name))
        }
        _ => {
            // If no node knows a name for this address, the missing node may be using another port.
            let keys = if name == address {
                "NODE_PORT"
            } else if observed.nodes.iter().any(NodeObservation::has_join_setting) {
                "JOIN and NODE_HOST"
            } else {
                "NODE_HOST and NODE_PORT"
            };
            Check::fail(CheckId::NodesRun, format!("{name}{where_} is down")).with_fix(format!(
                "start {name}; if it stops again, the last lines of its log say why; if it is running, correct its {keys}"
            ))
        }
    }
}

fn other_program_finding(name: &str, address: &str, dial: &Dial) -> Check {
    let meant = if name == address { "the node" } else { name };
    let what = match dial.class {
        DialClass::Redis => "a Redis",
        DialClass::Http => "an HTTP server",
        DialClass::Tls => "a TLS server",
        _ => "another program",
    };
    let fix = format!(
        "stop the program at {address} (ss -ltnp), and start {meant}; or correct that port"
    );
    Check::fail(CheckId::OtherProgram, format!("{what} answers at {address} instead of {meant}"))
        .with_fix(fix)
}
