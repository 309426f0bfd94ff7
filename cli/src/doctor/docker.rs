//! Checks Docker: the tools, the compose file, its Dockerfiles and the containers. Changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dsync_core::text;
use dsync_doctor::{
    Compose, DockerObservation, DockerfileObservation, Tool, is_ignored, parse_copy_sources,
    parse_locked_packages,
};
use tokio::process::Command;

use super::{compose, containers, host};
use crate::settings::{node_file, read_env_var};

/// Timeout for one Docker command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Collects the observations for `dsctl doctor docker`.
pub(super) async fn observe_docker(file: &str) -> DockerObservation {
    let compose = read_compose(file);
    let dockerfiles = compose.as_ref().map_or_default(|compose| inspect_dockerfiles(file, compose));
    let client = match run_docker(&["--version"]).await {
        DockerOutput::Success(text) => {
            Tool::There(text.trim_start_matches("Docker version ").to_owned())
        }
        DockerOutput::Missing => Tool::Missing,
        DockerOutput::Failed(why) | DockerOutput::TimedOut(why) => Tool::Down(why),
    };
    let mut observed = DockerObservation {
        client,
        engine: Tool::Missing,
        compose_tool: Tool::Missing,
        compose_command: "docker compose",
        buildx: Tool::Missing,
        path: file.to_owned(),
        compose,
        dockerfiles,
        machine: None,
        disk_free: None,
        inodes_free: None,
        containers: Vec::new(),
        volumes: Vec::new(),
    };
    if matches!(observed.client, Tool::There(_)) {
        query_docker(&mut observed, file).await;
    }
    observed
}

/// Reads and parses a compose file, resolving variables from the environment and from `.env`.
pub(super) fn read_compose(file: &str) -> Result<Compose, String> {
    read_text(file).and_then(|text| {
        let beside =
            node_file::read(&compose_file_dir(file).join(".env").to_string_lossy()).file.lines;
        let of_file = |name: &str| beside.iter().rev().find(|line| line.key == name);
        let known = |name: &str| {
            read_env_var(name).or_else(|| of_file(name).map(|line| line.value.clone()))
        };
        compose::parse(&text, &known).map(|compose| with_env_files(file, compose))
    })
}

/// Reads a file as text. The error names the file.
fn read_text(file: impl AsRef<Path>) -> Result<String, String> {
    let name = file.as_ref().display();
    let bytes = fs::read(&file).map_err(|error| format!("{name}: {error}"))?;
    text::decode(&bytes).map_err(|why| format!("{name}: {why}"))
}

/// Returns the directory of a compose file, which its relative paths start from.
fn compose_file_dir(file: &str) -> PathBuf {
    Path::new(file).parent().map_or_else(|| PathBuf::from("."), Path::to_owned)
}

/// Adds the variables from `env_file:`. Those in `environment:` take precedence.
fn with_env_files(file: &str, mut compose: Compose) -> Compose {
    for service in &mut compose.services {
        for path in service.env_files.iter().rev() {
            let place = compose_file_dir(file).join(path);
            if service.optional_files.contains(path) && !place.exists() {
                continue;
            }
            let read = node_file::read(&place.to_string_lossy());
            service.file_problems.extend(read.problems.iter().map(ToString::to_string));
            for line in read.file.lines.into_iter().rev() {
                service.environment.entry(line.key).or_insert(line.value);
            }
        }
    }
    compose
}

/// The output of a docker command.
pub(super) enum DockerOutput {
    Success(String),
    Failed(String),
    /// The command timed out.
    TimedOut(String),
    Missing,
}

/// Runs `docker` with these arguments.
pub(super) async fn run_docker(arguments: &[&str]) -> DockerOutput {
    run("docker", arguments).await
}

/// Returns the last lines of a container's log; empty if they cannot be read.
pub(super) async fn fetch_container_log(container: &str) -> String {
    let mut command = Command::new("docker");
    command.args(["logs", "--tail", "30", container]).stdin(Stdio::null()).kill_on_drop(true);
    let output =
        tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await.ok().and_then(Result::ok);
    let output = output.filter(|output| output.status.success());
    // A node writes to stderr, Redis to stdout.
    let both = output.map_or_default(|output| [output.stdout, output.stderr].concat());
    String::from_utf8_lossy(&both).into_owned()
}

async fn run(program: &str, arguments: &[&str]) -> DockerOutput {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await {
        Err(_) => {
            DockerOutput::TimedOut(format!("no answer within {} s", COMMAND_TIMEOUT.as_secs()))
        }
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => DockerOutput::Missing,
        Ok(Err(error)) => DockerOutput::Failed(error.to_string()),
        Ok(Ok(output)) => {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            if output.status.success() {
                DockerOutput::Success(text(&output.stdout))
            } else {
                let why = text(&output.stderr);
                DockerOutput::Failed(
                    why.lines()
                        .next()
                        .unwrap_or("the docker command failed without an error message")
                        .to_owned(),
                )
            }
        }
    }
}

async fn query_docker(observed: &mut DockerObservation, file: &str) {
    const INFO: &str = "{{.ServerVersion}}\t{{.NCPU}}\t{{.MemTotal}}\t{{.DockerRootDir}}";
    // If the engine is down, `info` prints zeros and succeeds with some clients, and reports only a
    // wrong format with others. A list of containers always comes from the engine.
    let (list, info, second, first, buildx) = tokio::join!(
        run_docker(&["ps", "--quiet", "--last", "1"]),
        run_docker(&["info", "--format", INFO]),
        run_docker(&["compose", "version", "--short"]),
        run("docker-compose", &["version", "--short"]),
        run_docker(&["buildx", "version"]),
    );
    if let DockerOutput::Success(version) = buildx {
        observed.buildx = Tool::There(version);
    }
    (observed.compose_command, observed.compose_tool) = match (second, first) {
        (DockerOutput::Success(version), _) => ("docker compose", Tool::There(version)),
        (_, DockerOutput::Success(version)) => ("docker-compose", Tool::There(version)),
        _ => ("docker compose", Tool::Missing),
    };
    if let Some(why) = compose_config_error(observed, file).await {
        observed.compose = Err(why);
    }
    match list {
        DockerOutput::Success(_) => {
            let text = if let DockerOutput::Success(text) = info { text } else { String::new() };
            let fields: Vec<&str> = text.split('\t').collect();
            let field = |at: usize| fields.get(at).copied().unwrap_or_default();
            observed.engine = Tool::There(field(0).to_owned());
            observed.machine = field(1).parse().ok().zip(field(2).parse().ok());
            // The free space may be unknown, because the Docker engine may run on another machine.
            (observed.disk_free, observed.inodes_free) = host::free_disk_space(Path::new(field(3)));
        }
        DockerOutput::Failed(why) if why.contains("permission denied") => {
            observed.engine = Tool::Denied(why);
        }
        DockerOutput::Failed(why) | DockerOutput::TimedOut(why) => {
            observed.engine = Tool::Down(why);
        }
        DockerOutput::Missing => return,
    }
    if matches!(observed.engine, Tool::There(_)) {
        add_containers_and_volumes(observed, file).await;
    }
}

/// Returns the error with which Compose rejects the file, if Compose is installed.
async fn compose_config_error(observed: &DockerObservation, file: &str) -> Option<String> {
    let Tool::There(_) = observed.compose_tool else { return None };
    let question = ["-f", file, "config", "-q"];
    let answer = if observed.compose_command == "docker-compose" {
        run("docker-compose", &question).await
    } else {
        run_docker(&[&["compose"], &question[..]].concat()).await
    };
    match answer {
        DockerOutput::Failed(why) => Some(format!("{}: {why}", observed.compose_command)),
        DockerOutput::Success(_) | DockerOutput::TimedOut(_) | DockerOutput::Missing => None,
    }
}

/// Adds the containers and volumes of the projects that were created from this compose file.
async fn add_containers_and_volumes(observed: &mut DockerObservation, file: &str) {
    let whole = fs::canonicalize(file).unwrap_or_else(|_| PathBuf::from(file));
    // Version 1 of compose stores the paths as they were typed.
    let is_ours = |one: &str| {
        Path::new(one) == whole
            || fs::canonicalize(one).is_ok_and(|one| one == whole)
            || one == file
    };
    let mut projects = Vec::new();
    for made in containers::all().await.into_iter().filter(|one| one.files.split(',').any(is_ours))
    {
        if !projects.contains(&made.seen.project) {
            projects.push(made.seen.project.clone());
        }
        observed.containers.push(made.seen);
    }
    containers::add_logs(observed.containers.iter_mut()).await;
    for project in projects {
        let filter = format!("label=com.docker.compose.project={project}");
        let list = ["volume", "ls", "--filter", &filter, "--format", "{{.Name}}"];
        if let DockerOutput::Success(names) = run_docker(&list).await {
            observed.volumes.extend(names.lines().map(str::to_owned));
        }
    }
}

/// Inspects the Dockerfile of each service that has a build section.
fn inspect_dockerfiles(file: &str, compose: &Compose) -> BTreeMap<String, DockerfileObservation> {
    let folder = compose_file_dir(file);
    let built =
        compose.services.iter().filter_map(|service| Some((service, service.build.as_ref()?)));
    // Skip builds whose paths contain a variable, because its value is unknown here.
    built
        .filter(|(_, build)| !build.context.contains('$') && !build.dockerfile.contains('$'))
        .map(|(service, build)| {
            let context = folder.join(&build.context);
            let path = context.join(&build.dockerfile);
            let text = read_text(&path).ok();
            let ignore = read_text(context.join(".dockerignore")).unwrap_or_default();
            let copied = text.as_deref().map_or_default(parse_copy_sources);
            let sources = copied.into_iter().map(|copy| {
                let there = copy_source_exists(&context, &copy.source);
                let ignored = is_ignored(&ignore, &copy.source);
                (copy.source, (there, ignored))
            });
            let observed = DockerfileObservation {
                path: normalize_path(&path),
                context: context.is_dir(),
                sources: sources.collect(),
                locked: read_text(context.join("Cargo.lock"))
                    .ok()
                    .map(|text| parse_locked_packages(&text)),
                text,
            };
            (service.name.clone(), observed)
        })
        .collect()
}

/// Returns whether the source of a `COPY` exists. Sources with wildcards or variables are assumed
/// to exist, because only the engine evaluates them.
fn copy_source_exists(context: &Path, source: &str) -> bool {
    source.contains(['*', '?', '[', '$']) || context.join(source.trim_start_matches('/')).exists()
}

/// Simplifies a path such as `docker/../docker/Dockerfile.node`.
fn normalize_path(path: &Path) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in path.components() {
        let part = part.as_os_str().to_string_lossy().into_owned();
        match part.as_str() {
            ".." if parts.last().is_some_and(|last| last != "..") => drop(parts.pop()),
            "." => {}
            _ => parts.push(part),
        }
    }
    parts.join("/").replacen("//", "/", 1)
}
