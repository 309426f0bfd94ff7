//! Tests `dsctl doctor` on node files, compose files and Dockerfiles that each have one fault.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::dsctl;
use dsync_harness::source::root;
use tempfile::TempDir;

/// Creates a build context with the real Docker files, and empty placeholders for the crates and
/// their manifests.
fn create_build_context() -> TempDir {
    let folder = TempDir::with_prefix("dsync-docker-").expect("a temporary folder can be made");
    let at = |path: &str| folder.path().join(path);
    let shared =
        ["commit", "core", "derive", "doctor", "ops", "rpc"].map(|name| format!("shared/{name}"));
    let crates = || {
        shared.iter().map(String::as_str).chain([
            "daemon",
            "cli",
            "tests",
            "tests/harness",
            "tests/sim",
        ])
    };
    for path in crates().chain(["docker", ".cargo"]) {
        fs::create_dir_all(at(path)).expect("the folder is writable");
    }
    for path in ["docker/Dockerfile.node", "docker/docker-compose.yml", ".dockerignore"] {
        fs::copy(root().join(path), at(path)).expect("the file is there");
    }
    let manifests: Vec<_> = crates().map(|folder| format!("{folder}/Cargo.toml")).collect();
    for path in manifests.iter().map(String::as_str).chain(["Cargo.toml", "Cargo.lock"]) {
        fs::write(at(path), "").expect("the folder is writable");
    }
    folder
}

fn edit(folder: &Path, file: &str, from: &str, to: &str) {
    let path = folder.join(file);
    let text = fs::read_to_string(&path).expect("the file is there");
    assert!(text.contains(from), "{file} has no {from}");
    fs::write(path, text.replacen(from, to, 1)).expect("the folder is writable");
}

/// Runs the doctor without docker on the PATH, so that it checks only the files.
async fn doctor(folder: &Path, file: &str) -> Diagnosis {
    let mut command = dsctl::command("", &["doctor", "docker", "--file", file, "-o", "json"]);
    command.current_dir(folder).env("PATH", "/nonexistent");
    Diagnosis::from(dsctl::run_command(command).await)
}

const COMPOSE: &str = "docker/docker-compose.yml";
const DOCKERFILE: &str = "docker/Dockerfile.node";

#[tokio::test]
async fn shipped_docker_files_are_healthy_and_a_missing_docker_is_skipped() {
    let folder = create_build_context();
    let report = doctor(folder.path(), COMPOSE).await;
    report.expect_healthy();
    assert!(report.run.stdout.contains("docker is not installed"), "{}", report.run);
    for file in [COMPOSE, "docker/docker-compose.single.yml"] {
        doctor(&root(), file).await.expect_healthy();
    }
}

/// In Docker 28, `docker info --format` succeeds and prints zeros when the engine is down. The
/// doctor must rely on a request to the engine itself.
#[tokio::test]
async fn an_unreachable_engine_is_diagnosed_even_if_docker_info_succeeds() {
    for (says, id) in [
        ("Cannot connect to the Docker daemon. Is it running?", "DS-DOCK-002"),
        ("permission denied while trying to connect to the docker API", "DS-DOCK-003"),
    ] {
        let folder = create_build_context();
        let client = format!(
            "#!/bin/sh\ncase \"$1\" in\n--version) echo Docker version 28.0.1;;\n\
             info) printf '\\t0\\t0\\t\\n';;\n*) echo '{says}' >&2; exit 1;;\nesac\n"
        );
        let path = folder.path().join("docker/docker");
        fs::write(&path, client).expect("the folder is writable");
        fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("it is ours");
        let mut command = dsctl::command("", &["doctor", "docker", "-o", "json"]);
        command.current_dir(folder.path()).env("PATH", folder.path().join("docker"));
        Diagnosis::from(dsctl::run_command(command).await).expect("failed", id, "");
    }
}

#[tokio::test]
async fn each_fault_in_a_dockerfile_or_compose_file_is_diagnosed() {
    type Case<'a> = (&'a str, &'a str, &'a str, &'a str, &'a str);
    let cases: [Case<'_>; 12] = [
        (DOCKERFILE, "FROM debian", "FRUM debian", "DS-DOCK-030", "init"),
        (DOCKERFILE, "--from=build", "--from=bild", "DS-DOCK-030", "init"),
        (DOCKERFILE, "COPY .cargo .cargo", "COPY .crago .cargo", "DS-DOCK-031", "init"),
        (
            COMPOSE,
            "dockerfile: docker/Dockerfile.node",
            "dockerfile: Dockerfile",
            "DS-DOCK-013",
            "init",
        ),
        (COMPOSE, "networks:\n  dist_sys_net:", "networks:\n  dist_sys:", "DS-DOCK-011", "init"),
        (
            COMPOSE,
            "    ports: [\"127.0.0.1:8002:8002\"]",
            "    ports: [\"127.0.0.1:8001:8002\"]",
            "DS-DOCK-014",
            "node_lock_2",
        ),
        (COMPOSE, "NODE_ID: node-lock-2", "NODE_ID: node-lock-1", "DS-DOCK-016", "node_lock_2"),
        (COMPOSE, "127.0.0.1:8002:8002", "127.0.0.1:8002:8003", "DS-DOCK-017", "node_lock_2"),
        (
            COMPOSE,
            "PEER_ADDRESSES: node_lock_2:8002",
            "PEER_ADDRESSES: node_lock_2:8003",
            "DS-DOCK-018",
            "node_lock_1",
        ),
        (COMPOSE, "REDIS_HOST: redis", "REDIS_HOST: localhost", "DS-DOCK-019", "node_queue_1"),
        (
            COMPOSE,
            "\"/usr/local/bin/dsd\", \"healthcheck\", \"--ready\"",
            "\"curl\", \"localhost\"",
            "DS-DOCK-020",
            "node_lock_1",
        ),
        (COMPOSE, "services:", "services: [", "DS-DOCK-010", ""),
    ];
    for (file, from, to, id, node) in cases {
        let folder = create_build_context();
        edit(folder.path(), file, from, to);
        doctor(folder.path(), COMPOSE).await.expect("failed", id, node);
    }
    let folder = create_build_context();
    fs::remove_file(folder.path().join("Cargo.lock")).expect("it was there");
    doctor(folder.path(), COMPOSE).await.expect("failed", "DS-DOCK-031", "init");
    doctor(folder.path(), "docker/nothing.yml").await.expect("failed", "DS-DOCK-010", "");
    // Settings in a service's `env_file` are checked too.
    let folder = create_build_context();
    fs::write(folder.path().join("docker/two.env"), "NODE_PORT=8009\n").expect("it is writable");
    edit(folder.path(), COMPOSE, "      NODE_PORT: 8002\n", "");
    edit(folder.path(), COMPOSE, "  node_lock_2:\n", "  node_lock_2:\n    env_file: two.env\n");
    doctor(folder.path(), COMPOSE).await.expect("failed", "DS-DOCK-017", "node_lock_2");
}

#[tokio::test]
async fn node_files_with_odd_encodings_or_mistakes_are_diagnosed() {
    let folder = TempDir::with_prefix("dsync-config-").expect("a temporary folder can be made");
    let shipped = |number: usize| root().join(format!("envs/lock_node{number}.env"));
    let write = |name: &str, text: String| -> String {
        let path: PathBuf = folder.path().join(name);
        fs::write(&path, text).expect("the folder is writable");
        path.display().to_string()
    };
    let read = |number: usize| fs::read_to_string(shipped(number)).expect("the file is there");
    let config = |files: Vec<String>| async move {
        let mut arguments = vec!["doctor", "config"];
        arguments.extend(files.iter().map(String::as_str));
        Diagnosis::run_command("", &arguments).await
    };
    let all: Vec<String> = (1..=3).map(|n| shipped(n).display().to_string()).collect();
    config(all).await.expect_healthy();
    let marked = write("marked.env", format!("\u{feff}{}", read(1)));
    config(vec![marked]).await.expect("degraded", "DS-CONF-006", "");
    let windows = write("windows.env", read(1).replace('\n', "\r\n"));
    config(vec![windows]).await.expect("degraded", "DS-CONF-006", "");
    let spaces = write("spaces.env", read(1).replace(":8002,", ":8002, "));
    config(vec![spaces]).await.expect("degraded", "DS-CONF-007", "");
    let twice = write("twice.env", read(2).replace("lock-node-2", "lock-node-1"));
    let first = shipped(1).display().to_string();
    config(vec![first.clone(), twice]).await.expect("failed", "DS-CONF-003", "lock-node-1");
    let key = write("key.env", read(1).replace("CLUSTER_ADDRESSES", "CLUSTER_ADRESSES"));
    config(vec![key]).await.expect("degraded", "DS-CONF-002", "");
    let nothing = folder.path().join("nothing.env").display().to_string();
    config(vec![first, nothing]).await.expect("failed", "DS-CONF-001", "");
}
