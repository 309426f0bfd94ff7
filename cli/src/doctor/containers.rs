//! Checks the containers that compose created on this machine. Without Docker, or without the right
//! to use it, the result is empty.

use std::path::Path;

use dsync_core::config::Key;
use dsync_doctor::{Check, ContainerObservation, DialResult, check_containers};
use futures::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::docker::{DockerOutput, fetch_container_log, read_compose, run_docker};

/// A Docker filter for service containers. It excludes one-off `compose run` containers, whose exit
/// status says nothing about the service.
const SERVICE_FILTER: &str = "label=com.docker.compose.oneoff=False";
/// The variables of a container that the checks use. The others may be secrets.
const KEPT_VARIABLES: [Key; 4] = [Key::NodeId, Key::NodeHost, Key::NodePort, Key::NodeAdvertise];

/// A container, and the files that it was created from.
#[derive(Debug)]
pub(super) struct ContainerInfo {
    /// The container's compose files, separated by commas.
    pub(super) files: String,
    /// The directory of the first compose file.
    folder: String,
    /// Whether the container runs the dsync node image.
    is_node: bool,
    pub(super) seen: ContainerObservation,
}

/// Returns the containers of the Compose projects that have a node at one of these addresses, or
/// nothing if Docker is too slow. Containers of other programs may use the same ports.
pub(super) async fn find_cluster_containers(
    reach: &[DialResult],
    until: Instant,
) -> Vec<ContainerInfo> {
    let examined = async {
        let mut all = all().await;
        let is_meant = |one: &&ContainerInfo| {
            let is_at = |dialed: &DialResult| one.seen.is_at(&dialed.address);
            // Version 1 of Compose does not create the nodes' containers if the init container has
            // failed.
            one.is_node && (reach.iter().any(is_at) || one.seen.is_failed_init())
        };
        let meant: Vec<&ContainerInfo> = all.iter().filter(is_meant).collect();
        // Ignore a stopped project if another project or local nodes are running, because it may
        // list the same ports.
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

/// Adds the end of the log to each container that has failed or restarted.
pub(super) async fn add_logs(all: impl Iterator<Item = &mut ContainerObservation>) {
    let ended = all.filter(|one| one.exit_code != 0 || one.restarts > 0);
    join_all(ended.map(async |one| one.log = fetch_container_log(&one.name).await)).await;
}

/// Runs the checks on the containers of a project.
pub(super) fn run_container_checks(all: &[ContainerInfo]) -> Vec<Check> {
    // Version 1 of Compose stores the path as it was typed.
    let file = all.first().and_then(|one| {
        Some(Path::new(&one.folder).join(Path::new(one.files.split(',').next()?).file_name()?))
    });
    let compose = file.and_then(|file| read_compose(&file.to_string_lossy()).ok());
    let seen: Vec<ContainerObservation> = all.iter().map(|one| one.seen.clone()).collect();
    check_containers(compose.as_ref(), &seen)
}

/// Returns the containers of all Compose services on this machine.
pub(super) async fn all() -> Vec<ContainerInfo> {
    let list = ["ps", "-aq", "--no-trunc", "--filter", SERVICE_FILTER];
    let DockerOutput::Success(ids) = run_docker(&list).await else { return Vec::new() };
    if ids.is_empty() {
        return Vec::new();
    }
    let mut inspect = vec!["inspect", "--type", "container"];
    inspect.extend(ids.lines());
    match run_docker(&inspect).await {
        DockerOutput::Success(text) => serde_json::from_str::<Vec<Value>>(&text)
            .unwrap_or_default()
            .iter()
            .map(parse_container)
            .collect(),
        DockerOutput::Failed(_) | DockerOutput::TimedOut(_) | DockerOutput::Missing => Vec::new(),
    }
}

fn string_at(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn array_items_at<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn object_entries_at<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    value.pointer(pointer).and_then(Value::as_object).into_iter().flatten()
}

/// Parses the output of `docker inspect` for one container.
fn parse_container(all: &Value) -> ContainerInfo {
    let label = |name: &str| string_at(all, &format!("/Config/Labels/com.docker.compose.{name}"));
    let number = |pointer: &str| all.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
    let networks = || object_entries_at(all, "/NetworkSettings/Networks");
    let aliases = networks().flat_map(|(_, network)| array_items_at(network, "/Aliases"));
    let bindings = object_entries_at(all, "/HostConfig/PortBindings")
        .flat_map(|(_, port)| array_items_at(port, ""));
    let variables =
        array_items_at(all, "/Config/Env").filter_map(|one| one.as_str()?.split_once('='));
    let variables =
        variables.filter(|(name, _)| KEPT_VARIABLES.iter().any(|key| key.name() == *name));
    let mount = |one: &Value| {
        let source = if string_at(one, "/Type") == "volume" { "/Name" } else { "/Source" };
        (string_at(one, "/Destination"), string_at(one, source))
    };
    let seen = ContainerObservation {
        project: label("project"),
        service: label("service"),
        name: string_at(all, "/Name").trim_start_matches('/').to_owned(),
        state: string_at(all, "/State/Status"),
        exit_code: all.pointer("/State/ExitCode").and_then(Value::as_i64).unwrap_or_default(),
        out_of_memory: all.pointer("/State/OOMKilled") == Some(&Value::Bool(true)),
        restarts: number("/RestartCount"),
        networks: networks().map(|(name, _)| name.clone()).collect(),
        published: bindings.map(|binding| string_at(binding, "/HostPort")).collect(),
        aliases: Some(aliases.map(|alias| string_at(alias, "")).collect()),
        log: String::new(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        mounts: array_items_at(all, "/Mounts").map(mount).collect(),
        user: string_at(all, "/Config/User"),
        memory_limit: number("/HostConfig/Memory"),
    };
    let is_node = string_at(all, "/Config/Labels/dsync.stage") == "node";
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
    fn docker_inspect_output_is_parsed_without_secret_variables() {
        let made = parse_container(&json!({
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
