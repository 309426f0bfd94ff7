//! Checks the containers that compose created on this machine. Without Docker, or without the right
//! to use it, the result is empty.

use std::path::Path;

use dsync_core::config::Key;
use dsync_core::doctor::{Check, ContainerObservation, DialResult, check_containers};
use futures::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::docker::{DockerOutput, log_of, read_compose, run_docker};

/// A label of the containers of services. How a command of `run` has ended says nothing of them.
const SERVICE: &str = "label=com.docker.compose.oneoff=False";
/// The variables of a container that the checks use. The others may be secrets.
const KEPT: [Key; 4] = [Key::NodeId, Key::NodeHost, Key::NodePort, Key::NodeAdvertise];

/// A container, and the files that it was created from.
#[derive(Debug)]
pub(super) struct ContainerInfo {
    /// Its compose files, separated by commas.
    pub(super) files: String,
    /// The folder of the first one.
    folder: String,
    /// It has the image of a node.
    is_node: bool,
    pub(super) seen: ContainerObservation,
}

/// The containers of the projects that have a node at one of these addresses, if Docker answers in time.
/// Containers of other programs may use the same ports.
pub(super) async fn examine(reach: &[DialResult], until: Instant) -> Vec<ContainerInfo> {
    let examined = async {
        let mut all = all().await;
        let is_meant = |one: &&ContainerInfo| {
            let is_at = |dialed: &DialResult| one.seen.is_at(&dialed.address);
            // After a failed init, Compose 1 does not create the containers of nodes.
            one.is_node && (reach.iter().any(is_at) || one.seen.is_failed_init())
        };
        let meant: Vec<&ContainerInfo> = all.iter().filter(is_meant).collect();
        // A project that was left stopped may have the ports of the one that runs, or of local nodes.
        let runs = meant.iter().any(|one| one.seen.state == "running");
        let has_local_nodes = !runs && reach.iter().any(|dialed| dialed.dial.node.is_some());
        let is_live =
            |one: &&&ContainerInfo| !has_local_nodes && (!runs || one.seen.state == "running");
        let projects: Vec<String> =
            meant.iter().filter(is_live).map(|one| one.seen.project.clone()).collect();
        all.retain(|one| projects.contains(&one.seen.project));
        add_logs(all.iter_mut().map(|one| &mut one.seen)).await;
        all
    };
    tokio::time::timeout_at(until, examined).await.unwrap_or_default()
}

/// Reads the end of the log of those that have ended at least once.
pub(super) async fn add_logs(all: impl Iterator<Item = &mut ContainerObservation>) {
    let ended = all.filter(|one| one.exit_code != 0 || one.restarts > 0);
    join_all(ended.map(async |one| one.log = log_of(&one.name).await)).await;
}

/// The checks of the containers of a project.
pub(super) fn checks(all: &[ContainerInfo]) -> Vec<Check> {
    // Version 1 of Compose stores the path as it was typed.
    let file = all.first().and_then(|one| {
        Some(Path::new(&one.folder).join(Path::new(one.files.split(',').next()?).file_name()?))
    });
    let compose = file.and_then(|file| read_compose(&file.to_string_lossy()).ok());
    let seen: Vec<ContainerObservation> = all.iter().map(|one| one.seen.clone()).collect();
    check_containers(compose.as_ref(), &seen)
}

/// The containers of all services.
pub(super) async fn all() -> Vec<ContainerInfo> {
    let list = ["ps", "-aq", "--no-trunc", "--filter", SERVICE];
    let DockerOutput::Well(ids) = run_docker(&list).await else { return Vec::new() };
    if ids.is_empty() {
        return Vec::new();
    }
    let mut inspect = vec!["inspect", "--type", "container"];
    inspect.extend(ids.lines());
    match run_docker(&inspect).await {
        DockerOutput::Well(text) => {
            serde_json::from_str::<Vec<Value>>(&text).unwrap_or_default().iter().map(read).collect()
        }
        DockerOutput::Badly(_) | DockerOutput::TimedOut(_) | DockerOutput::Missing => Vec::new(),
    }
}

fn text(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn entries<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    value.pointer(pointer).and_then(Value::as_object).into_iter().flatten()
}

/// Reads what `docker inspect` prints of a container.
fn read(all: &Value) -> ContainerInfo {
    let label = |name: &str| text(all, &format!("/Config/Labels/com.docker.compose.{name}"));
    let number = |pointer: &str| all.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
    let networks = || entries(all, "/NetworkSettings/Networks");
    let aliases = networks().flat_map(|(_, network)| items(network, "/Aliases"));
    let bindings = entries(all, "/HostConfig/PortBindings").flat_map(|(_, port)| items(port, ""));
    let variables = items(all, "/Config/Env").filter_map(|one| one.as_str()?.split_once('='));
    let variables = variables.filter(|(name, _)| KEPT.iter().any(|key| key.name() == *name));
    let mount = |one: &Value| {
        let source = if text(one, "/Type") == "volume" { "/Name" } else { "/Source" };
        (text(one, "/Destination"), text(one, source))
    };
    let seen = ContainerObservation {
        project: label("project"),
        service: label("service"),
        name: text(all, "/Name").trim_start_matches('/').to_owned(),
        state: text(all, "/State/Status"),
        exit_code: all.pointer("/State/ExitCode").and_then(Value::as_i64).unwrap_or_default(),
        out_of_memory: all.pointer("/State/OOMKilled") == Some(&Value::Bool(true)),
        restarts: number("/RestartCount"),
        networks: networks().map(|(name, _)| name.clone()).collect(),
        published: bindings.map(|binding| text(binding, "/HostPort")).collect(),
        aliases: Some(aliases.map(|alias| text(alias, "")).collect()),
        log: String::new(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        mounts: items(all, "/Mounts").map(mount).collect(),
        user: text(all, "/Config/User"),
        memory_limit: number("/HostConfig/Memory"),
    };
    let is_node = text(all, "/Config/Labels/dsync.stage") == "node";
    ContainerInfo {
        files: label("project.config_files"),
        folder: label("project.working_dir"),
        is_node,
        seen,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_docker_tells_is_read_without_secrets() {
        let made = read(&json!({
            "Name": "/p_a_1",
            "RestartCount": 2,
            "State": {"Status": "exited", "ExitCode": 137, "OOMKilled": true},
            "Config": {
                "Labels": {"com.docker.compose.project": "p", "com.docker.compose.service": "a"},
                "Env": ["NODE_PORT=8001", "CLUSTER_SECRET=x"],
                "User": "10001",
            },
            "HostConfig": {"Memory": 7, "PortBindings": {"8001/tcp": [{"HostPort": "81"}]}},
            "NetworkSettings": {"Networks": {"p_net": {"Aliases": ["a"]}}},
            "Mounts": [{"Type": "volume", "Name": "p_data", "Source": "/v", "Destination": "/d"}],
        }));
        let wanted = ContainerObservation {
            project: "p".to_owned(),
            service: "a".to_owned(),
            name: "p_a_1".to_owned(),
            state: "exited".to_owned(),
            exit_code: 137,
            out_of_memory: true,
            restarts: 2,
            networks: vec!["p_net".to_owned()],
            published: vec!["81".to_owned()],
            aliases: Some(vec!["a".to_owned()]),
            log: String::new(),
            variables: [("NODE_PORT".to_owned(), "8001".to_owned())].into(),
            mounts: [("/d".to_owned(), "p_data".to_owned())].into(),
            user: "10001".to_owned(),
            memory_limit: 7,
        };
        assert_eq!(made.seen, wanted);
    }
}
