//! Checks of Compose files, Dockerfiles and the engine: problems that `docker-compose config -q`
//! accepts, but on which `build` or `up` fails.

mod compose;
mod containers;
mod dockerfile;
mod ignore;
mod nodes;
pub(super) mod oddities;
mod ports;

use std::collections::{BTreeMap, BTreeSet};

pub use compose::{Build, Compose, Port, Service, expand_variables};
pub use containers::{ContainerObservation, check_containers};
pub use dockerfile::{Copy, parse_copy_sources, parse_locked_packages};
pub use ignore::is_ignored;

use super::{Check, Report};
use dsync_core::problem::CheckId;

/// Less memory than this is not enough to compile on all cores.
const LEAST_MEMORY: u64 = 4 * 1024 * 1024 * 1024;
/// Disk space that a build and its layers need.
const LEAST_DISK: u64 = 8 * 1024 * 1024 * 1024;
/// Number of files that a build needs, with its crates and layers.
const LEAST_INODES: u64 = 200_000;

/// Whether a Docker tool is installed and usable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tool {
    /// The tool works. Holds its version.
    There(String),
    /// The tool is not installed.
    Missing,
    /// This user is not allowed to use the tool. Holds the reason.
    Denied(String),
    /// The tool does not answer. Holds the reason.
    Down(String),
}

/// A Dockerfile of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerfileObservation {
    /// The path of the Dockerfile, for messages.
    pub path: String,
    /// The contents of the Dockerfile, or `None` if it does not exist.
    pub text: Option<String>,
    /// True if the build context exists.
    pub context: bool,
    /// The sources of the Dockerfile's `COPY` instructions, each with whether it exists and whether
    /// `.dockerignore` excludes it.
    pub sources: BTreeMap<String, (bool, bool)>,
    /// Names of the packages in the Cargo.lock of its context; `None`: there is no such file.
    pub locked: Option<BTreeSet<String>>,
}

/// All observations about Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerObservation {
    /// The state of the `docker` command-line client.
    pub client: Tool,
    /// The state of the Docker engine.
    pub engine: Tool,
    /// The state of Compose, version 1 or 2.
    pub compose_tool: Tool,
    /// The command: `docker compose` or `docker-compose`.
    pub compose_command: &'static str,
    /// The plugin buildx, which includes `BuildKit`.
    pub buildx: Tool,
    /// Path of the compose file.
    pub path: String,
    /// The Compose file, or why it cannot be read.
    pub compose: Result<Compose, String>,
    /// Dockerfiles, by the services that use them.
    pub dockerfiles: BTreeMap<String, DockerfileObservation>,
    /// Number of cores and bytes of memory of the engine.
    pub machine: Option<(u64, u64)>,
    /// Free bytes on the disk of the engine.
    pub disk_free: Option<u64>,
    /// Free inodes on the disk of the engine, or `None` if unknown or unlimited.
    pub inodes_free: Option<u64>,
    /// Containers of this Compose file.
    pub containers: Vec<ContainerObservation>,
    /// Volumes of this project, which a clean-up with --volumes would delete.
    pub volumes: Vec<String>,
}

/// Derives a report from the observations about Docker.
pub fn check_docker(observed: &DockerObservation) -> Report {
    let mut checks = check_tools(observed);
    match &observed.compose {
        Err(why) => checks.push(
            Check::fail(CheckId::ComposeFile, format!("{} cannot be read", observed.path))
                .with_evidence(why.clone())
                .with_fix(format!(
                    "correct {}; check it with {} -f {} config -q",
                    observed.path, observed.compose_command, observed.path
                )),
        ),
        Ok(compose) => {
            checks.extend(compose::checks(compose, &observed.path));
            checks.extend(nodes::checks(compose));
        }
    }
    for (service, file) in &observed.dockerfiles {
        checks.extend(dockerfile::checks(service, file));
    }
    checks.extend(check_resources(observed));
    checks.extend(check_containers(observed.compose.as_ref().ok(), &observed.containers));
    for (id, text) in [
        (CheckId::ComposeFile, format!("{} can be read", observed.path)),
        (CheckId::ComposeDefinitions, "networks and volumes are defined".to_owned()),
        (CheckId::ComposeNetwork, "nodes are on one network".to_owned()),
        (CheckId::PublishedPorts, "published ports are unique".to_owned()),
        (CheckId::ComposeNodeIds, "every node has its own name and port".to_owned()),
        (CheckId::ComposePeerNames, "PEER_ADDRESSES contain service names".to_owned()),
        (CheckId::HealthChecks, "health checks exist and need no shell".to_owned()),
        (CheckId::ComposeSettings, "nodes accept their settings".to_owned()),
        (CheckId::ComposePeerLists, "PEER_ADDRESSES agree".to_owned()),
        (CheckId::Dockerfiles, "Dockerfiles are valid".to_owned()),
        (CheckId::CopiedFiles, "files that Dockerfiles copy exist".to_owned()),
    ] {
        if observed.compose.is_ok() && checks.iter().all(|check| check.id != id) {
            checks.push(Check::pass(id, text));
        }
    }
    Report::from_checks(checks)
}

/// Checks the tools in order: if one is missing, the checks that need it are skipped.
fn check_tools(observed: &DockerObservation) -> Vec<Check> {
    let mut found = Vec::new();
    match &observed.client {
        Tool::There(version) => {
            found.push(Check::pass(CheckId::DockerInstalled, format!("docker {version}")));
        }
        Tool::Missing => {
            found.push(Check::skip(
                CheckId::DockerInstalled,
                "docker is not installed: only the files were checked",
            ));
            return found;
        }
        Tool::Denied(why) | Tool::Down(why) => {
            found.push(Check::skip(
                CheckId::DockerInstalled,
                format!("docker cannot be run: {why}"),
            ));
            return found;
        }
    }
    found.push(match &observed.engine {
        Tool::There(version) => {
            Check::pass(CheckId::DockerEngine, format!("the engine answers: {version}"))
        }
        Tool::Denied(why) => {
            Check::fail(CheckId::DockerPermission, "this user is not allowed to use the engine")
                .with_evidence(why.clone())
                .with_fix(
                    "sudo usermod -aG docker \"$USER\", then log in again; or run it with sudo",
                )
        }
        Tool::Missing => Check::skip(CheckId::DockerEngine, "the engine was not checked"),
        Tool::Down(why) => Check::fail(CheckId::DockerEngine, "no Docker engine answers")
            .with_evidence(why.clone())
            .with_fix("start it: sudo systemctl start docker, or Docker Desktop"),
    });
    found.push(match &observed.compose_tool {
        Tool::There(version) if is_compose_too_old_for_engine(version, &observed.engine) => {
            let text =
                format!("docker-compose {version} cannot recreate containers with this engine");
            Check::warn(CheckId::ComposeInstalled, text)
                .with_evidence(
                    "it fails with KeyError: 'ContainerConfig', a field that engines from version \
                     25 on do not send",
                )
                .with_fix(
                    "install Compose 2 (the package docker-compose-plugin or docker-compose-v2), \
                     and run it as docker compose",
                )
        }
        Tool::There(version) => {
            Check::pass(CheckId::ComposeInstalled, format!("compose {version}"))
        }
        Tool::Missing | Tool::Denied(_) | Tool::Down(_) => Check::skip(
            CheckId::ComposeInstalled,
            "neither `docker compose` nor docker-compose is installed",
        ),
    });
    found.push(check_buildx(observed));
    found
}

/// True if version 1 of Compose needs a field that newer engines do not send.
fn is_compose_too_old_for_engine(compose: &str, engine: &Tool) -> bool {
    let major = |version: &str| version.split('.').next().and_then(|part| part.parse::<u32>().ok());
    let Tool::There(engine) = engine else { return false };
    major(compose) == Some(1) && major(engine).is_some_and(|engine| engine >= 25)
}

/// Checks that buildx is installed if a Dockerfile needs `BuildKit`. Otherwise the old builder is
/// enough.
fn check_buildx(observed: &DockerObservation) -> Check {
    let asks = |file: &DockerfileObservation| {
        let (line, what) = dockerfile::find_buildkit_instruction(file.text.as_deref()?)?;
        Some(format!("{}:{line}: {what}", file.path))
    };
    match (&observed.buildx, observed.dockerfiles.values().find_map(asks)) {
        (Tool::There(version), _) => {
            Check::pass(CheckId::DockerBuilder, format!("buildx {version}"))
        }
        (_, None) => Check::skip(
            CheckId::DockerBuilder,
            "buildx is not installed; these Dockerfiles do not need it",
        ),
        (_, Some(place)) => Check::fail(
            CheckId::DockerBuilder,
            "a Dockerfile needs BuildKit, but buildx is not installed",
        )
        .with_evidence(place)
        .with_fix("install the package docker-buildx-plugin (Debian: docker-buildx)"),
    }
}

fn check_resources(observed: &DockerObservation) -> Vec<Check> {
    let mut found = Vec::new();
    if let Some((cores, memory)) = observed.machine {
        let text =
            format!("the engine has {cores} cores and {} MiB of memory", memory / 1024 / 1024);
        found.push(if memory < LEAST_MEMORY {
            Check::warn(
                CheckId::BuildMemory,
                format!("{text}: not enough memory to build on all cores"),
            )
            .with_evidence(
                "the linker of a release build needs up to 2 GiB; with less, the build fails \
                     with exit code 137",
            )
            .with_fix(format!(
                "build with one job: {} -f {} build --build-arg CARGO_BUILD_JOBS=1",
                observed.compose_command, observed.path
            ))
        } else {
            Check::pass(CheckId::BuildMemory, text)
        });
    }
    if let Some(free) = observed.disk_free {
        let text = format!(
            "{} MiB are free on the disk where the engine stores images",
            free / 1024 / 1024
        );
        found.push(if free < LEAST_DISK {
            let mut check = Check::warn(CheckId::ImageSpace, text)
                .with_evidence("a clean build temporarily needs about 8 GiB")
                .with_fix("docker builder prune --filter until=168h");
            if !observed.volumes.is_empty() {
                check = check.with_evidence(format!(
                    "never `docker system prune -a --volumes`: it would destroy {}",
                    super::format_list(&observed.volumes)
                ));
            }
            check
        } else {
            Check::pass(CheckId::ImageSpace, text)
        });
    }
    if let Some(left) = observed.inodes_free.filter(|left| *left < LEAST_INODES) {
        let text = format!(
            "only {left} more files can be created on the disk where the engine stores images"
        );
        found.push(
            Check::warn(CheckId::ImageSpace, text)
                .with_evidence("no space left on device, though df shows some: see df -i")
                .with_fix("docker builder prune --filter until=168h"),
        );
    }
    found
}
