//! Rotates the cluster secret with the commands from docs/operate/secrets.md while clients run.
//!
//! `tests/containers/secrets.rs` does the same in containers.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::node::{Node, http_get};
use dsync_harness::process::ports::Ports;
use dsync_harness::process::steps::{Steps, assert_only_new_secret_works};
use dsync_harness::process::unit::Unit;
use dsync_harness::process::{Access, Cluster, Redis, RedisPlan, binaries, dsctl};
use rustix::process::Signal;
use tokio::time::sleep;

/// Stands in for the manual's `./restart NAME` and for `systemctl restart NAME`. The test owns the
/// processes, so the script asks the test for the restart and waits.
const RESTART: &str = "#!/bin/sh\nfor name; do :; done\n: > \"$HOME/asked.$name\"\n\
                       while [ -e \"$HOME/asked.$name\" ]; do sleep 0.05; done\n";

/// Three lock nodes, two queue nodes and their Redis, with a temporary folder in place of `/`.
struct Deployment {
    cluster: Cluster,
    redis: Redis,
    steps: Steps,
    /// The systemd unit that starts the nodes, if the scenario uses systemd.
    unit: Option<Unit>,
}

impl Deployment {
    async fn new(heading: &str) -> Self {
        let folder = tempfile::TempDir::with_prefix("dsync-test-").unwrap();
        let machine = folder.path().to_owned();
        fs::set_permissions(&machine, fs::Permissions::from_mode(0o755)).unwrap();
        let files = machine.join("etc/dsync");
        for (place, name) in [(&files, "restart"), (&machine.join("bin"), "systemctl")] {
            fs::create_dir_all(place).unwrap();
            fs::write(place.join(name), RESTART).unwrap();
            fs::set_permissions(place.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let redis = init_secret_and_start_redis(&files).await;
        let steps = Steps::read(heading);
        let unit = (heading == "systemd").then(|| Unit::read(&machine));
        let mut ports = Ports::claim();
        let nodes = prepare_nodes(&steps, &machine, &mut ports, (unit.is_some(), redis.port()));
        let cluster = Cluster::of(nodes, ports, folder);
        let mut site = Self { cluster, redis, steps, unit };
        for at in 0..site.cluster.nodes.len() {
            site.start(at);
        }
        Access::of(&[site.secret()], Right::Admin).enter();
        site
    }

    fn start(&mut self, at: usize) {
        let node = self.cluster.node(at);
        if let Some(unit) = &self.unit {
            unit.ready(node);
        }
        node.spawn();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.folder().join("etc/dsync").join(name)
    }

    /// Returns the current cluster secret.
    fn secret(&self) -> ClusterSecret {
        ClusterSecret::parse(&fs::read_to_string(self.file("cluster.secret")).unwrap()).unwrap()
    }

    /// Runs commands from the manual, and performs the restarts that they request.
    async fn run_commands(&mut self, commands: &str) {
        let home = self.cluster.folder().to_owned();
        let to = || File::options().create(true).append(true).open(home.join("steps.log")).unwrap();
        let own = [home.join("bin")].into_iter();
        let path = own.chain(std::env::split_paths(&binaries::search_path())).collect::<Vec<_>>();
        let files = self.file("").display().to_string();
        let mut shell = Command::new("sh")
            .args(["-euxc", &commands.replace("/etc/dsync", &files)])
            .current_dir(&files)
            .env_clear()
            .env("PATH", std::env::join_paths(path).unwrap())
            .env("HOME", &home)
            .env("DSCTL_ENDPOINTS", self.cluster.endpoints())
            .stdin(Stdio::null())
            .stdout(to())
            .stderr(to())
            .spawn()
            .unwrap();
        let status = loop {
            if let Some(status) = shell.try_wait().unwrap() {
                break status;
            }
            self.perform_requested_restarts().await;
            sleep(Duration::from_millis(20)).await;
        };
        let log = fs::read_to_string(home.join("steps.log")).unwrap();
        assert!(status.success(), "{commands}\n{log}");
    }

    async fn perform_requested_restarts(&mut self) {
        let home = self.cluster.folder().to_owned();
        let asked = |name: &str| {
            let names = [name.to_owned(), format!("dsd@{name}")];
            names.into_iter().map(|name| home.join(format!("asked.{name}"))).find(|it| it.exists())
        };
        if let Some(file) = asked("redis").or_else(|| asked("redis-server")) {
            self.redis.restart().await;
            fs::remove_file(file).unwrap();
        }
        let mut names = self.cluster.nodes.iter().map(|node| asked(&node.name)).enumerate();
        let Some((at, file)) = names.find_map(|(at, file)| Some((at, file?))) else { return };
        let node = self.cluster.node(at);
        node.signal(Signal::TERM);
        node.exit_code(Duration::from_secs(30)).await;
        self.start(at);
        fs::remove_file(file).unwrap();
    }

    /// Returns whether Redis accepts `password`.
    fn redis_accepts_password(&self, password: &str) -> bool {
        let url = format!("redis://dsync:{password}@127.0.0.1:{}/", self.redis.port());
        redis::Client::open(url).unwrap().get_connection().is_ok()
    }
}

/// Creates the cluster secret in `files`, and starts a Redis with the matching ACL file.
async fn init_secret_and_start_redis(files: &Path) -> Redis {
    let file = |name: &str| files.join(name).display().to_string();
    let [secret, acl] = ["cluster.secret", "users.acl"].map(file);
    let init = ["init", "--no-context", "--secret", &secret, "--redis-acl", &acl];
    dsctl::run("", &init).await.expect(0);
    let args = vec!["--aclfile".to_owned(), acl];
    Redis::start(RedisPlan { append_only: true, args, ..RedisPlan::default() }).await
}

/// Prepares the nodes that the manual names. With `by_unit`, they get their secrets as systemd
/// credentials.
fn prepare_nodes(
    steps: &Steps,
    machine: &Path,
    ports: &mut Ports,
    (by_unit, redis): (bool, u16),
) -> Vec<Node> {
    let names = steps.nodes();
    let listen: Vec<u16> = names.iter().map(|_| ports.take()).collect();
    let (locks, queues) = listen.split_at(3);
    let addresses = |of: &[u16], but: u16| {
        let others = of.iter().filter(|port| **port != but);
        others.map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    };
    let machine_name = machine.display();
    let one = |(name, port): (&String, &u16)| {
        let instance = name.trim_start_matches("dsd@");
        let is_lock = instance.starts_with("lock");
        let (peers, others) = if is_lock { (locks, queues) } else { (queues, locks) };
        let handed = format!("{machine_name}/run/credentials/{name}.service");
        let files = if by_unit { handed } else { format!("{machine_name}/etc/dsync") };
        let secret = format!("CLUSTER_SECRET_FILE={files}/cluster.secret\n");
        let store = format!(
            "REDIS_HOST=127.0.0.1\nREDIS_PORT={redis}\nREDIS_USERNAME=dsync\n\
             REDIS_PASSWORD_FILE={files}/redis.password\n"
        );
        let lines = format!(
            "PEER_ADDRESSES={}\nCLUSTER_ADDRESSES={}\n{}{}",
            addresses(peers, *port),
            addresses(others, *port),
            if by_unit { "" } else { &secret },
            if is_lock { "" } else { &store }
        );
        let mut node = Node::prepare(machine, instance, *port, ports.take(), &lines);
        node.role = if is_lock { Role::Lock } else { Role::Queue };
        node
    };
    names.iter().zip(&listen).map(one).collect()
}

async fn rotate_secret(heading: &str) {
    let mut site = Deployment::new(heading).await;
    let old = site.secret();
    let steps = site.steps.clone();
    let nodes = site.cluster.nodes.iter();
    let endpoints: Vec<String> = nodes.map(|node| node.listen.clone()).collect();
    site.run_commands(
        "CLUSTER_SECRET_FILE=cluster.secret dsctl context export | dsctl context import -\n\
         dsctl cluster wait --for nodes=5 --timeout 60s",
    )
    .await;
    let home = site.cluster.folder().to_owned();
    if site.unit.is_none() {
        // Add the setting for the previous secret, as the manual instructs.
        let previous = site.file("previous.secret");
        let line = format!("CLUSTER_SECRET_PREVIOUS_FILE={}\n", previous.display());
        for node in &site.cluster.nodes {
            node.edit_env_file("CLUSTER_SECRET_FILE=", &format!("{line}CLUSTER_SECRET_FILE="));
        }
    }
    steps.run_all(&endpoints, &home, async |commands| site.run_commands(&commands).await).await;

    let new = site.secret();
    assert_only_new_secret_works(&old, &new, &site.cluster.endpoints()).await;
    assert!(
        site.redis_accepts_password(&new.redis_password())
            && !site.redis_accepts_password(&old.redis_password())
    );
    let reader = fs::read_to_string(site.file("reader.token")).unwrap();
    assert_eq!(reader, new.token(Right::Reader).expose());
    for node in &site.cluster.nodes {
        // A node that was just restarted may not be ready yet.
        let status = async || http_get(&node.metrics, "/readyz").await;
        let is_ready = async || status().await.starts_with("HTTP/1.1 200").then_some(());
        site.cluster.wait_until(&format!("{} to be ready", node.name), is_ready).await;
        let log = node.logged();
        let told = [&old, &new].iter().any(|secret| log.contains(&secret.print()));
        assert!(!told && !log.contains("has no effect"), "{}", node.name);
    }
    // Run the initialization again, as Compose does at each start.
    site.run_commands(&format!("{}$run $files\n", steps.site)).await;
}

/// The unit restarts a failed node indefinitely, except after errors that a restart cannot fix.
#[test]
fn the_systemd_unit_restarts_a_node_unless_the_error_is_permanent() {
    let unit = Unit::read(Path::new("/"));
    assert_eq!(unit.values("StartLimitIntervalSec"), ["0"]);
    assert_eq!(unit.values("Restart"), ["on-failure"]);
    let [code] = unit.values("RestartPreventExitStatus")[..] else { panic!("one list") };
    assert_eq!(code, "64 77 78", "wrong arguments, a removed node, a wrong configuration");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn documented_secret_rotation_works_with_env_files() {
        rotate_secret("Only .env files").await;
    }

    /// Uses the unit's environment, credentials and user, but does not run systemd itself.
    #[tokio::test]
    async fn documented_secret_rotation_works_with_the_systemd_unit() {
        rotate_secret("systemd").await;
    }
}
