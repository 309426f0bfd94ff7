//! Tests the whole system in containers, using the shipped compose file unchanged.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync_harness::process::compose::{Compose, IMAGE, docker};
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{access, dsctl};
use dsync_harness::source::root;
use tokio::time::{Instant, sleep};

/// Number of running services in the compose file.
const SERVICES: usize = 11;
/// Maximum size that the image may add to its base image, in megabytes.
const IMAGE_MB: u64 = 60;
/// The size limit when `tests/run` had to use unoptimized binaries.
const UNOPTIMIZED_IMAGE_MB: u64 = 80;

/// An empty endpoint list, so that `dsctl` uses its defaults, which are the published ports.
const ANY: &str = "";

fn image_size_bytes(image: &str) -> u64 {
    let output = docker(&["image", "inspect", "--format", "{{.Size}}", image]);
    String::from_utf8_lossy(&output.stdout).trim().parse().expect("a size")
}

async fn start_compose_stack() -> Compose {
    let compose = Compose::of("docker-compose.yml");
    compose.run(&["up", "-d", "--no-build"]);
    let took = compose.wait_healthy(SERVICES).await;
    println!("all healthy {:.1} s after they were started", took.as_secs_f64());
    compose.use_cluster_credentials();
    compose
}

async fn dsctl_json(arguments: &[&str]) -> serde_json::Value {
    let mut arguments = arguments.to_vec();
    arguments.extend(["-o", "json"]);
    dsctl::run(ANY, &arguments).await.ok()
}

/// Uses locks, jobs and the cache through the published ports. Their data survives `down` and `start_compose_stack`,
/// and `down --volumes` removes it.
#[tokio::test]
async fn data_survives_compose_down_unless_volumes_are_removed() {
    let compose = start_compose_stack().await;
    let added = image_size_bytes(IMAGE).saturating_sub(image_size_bytes("debian:bookworm-slim"));
    println!(
        "the image adds {:.1} MB to its base",
        f64::from(u32::try_from(added / 1_000).unwrap_or(0)) / 1_000.0
    );
    let unoptimized = std::env::var_os("DSYNC_TEST_UNOPTIMIZED_IMAGE").is_some();
    let limit = if unoptimized { UNOPTIMIZED_IMAGE_MB } else { IMAGE_MB };
    assert!(added < limit * 1_000_000, "{added} bytes");
    let lock = dsctl_json(&["lock", "acquire", "kept", "--ttl", "1h"]).await;
    dsctl_json(&["queue", "push", "q", "work", "--id", "kept"]).await;
    for port in [7001, 7002, 7003] {
        let at = format!("127.0.0.1:{port}");
        let key = format!("k{port}");
        dsctl::run(&at, &["cache", "set", &key, "v"]).await.expect(0);
        assert_eq!(dsctl_json(&["cache", "get", &key]).await["value"], "v");
    }
    check_sentinel_addresses_are_reachable(&compose).await;
    Diagnosis::of(ANY).await.expect_healthy();
    let mut command = dsctl::command(ANY, &["doctor", "docker", "-o", "json"]);
    command.current_dir(root());
    let report = Diagnosis::from(dsctl::run_command(command).await);
    // Allow warnings, because the test machine may be low on memory or disk space.
    assert_eq!(report.run.code, 0, "{}", report.run);
    assert!(
        report.run.stdout.contains(&format!("{SERVICES} containers are running")),
        "{}",
        report.run
    );
    assert!(compose.run(&["logs", "node_lock_1"]).contains("node-lock-1"), "it logs");
    let inside = ["exec", "-T", "node_queue_2", "dsctl", "lock", "show", "kept", "-o", "json"];
    assert!(
        compose.run(&inside).contains("\"kept\""),
        "dsctl works inside, of another role's node"
    );
    let user = compose.exec("node_lock_1", &["id", "-u"]);
    assert_ne!(user.trim(), "0", "no node is root");
    compose.down(&[]);
    compose.run(&["up", "-d", "--no-build"]);
    compose.wait_healthy(SERVICES).await;
    let again = dsctl_json(&["lock", "show", "kept"]).await;
    assert_eq!(again["holders"][0]["token"], lock["token"], "the same grant");
    assert_eq!(dsctl_json(&["cache", "get", "k7002"]).await["value"], "v");
    let job = dsctl_json(&["queue", "pop", "q", "--ack"]).await;
    assert_eq!(job["items"][0]["id"], "kept");
    compose.down(&["--volumes"]);
    compose.run(&["up", "-d", "--no-build"]);
    compose.wait_healthy(SERVICES).await;
    // The cluster secret was also removed with the volumes, so the old credentials are rejected.
    dsctl::run(ANY, &["lock", "show", "kept"]).await.expect(77);
    compose.use_cluster_credentials();
    dsctl::run(ANY, &["lock", "show", "kept"]).await.expect(66);
    dsctl::run(ANY, &["cache", "get", "k7002"]).await.expect(66);
}

/// Checks that Sentinel replies give the published port to clients on the host, and the service
/// name to clients in a container.
async fn check_sentinel_addresses_are_reachable(compose: &Compose) {
    let token = access::current_access().expect("it was entered").token;
    let mut outside = Resp::open("127.0.0.1:7002").await;
    assert_eq!(outside.call(["AUTH", token.expose()]).await, "+OK");
    let address = ("SENTINEL get-master-addr-by-name dsync", "*2 $9 127.0.0.1 $4 7002");
    outside.expect(&[address, ("GET k7001", "$1 v")]).await;
    let authority = dsctl::run(ANY, &["ca"]).await.expect(0).stdout.clone();
    let script = format!(
        "echo \"$0\" >/tmp/ca.pem; REDISCLI_AUTH=$1 \
         redis-cli --tls --cacert /tmp/ca.pem -h node_cache_2 -p 7002 {}",
        address.0
    );
    let inside = compose.exec("redis", &["sh", "-c", &script, &authority, token.expose()]);
    assert_eq!(inside, "node_cache_2\n7002\n");
}

/// The leader's container is killed, and another one is cut off from the network: locks stay, the
/// doctor names each, and both come back.
#[tokio::test]
async fn killed_and_disconnected_containers_are_diagnosed_and_recover() {
    let compose = start_compose_stack().await;
    let lock = dsctl_json(&["lock", "acquire", "kept", "--ttl", "1h"]).await;
    let leader = dsctl_json(&["raft", "leader"]).await["leader"]["node"]
        .as_str()
        .expect("a name")
        .to_owned();
    let service = leader.replace('-', "_");
    compose.run(&["kill", &service]);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(dsctl_json(&["lock", "show", "kept"]).await["holders"][0]["token"], lock["token"]);
    let report = Diagnosis::of(ANY).await;
    report.expect("failed", "DS-NET-002", &leader);
    assert!(report.run.stdout.contains("exited with code 137"), "{}", report.run);
    compose.run(&["start", &service]);
    compose.wait_healthy(SERVICES).await;
    Diagnosis::run_command(ANY, &["doctor", "cluster", "health", "--wait", "30s"])
        .await
        .expect_healthy();
    let cut = if service == "node_lock_2" { "node_lock_3" } else { "node_lock_2" };
    let container = compose.container(cut);
    let networks = docker(&[
        "inspect",
        "--format",
        "{{range $k, $v := .NetworkSettings.Networks}}{{$k}}{{end}}",
        &container,
    ]);
    let network = String::from_utf8_lossy(&networks.stdout).trim().to_owned();
    assert!(network.ends_with("dist_sys_net"), "{network}");
    assert!(docker(&["network", "disconnect", &network, &container]).status.success());
    sleep(Duration::from_secs(3)).await;
    let report = Diagnosis::of(ANY).await;
    assert_eq!(report.verdict, "failed", "{}", report.run);
    assert_eq!(report.root_cause().1, cut.replace('_', "-"), "{}", report.run);
    assert!(report.run.stdout.contains("is not on dist_sys_net"), "{}", report.run);
    assert_eq!(dsctl_json(&["lock", "show", "kept"]).await["holders"][0]["token"], lock["token"]);
    assert_no_secret_is_exposed(&compose);
    let alias = ["network", "connect", "--alias", cut, &network, &container];
    assert!(docker(&alias).status.success());
    Diagnosis::run_command(ANY, &["doctor", "cluster", "health", "--wait", "40s"])
        .await
        .expect_healthy();
}

/// Asserts that neither the secret nor anything derived from it appears in container metadata,
/// image history, process lists or logs.
fn assert_no_secret_is_exposed(compose: &Compose) {
    let read = |file: &str| compose.exec("node_lock_1", &["cat", file]).trim().to_owned();
    let mut secrets = vec![read("/etc/dsync/cluster.secret"), read("/etc/dsync/redis.password")];
    for role in ["reader", "writer", "admin"] {
        let show = ["dsctl", "token", "show", "--role", role, "-o", "name"];
        let token = compose.exec("node_lock_1", &show);
        secrets.push(token.trim().to_owned());
    }
    let history = ["history", "--no-trunc", IMAGE];
    let mut shown = compose.run(&["logs"]) + &String::from_utf8_lossy(&docker(&history).stdout);
    for id in &compose.containers(None) {
        shown += &String::from_utf8_lossy(&docker(&["inspect", id]).stdout);
        shown += &String::from_utf8_lossy(&docker(&["top", id]).stdout);
    }
    assert!(shown.contains("dsync-node") && shown.contains("node-lock-1"), "nothing was looked at");
    for secret in secrets {
        assert!(
            secret.len() > 30 && !shown.contains(&secret),
            "a secret of {} letters",
            secret.len()
        );
    }
}

/// Replicas join the ring under load and leave it again; no job is lost, none comes twice.
#[tokio::test]
async fn scaling_queue_nodes_under_load_loses_and_duplicates_no_job() {
    let compose = start_compose_stack().await;
    let pushing = tokio::spawn(async {
        for number in 0..300 {
            let id = format!("job-{number}");
            dsctl_json(&["queue", "push", "load", "x", "--id", &id]).await;
        }
    });
    compose.run(&["up", "-d", "--no-build", "--scale", "node_queue_scalable=3"]);
    compose.wait_healthy(SERVICES + 2).await;
    let ring = wait_for_ring_size(6).await;
    let members = ring["items"].as_array().expect("a list").clone();
    let names: BTreeSet<&str> =
        members.iter().filter_map(|member| member["node"].as_str()).collect();
    assert_eq!(names.len(), 6, "each has a name of its own: {ring}");
    let idle = members.iter().any(|member| member["partitions"].as_u64() == Some(0));
    assert!(!idle, "all of them have partitions: {ring}");
    // A restarted replica must keep its name. Otherwise its old name would count as missing for a
    // minute, and block a rotation of the secret.
    let name = || compose.exec("node_queue_scalable", &["sh", "-c", "cat $DATA_DIR/node_id"]);
    let before = name();
    assert!(docker(&["restart", &compose.container("node_queue_scalable")]).status.success());
    assert_eq!(name(), before);
    compose.run(&["up", "-d", "--no-build", "--scale", "node_queue_scalable=1"]);
    pushing.await.expect("all jobs are pushed");
    let mut seen = BTreeSet::new();
    while seen.len() < 300 {
        let jobs =
            dsctl::run(ANY, &["queue", "pop", "load", "-n", "50", "--ack", "-o", "json"]).await;
        if jobs.code == 66 {
            break;
        }
        for job in jobs.ok()["items"].as_array().expect("a list") {
            let id = job["id"].as_str().expect("an id").to_owned();
            assert!(seen.insert(id.clone()), "{id} came twice");
        }
    }
    assert_eq!(seen.len(), 300, "no job is lost");
    wait_for_ring_size(4).await;
}

/// Waits until the ring has `nodes` members, and returns it. Each node refreshes its ring once a
/// second.
async fn wait_for_ring_size(nodes: usize) -> serde_json::Value {
    let until = Instant::now() + Duration::from_secs(10);
    loop {
        let ring = dsctl_json(&["queue", "ring"]).await;
        if ring.get("items").and_then(|items| items.as_array()).map(Vec::len) == Some(nodes) {
            return ring;
        }
        assert!(Instant::now() < until, "not {nodes} nodes: {ring}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// An unreachable Docker engine is reported as a finding, and does not make the doctor hang.
#[tokio::test]
async fn an_unreachable_docker_engine_is_diagnosed() {
    let mut command = dsctl::command(ANY, &["doctor", "docker", "-o", "json"]);
    command.current_dir(root());
    command.env("DOCKER_HOST", "unix:///nonexistent/docker.sock");
    let report = Diagnosis::from(dsctl::run_command(command).await);
    report.expect("failed", "DS-DOCK-002", "");
}

/// Without either version of compose, the files are checked all the same.
#[tokio::test]
async fn docker_files_are_checked_even_without_compose() {
    let folder = tempfile::TempDir::with_prefix("dsync-path-").expect("a folder can be made");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let docker = std::env::split_paths(&path).map(|folder| folder.join("docker"));
    let docker = docker.into_iter().find(|file| file.exists()).expect("docker is on the PATH");
    std::os::unix::fs::symlink(docker, folder.path().join("docker")).expect("it is writable");
    let here = |mut command: std::process::Command| {
        command.env("PATH", folder.path()).env("HOME", folder.path());
        command
    };
    let mut command = here(dsctl::command(ANY, &["doctor", "docker", "-o", "json"]));
    command.current_dir(root());
    let report = Diagnosis::from(dsctl::run_command(command).await);
    // Compose 2 is a docker plugin, so it may be available whatever the PATH is.
    let mut version = here(std::process::Command::new("docker"));
    let is_there = version.args(["compose", "version"]).output().is_ok_and(|o| o.status.success());
    let checks = report.document["checks"].as_array().expect("a list").clone();
    let of = |id: &str| checks.iter().find(|check| check["id"] == id).expect("it was looked at");
    assert_eq!(of("DS-DOCK-004")["status"], if is_there { "pass" } else { "skip" });
    assert_eq!(of("DS-DOCK-030")["status"], "pass", "{}", report.run);
}

/// A container that is removed when the test ends.
struct Container(String);

impl Drop for Container {
    fn drop(&mut self) {
        docker(&["rm", "--force", "--volumes", &self.0]);
    }
}

/// This is the usual mistake when a node file is used in a container unchanged.
#[tokio::test]
async fn redis_host_localhost_in_a_container_is_diagnosed() {
    let name = format!("dsynctest{}", std::process::id());
    let mut ports = dsync_harness::process::ports::Ports::claim();
    let published = format!("127.0.0.1:{}", ports.take());
    let publish = format!("{published}:9001");
    let mut arguments = vec!["run", "--detach", "--name", &name, "--publish", &publish];
    let environment = [
        "NODE_ID=node-queue-1",
        "NODE_TYPE=queue",
        "NODE_PORT=9001",
        "NODE_ADVERTISE=node_queue_1:9001",
        "DSYNC_INSECURE=1",
        "REDIS_HOST=localhost",
        "REDIS_PORT=6379",
    ];
    arguments.extend(environment.iter().flat_map(|one| ["--env", one]));
    arguments.push(IMAGE);
    let started = docker(&arguments);
    let _container = Container(name.clone());
    assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
    let until = Instant::now() + Duration::from_secs(20);
    while dsctl::run(&published, &["node", "ping", &published]).await.code != 0 {
        assert!(Instant::now() < until, "the node does not answer");
        sleep(Duration::from_millis(100)).await;
    }
    Diagnosis::of(&published).await.expect("failed", "DS-REDIS-002", "node-queue-1");
}
