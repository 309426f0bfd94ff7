//! The manifest with nine pods, and the steps of its page. A network namespace with a name server stands for the cluster:
//! each pod runs the command of its container with its variables and volumes, and has a new address at each start.
#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use dsync_tests::process::doctor::Diagnosis;
use dsync_tests::process::local::wait_until;
use dsync_tests::process::namespace::{NameServer, Namespace};
use dsync_tests::process::{binaries, dsctl};
use dsync_tests::source::root;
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

fn text(value: &Value) -> &str {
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

    fn set_of(&self, pod: &str) -> &Value {
        &self.object("StatefulSet", pod.rsplit_once('-').unwrap().0)["spec"]
    }

    /// A value as the pod sees it: its volumes are folders of the test, and it listens at its own address.
    fn within(&self, pod: &str, address: Ipv4Addr, value: &str) -> String {
        let mounts = &self.set_of(pod)["template"]["spec"]["containers"][0]["volumeMounts"];
        for mount in mounts.as_array().unwrap() {
            if let Some(rest) = value.strip_prefix(&format!("{}/", text(&mount["mountPath"]))) {
                let volume = Some(text(&mount["name"])).filter(|name| *name != "data");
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

    /// A command in a pod.
    fn command(&self, pod: &str, address: Ipv4Addr, words: &[&str]) -> Command {
        let mut command = Command::new(words[0]);
        command.args(words[1..].iter().map(|word| self.within(pod, address, word)));
        command
            .env_clear()
            .env("PATH", binaries::path())
            .env("TMPDIR", self.folder.path())
            .stdin(Stdio::null());
        for variable in
            self.set_of(pod)["template"]["spec"]["containers"][0]["env"].as_array().unwrap()
        {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => pod.to_owned(),
                Some("metadata.namespace") => NAMESPACE.to_owned(),
                _ => self.within(pod, address, text(&variable["value"])),
            };
            command.env(text(&variable["name"]), value);
        }
        command
    }

    fn start(&mut self, pod: &str) {
        self.pods.remove(pod);
        self.starts += 1;
        let address = Ipv4Addr::new(10, 97, 0, self.starts);
        let set = self.set_of(pod);
        let service = text(&set["serviceName"]);
        assert_eq!(self.object("Service", service)["spec"]["publishNotReadyAddresses"], true);
        self.names.set(&format!("{pod}.{service}.{NAMESPACE}.svc"), address);
        let words: Vec<_> = set["template"]["spec"]["containers"][0]["command"]
            .as_array()
            .unwrap()
            .iter()
            .map(text)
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
            text(&self.object("ConfigMap", "dsync-start")["data"]["start"]),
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
        // That is the pod's own localhost, where dsctl looks by itself.
        command.env("DSCTL_ENDPOINTS", format!("{address}:8001"));
        dsctl::run_command(command).await
    }

    /// Follows the lines of the page that begin with `kubectl`, below that heading.
    async fn follow(&mut self, heading: &str) {
        let page = fs::read_to_string(root().join("docs/operate/kubernetes.md")).unwrap();
        // As the page tells those who run nine pods.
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

    /// Waits until each pod passes its probes, and the doctor is content.
    async fn is_healthy(&self) {
        for (name, pod) in &self.pods {
            let container = &self.set_of(name)["template"]["spec"]["containers"][0];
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
                    text(&probe["path"])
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

#[tokio::test]
async fn pods_find_each_other_get_new_addresses_and_are_scaled() {
    let test = "docs::kubernetes::pods_find_each_other_get_new_addresses_and_are_scaled";
    let Some(network) = Namespace::enter(test) else { return };
    network.own("10.97.0.0/24");
    let mut cluster = Kubernetes::new(network.name_server(1));
    cluster.apply().await;
    cluster.is_healthy().await;
    for write in ["lock acquire kept --ttl 1h", "queue push q kept", "cache set k kept"] {
        let words: Vec<_> = ["dsctl"].into_iter().chain(write.split(' ')).collect();
        cluster.exec("dsync-queue-1", &words).await.expect(0);
    }
    cluster.follow("Add").await;
    for pod in cluster.pods.keys().cloned().collect::<Vec<_>>() {
        cluster.start(&pod);
    }
    cluster.is_healthy().await;
    // The same names come back, on new volumes.
    cluster.follow("Remove").await;
    cluster.follow("Add").await;
    cluster.is_healthy().await;
    for read in ["lock show kept", "queue peek q", "cache get k"] {
        let words: Vec<_> = ["dsctl"].into_iter().chain(read.split(' ')).collect();
        assert!(cluster.exec("dsync-lock-4", &words).await.expect(0).stdout.contains("kept"));
    }
}
