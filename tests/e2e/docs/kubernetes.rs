//! Tests the nine-pod Kubernetes manifest and the steps in its documentation.
//!
//! A network namespace with a name server simulates the cluster. Each pod runs the command of its
//! container with its variables and volumes, and gets a new address at each start.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::namespace::{NameServer, Namespace};
use dsync_harness::process::{binaries, dsctl};
use dsync_harness::source::root;
use serde::Deserialize as _;
use serde_json::Value;
use tempfile::TempDir;

const NAMESPACE: &str = "shop";
const ROLES: [&str; 3] = ["lock", "queue", "cache"];

struct Pod {
    process: Child,
    address: Ipv4Addr,
}

impl Drop for Pod {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

struct Kubernetes {
    pods: BTreeMap<String, Pod>,
    objects: Vec<Value>,
    names: NameServer,
    starts: u8,
    folder: TempDir,
}

fn expect_str(value: &Value) -> &str {
    value.as_str().unwrap()
}

impl Kubernetes {
    fn new(names: NameServer) -> Self {
        let manifest = fs::read_to_string(root().join("docker/kubernetes/dsync.yaml")).unwrap();
        let objects = serde_norway::Deserializer::from_str(&manifest)
            .map(|one| Value::deserialize(one).unwrap());
        Self {
            pods: BTreeMap::new(),
            objects: objects.collect(),
            names,
            starts: 0,
            folder: TempDir::new().unwrap(),
        }
    }

    fn object(&self, kind: &str, name: &str) -> &Value {
        self.objects
            .iter()
            .find(|one| one["kind"] == kind && one["metadata"]["name"] == name)
            .unwrap()
    }

    fn stateful_set_spec(&self, pod: &str) -> &Value {
        &self.object("StatefulSet", pod.rsplit_once('-').unwrap().0)["spec"]
    }

    /// Adapts a manifest value to the simulated pod: volume paths become test folders, and
    /// `0.0.0.0` becomes the pod's address.
    fn adapt_to_pod(&self, pod: &str, address: Ipv4Addr, value: &str) -> String {
        let mounts =
            &self.stateful_set_spec(pod)["template"]["spec"]["containers"][0]["volumeMounts"];
        for mount in mounts.as_array().unwrap() {
            if let Some(rest) = value.strip_prefix(&format!("{}/", expect_str(&mount["mountPath"])))
            {
                let volume = Some(expect_str(&mount["name"])).filter(|name| *name != "data");
                let volume = self
                    .folder
                    .path()
                    .join(volume.map_or_else(|| format!("data-{pod}"), str::to_owned));
                fs::create_dir_all(&volume).unwrap();
                return volume.join(rest).display().to_string();
            }
        }
        value.replace("0.0.0.0", &address.to_string())
    }

    /// Builds a command that runs with the pod's environment.
    fn command(&self, pod: &str, address: Ipv4Addr, words: &[&str]) -> Command {
        let mut command = Command::new(words[0]);
        command.args(words[1..].iter().map(|word| self.adapt_to_pod(pod, address, word)));
        command
            .env_clear()
            .env("PATH", binaries::search_path())
            .env("TMPDIR", self.folder.path())
            .stdin(Stdio::null());
        for variable in self.stateful_set_spec(pod)["template"]["spec"]["containers"][0]["env"]
            .as_array()
            .unwrap()
        {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => pod.to_owned(),
                Some("metadata.namespace") => NAMESPACE.to_owned(),
                _ => self.adapt_to_pod(pod, address, expect_str(&variable["value"])),
            };
            command.env(expect_str(&variable["name"]), value);
        }
        command
    }

    fn start(&mut self, pod: &str) {
        self.pods.remove(pod);
        self.starts += 1;
        let address = Ipv4Addr::new(10, 97, 0, self.starts);
        let set = self.stateful_set_spec(pod);
        let service = expect_str(&set["serviceName"]);
        assert_eq!(self.object("Service", service)["spec"]["publishNotReadyAddresses"], true);
        self.names.set(&format!("{pod}.{service}.{NAMESPACE}.svc"), address);
        let words: Vec<_> = set["template"]["spec"]["containers"][0]["command"]
            .as_array()
            .unwrap()
            .iter()
            .map(expect_str)
            .collect();
        let process = self.command(pod, address, &words).spawn().unwrap();
        self.pods.insert(pod.to_owned(), Pod { process, address });
    }

    async fn apply(&mut self) {
        let [secret, start] = ["secret", "start"].map(|volume| self.folder.path().join(volume));
        for volume in [&secret, &start] {
            fs::create_dir_all(volume).unwrap();
        }
        let secret = secret.join("cluster.secret");
        dsctl::run("", &["init", "--secret", &secret.to_string_lossy(), "--no-context"])
            .await
            .expect(0);
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o440)).unwrap();
        fs::write(
            start.join("start"),
            expect_str(&self.object("ConfigMap", "dsync-start")["data"]["start"]),
        )
        .unwrap();
        for role in ROLES {
            self.scale(&format!("dsync-{role}"), 3);
        }
    }

    fn scale(&mut self, set: &str, replicas: usize) {
        for (number, pod) in (0..9).map(|number| (number, format!("{set}-{number}"))) {
            if number >= replicas {
                self.pods.remove(&pod);
            } else if !self.pods.contains_key(&pod) {
                self.start(&pod);
            }
        }
    }

    async fn exec(&self, pod: &str, words: &[&str]) -> dsctl::Run {
        let address = self.pods[pod].address;
        let mut command = self.command(pod, address, words);
        // This address stands in for the pod's localhost, which `dsctl` uses by default.
        command.env("DSCTL_ENDPOINTS", format!("{address}:8001"));
        dsctl::run_command(command).await
    }

    /// Simulates the `kubectl` commands that the documentation lists under `heading`.
    async fn run_documented_steps(&mut self, heading: &str) {
        let page = fs::read_to_string(root().join("docs/operate/kubernetes.md")).unwrap();
        // The page tells readers who run nine pods to make this substitution.
        let page = page.replace("dsync", "dsync-lock");
        let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
        for line in section.lines().filter(|line| line.starts_with("kubectl ")) {
            match &line.split('#').next().unwrap().split_whitespace().collect::<Vec<_>>()[1..] {
                ["scale", "statefulset", set, "--replicas", count] => {
                    self.scale(set, count.parse().unwrap());
                }
                ["exec", pod, "--", words @ ..] => drop(self.exec(pod, words).await.expect(0)),
                ["delete", "pvc", claims @ ..] => {
                    for claim in claims {
                        fs::remove_dir_all(self.folder.path().join(claim)).unwrap();
                    }
                }
                ["wait", ..] => {}
                _ => panic!("this test does not know {line}"),
            }
        }
    }

    /// Waits until each pod passes its probes, and checks that the doctor finds the cluster
    /// healthy.
    async fn wait_until_healthy(&self) {
        for (name, pod) in &self.pods {
            let container = &self.stateful_set_spec(name)["template"]["spec"]["containers"][0];
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"]
                .map(|probe| &container[probe]["httpGet"])
            {
                let port = container["ports"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .find(|one| one["name"] == probe["port"])
                    .unwrap();
                let url = format!(
                    "http://{}:{}{}",
                    pod.address,
                    port["containerPort"],
                    expect_str(&probe["path"])
                );
                let passes = || {
                    Command::new("curl")
                        .args(["-fs", "--noproxy", "*", &url])
                        .output()
                        .unwrap()
                        .status
                        .success()
                };
                wait_until(&format!("{name} to pass {url}"), async || passes().then_some(())).await;
            }
        }
        let doctor = ["dsctl", "doctor", "cluster", "health", "--wait", "60s", "-o", "json"];
        Diagnosis::from(self.exec("dsync-lock-0", &doctor).await).expect_healthy();
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn pods_find_each_other_get_new_addresses_and_are_scaled() {
        let Some(network) = Namespace::enter() else { return };
        network.own("10.97.0.0/24");
        let mut cluster = Kubernetes::new(network.start_name_server(1));
        cluster.apply().await;
        cluster.wait_until_healthy().await;
        for write in ["lock acquire kept --ttl 1h", "queue push q kept", "cache set k kept"] {
            let words: Vec<_> = ["dsctl"].into_iter().chain(write.split(' ')).collect();
            cluster.exec("dsync-queue-1", &words).await.expect(0);
        }
        cluster.run_documented_steps("Add").await;
        for pod in cluster.pods.keys().cloned().collect::<Vec<_>>() {
            cluster.start(&pod);
        }
        cluster.wait_until_healthy().await;
        // Scale down and up again, so that the same pod names return with empty volumes.
        cluster.run_documented_steps("Remove").await;
        cluster.run_documented_steps("Add").await;
        cluster.wait_until_healthy().await;
        for read in ["lock show kept", "queue peek q", "cache get k"] {
            let words: Vec<_> = ["dsctl"].into_iter().chain(read.split(' ')).collect();
            assert!(cluster.exec("dsync-lock-4", &words).await.expect(0).stdout.contains("kept"));
        }
    }
}
