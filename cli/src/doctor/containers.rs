//! Checks the containers that compose created on this machine. Without Docker, or without the right
//! to use it, the result is empty.

use std::time::Duration;

use dsync_core::doctor::ContainerObservation;

use super::docker::{DockerOutput, run_docker};

/// A label of node images, because containers of other programs may use the same ports.
const NODE: &str = "label=dsync.stage=node";
/// A label of the containers of services. How a command of `run` has ended says nothing of them.
const SERVICE: &str = "label=com.docker.compose.oneoff=False";
/// The output format: one container per line, with fields separated by tabs. The first and the last
/// field are never empty.
const FIELDS: &str = "{{index .Config.Labels \"com.docker.compose.project\"}}\t\
    {{index .Config.Labels \"com.docker.compose.project.config_files\"}}\t\
    {{index .Config.Labels \"com.docker.compose.service\"}}\t{{.Name}}\t{{.State.Status}}\t\
    {{.State.ExitCode}}\t{{.State.OOMKilled}}\t\
    {{range $name, $at := .NetworkSettings.Networks}}{{$name}} {{end}}\t\
    {{range .HostConfig.PortBindings}}{{range .}}{{.HostPort}} {{end}}{{end}}\t{{.RestartCount}}";

/// A container, and the files that it was created from.
#[derive(Debug)]
pub(super) struct ContainerInfo {
    /// Its compose files, separated by commas.
    pub(super) files: String,
    pub(super) seen: ContainerObservation,
}

/// The containers of nodes, if Docker answers within this time.
pub(super) async fn examine(within: Duration) -> Vec<ContainerObservation> {
    let all = tokio::time::timeout(within, all(Some(NODE))).await.unwrap_or_default();
    all.into_iter().map(|made| made.seen).collect()
}

/// All containers that match the filter.
pub(super) async fn all(filter: Option<&str>) -> Vec<ContainerInfo> {
    let mut list = vec!["ps", "-aq", "--no-trunc", "--filter", SERVICE];
    list.extend(filter.into_iter().flat_map(|filter| ["--filter", filter]));
    let DockerOutput::Well(ids) = run_docker(&list).await else { return Vec::new() };
    if ids.is_empty() {
        return Vec::new();
    }
    let mut inspect = vec!["inspect", "--type", "container", "--format", FIELDS];
    inspect.extend(ids.lines());
    match run_docker(&inspect).await {
        DockerOutput::Well(lines) => lines.lines().filter_map(read).collect(),
        DockerOutput::Badly(_) | DockerOutput::Missing => Vec::new(),
    }
}

fn read(line: &str) -> Option<ContainerInfo> {
    let fields: Vec<&str> = line.split('\t').collect();
    let [project, files, service, name, state, code, memory, networks, published, restarts] =
        fields.try_into().ok()?;
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let seen = ContainerObservation {
        project: project.to_owned(),
        service: service.to_owned(),
        name: name.trim_start_matches('/').to_owned(),
        state: state.to_owned(),
        exit_code: code.parse().ok()?,
        out_of_memory: memory == "true",
        restarts: restarts.parse().ok()?,
        networks: words(networks),
        published: words(published),
    };
    Some(ContainerInfo { files: files.to_owned(), seen })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_docker_is_read() {
        let line = "docker\t/p/docker-compose.yml\tnode_lock_1\t/docker_node_lock_1_1\texited\t137\ttrue\t\
                    docker_dist_sys_net \t8001 \t2";
        let made = read(line).unwrap();
        assert_eq!(made.files, "/p/docker-compose.yml");
        let wanted = ContainerObservation {
            project: "docker".to_owned(),
            service: "node_lock_1".to_owned(),
            name: "docker_node_lock_1_1".to_owned(),
            state: "exited".to_owned(),
            exit_code: 137,
            out_of_memory: true,
            restarts: 2,
            networks: vec!["docker_dist_sys_net".to_owned()],
            published: vec!["8001".to_owned()],
        };
        assert_eq!(made.seen, wanted);
        assert!(read("permission denied").is_none());
    }
}
