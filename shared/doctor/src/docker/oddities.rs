//! Finds differences between a node's container and those of the other nodes, such as volumes and
//! users, which a node cannot detect itself.

use dsync_core::config::AUTO;
use dsync_core::problem::CheckId;

use super::super::Check;
use super::ContainerObservation;

/// With less memory than this, a node stalls or is killed under little load.
const MEMORY_MIN: u64 = 64 << 20;
/// The length of the name that Docker generates for an anonymous volume.
const ANONYMOUS_VOLUME_NAME_LEN: usize = 64;

/// The kind of finding that a container difference can cause.
#[derive(Debug)]
enum Effect {
    /// A finding that the node does not answer.
    Silence,
    /// File errors that mention `at` and, if `is_shared` is set, also authentication errors.
    Files { at: String, is_shared: bool },
}

/// A difference between one node's container and the others, or a suspicious container setting.
#[derive(Debug)]
pub(in super::super) struct Oddity {
    pub(in super::super) said: String,
    change: String,
    effect: Effect,
}

impl Oddity {
    /// Returns the change to make in the Compose file, and the command that applies it.
    pub(in super::super) fn fix(&self, of: &ContainerObservation) -> String {
        format!("{} in the compose file; then docker compose up -d {}", self.change, of.service)
    }

    /// Returns whether this difference can be the cause of `check`, a finding about the same node.
    pub(in super::super) fn explains(&self, check: &Check) -> bool {
        match &self.effect {
            Effect::Silence => {
                [CheckId::NodesRun, CheckId::NodesReachEachOther, CheckId::NodesAnswer]
                    .contains(&check.id)
            }
            Effect::Files { at, is_shared } => {
                let is_of_access = crate::category(check) == crate::Category::Security
                    || check.id == CheckId::RedisPassword;
                // The summary is searched for paths and setting names, which survive rewording.
                let said = &check.summary;
                said.contains(at) || *is_shared && (is_of_access || said.contains("_FILE"))
            }
        }
    }

    /// Creates a standalone warning about this difference.
    pub(super) fn finding(&self, of: &ContainerObservation) -> Check {
        let check = Check::warn(CheckId::ContainersAgree, &self.said).at(&of.service);
        check.with_evidence(format!("docker inspect {}", of.name)).with_fix(self.fix(of))
    }
}

impl ContainerObservation {
    fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// Returns whether this container runs the node with the given NODE_ID, service name or
    /// address.
    pub(in super::super) fn runs_node(&self, name: &str) -> bool {
        self.variable("NODE_ID") == name || self.service == name || self.is_at(name)
    }

    /// Returns the volume mounted at `at`, as the Compose file names it. Returns `None` if nothing
    /// is mounted there or the volume is anonymous.
    fn volume(&self, at: &str) -> Option<&str> {
        let source = self
            .mounts
            .get(at)
            .filter(|it| it.contains('/') || it.len() != ANONYMOUS_VOLUME_NAME_LEN)?;
        Some(source.strip_prefix(&format!("{}_", self.project)).unwrap_or(source))
    }
}

/// Returns how the container `one` differs from the other node containers in `all`.
pub(in super::super) fn find_differences(
    one: &ContainerObservation,
    all: &[ContainerObservation],
) -> Vec<Oddity> {
    // Scaled nodes, which have no fixed NODE_ID, keep no data, so only their memory limit is
    // checked.
    let is_fixed = |it: &ContainerObservation| !["", AUTO].contains(&it.variable("NODE_ID"));
    let mut found = Vec::from_iter(check_memory_limit(one));
    if !is_fixed(one) {
        return found;
    }
    let others =
        all.iter().filter(|it| is_fixed(it) && it.project == one.project && it.name != one.name);
    let others: Vec<&ContainerObservation> = others.collect();
    found.extend(check_listen_address(one));
    if let [first, _, ..] = others[..] {
        found.extend(first.mounts.keys().filter_map(|at| check_mount(one, &others, at)));
        if one.user != first.user && others.iter().all(|other| other.user == first.user) {
            let said = format!(
                "{} runs as user {}, the other nodes as {}",
                one.service, one.user, first.user
            );
            let effect = Effect::Files { at: "ermission denied".to_owned(), is_shared: true };
            found.push(Oddity {
                said,
                change: format!("remove `user` of {}", one.service),
                effect,
            });
        }
    }
    found
}

fn check_memory_limit(one: &ContainerObservation) -> Option<Oddity> {
    let service = &one.service;
    (1..MEMORY_MIN).contains(&one.memory_limit).then(|| Oddity {
        said: format!("{service} may use only {} MiB of memory", one.memory_limit >> 20),
        change: format!("raise or remove mem_limit of {service}"),
        effect: Effect::Silence,
    })
}

/// Checks that the node listens where it advertises. Other nodes connect by service name, so no
/// port mapping applies.
fn check_listen_address(one: &ContainerObservation) -> Option<Oddity> {
    let service = &one.service;
    let host = one.variable("NODE_HOST");
    let port = one.variable("NODE_PORT");
    let wanted = one.variable("NODE_ADVERTISE").strip_prefix(&format!("{service}:"));
    let (said, change) = match wanted.filter(|wanted| *wanted != port && !port.is_empty()) {
        Some(wanted) => (
            format!("{service} listens on NODE_PORT={port}, but advertises port {wanted}"),
            format!("set NODE_PORT: {wanted} for {service}"),
        ),
        None if wanted.is_some() && dsync_core::node::is_loopback(host) => (
            format!("{service} listens only inside its container (NODE_HOST={host})"),
            format!("set NODE_HOST: 0.0.0.0 for {service}"),
        ),
        None => return None,
    };
    Some(Oddity { said, change, effect: Effect::Silence })
}

/// Checks the volume at one mount point: either all nodes share one volume, or each has its own.
fn check_mount(
    one: &ContainerObservation,
    others: &[&ContainerObservation],
    at: &str,
) -> Option<Oddity> {
    let theirs: Vec<&str> = others.iter().map(|other| other.volume(at)).collect::<Option<_>>()?;
    let service = &one.service;
    let mine = one.volume(at);
    let usual = *theirs.first()?;
    // With only three nodes, a volume that two of them share may be right or wrong. Use its name to
    // decide whether it belongs to one node.
    let has_owner = |volume: &str| others.iter().any(|other| other.service.ends_with(volume));
    let is_shared = theirs.iter().all(|volume| *volume == usual) && !has_owner(usual);
    let is_each_own =
        theirs.iter().all(|it| theirs.iter().filter(|other| *other == it).count() == 1);
    let twin = others.iter().find(|other| other.volume(at) == mine);
    let (said, change) = match (mine, twin) {
        _ if is_shared && mine != Some(usual) => (
            format!(
                "{service} mounts {} at {at}, the other nodes {usual}",
                mine.unwrap_or("no volume")
            ),
            format!("mount {usual} at {at} of {service}"),
        ),
        (None, _) if is_each_own => (
            format!(
                "{service} has no volume at {at}, so its data is lost when the container is \
                 removed"
            ),
            format!("mount a volume of its own at {at} of {service}"),
        ),
        (Some(mine), Some(twin))
            if is_each_own && (has_owner(mine) || others.len() > 2 && !service.ends_with(mine)) =>
        {
            (
                format!("{service} shares the volume {mine} with {}", twin.service),
                format!("mount a volume of its own at {at} of {service}"),
            )
        }
        _ => return None,
    };
    Some(Oddity { said, change, effect: Effect::Files { at: at.to_owned(), is_shared } })
}
