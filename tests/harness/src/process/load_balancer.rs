//! A real nginx or HAProxy in front of three nodes, configured by the files of `docker/proxies`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use tokio::net::TcpStream;

use super::local::wait_until_ready;
use super::ports::Ports;
use crate::source::root;

/// The load balancer program to run, and the protocol that it proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Balancer {
    /// nginx, for HTTP.
    Nginx,
    /// HAProxy, for HTTP.
    Haproxy,
    /// HAProxy in TCP mode, for dsync's own protocol or for TLS that ends at the nodes.
    HaproxyTcp,
}

/// How a load balancer differs from its documented configuration.
#[derive(Debug, Clone, Copy)]
pub struct BalancerPlan {
    /// The load balancer to run.
    pub kind: Balancer,
    /// The address on which it listens.
    pub host: &'static str,
    /// Whether it aborts every request or TCP connection that is idle for 10 s.
    pub cuts: bool,
    /// Whether HAProxy runs without the recommended options, so that it does no health checks and
    /// hides client disconnects.
    pub bare: bool,
    /// Text replacements to apply to the configuration, as (old, new).
    pub edits: &'static [(&'static str, &'static str)],
}

impl BalancerPlan {
    /// Returns the documented configuration, listening on loopback.
    pub const fn of(kind: Balancer) -> Self {
        Self { kind, host: "127.0.0.1", cuts: false, bare: false, edits: &[] }
    }

    fn program_and_config_names(&self) -> (&'static str, &'static str) {
        match self.kind {
            Balancer::Nginx => ("nginx", "nginx.conf"),
            Balancer::Haproxy | Balancer::HaproxyTcp => ("haproxy", "haproxy.cfg"),
        }
    }

    fn configuration(&self, address: &str, nodes: &[String]) -> String {
        let file = root().join("docker/proxies").join(self.program_and_config_names().1);
        let mut text = Text(fs::read_to_string(file).expect("the configuration can be read"));
        assert_eq!(nodes.len(), 3, "the configurations name three nodes");
        for (number, node) in (1..).zip(nodes) {
            text.replace(&format!("node-{number}:8001"), node);
        }
        if self.kind == Balancer::Nginx {
            self.edit_nginx(&mut text, address);
        } else {
            self.edit_haproxy(&mut text, address);
        }
        for (old, new) in self.edits {
            text.replace(old, new);
        }
        text.0
    }

    fn edit_nginx(&self, text: &mut Text, address: &str) {
        assert!(!self.bare, "only HAProxy can be bare");
        text.replace("listen 8080", &format!("listen {address}"));
        if self.cuts {
            text.replace_lines("proxy_read_timeout ", "proxy_read_timeout 10s;");
            // Do not retry after a timeout, so that the client sees it.
            text.replace("proxy_next_upstream error timeout", "proxy_next_upstream error");
        }
    }

    fn edit_haproxy(&self, text: &mut Text, address: &str) {
        text.replace("bind :8080", &format!("bind {address}"));
        text.replace("option httpchk", "option log-health-checks\n    option httpchk");
        if self.kind == Balancer::HaproxyTcp {
            text.replace("mode http", "mode tcp");
        }
        if self.kind == Balancer::HaproxyTcp || self.cuts || self.bare {
            text.replace_lines("http-request ", "");
            text.replace_lines("retry-on ", "");
            text.replace_lines("use_backend ", "");
        }
        if self.cuts {
            text.replace_lines("timeout server ", "timeout server 10s");
        }
        if self.bare {
            text.replace_lines("option abortonclose", "");
            text.replace_lines("default-server ", "");
        }
    }
}

/// The text of a configuration. An edit that matches nothing panics, because the test would
/// otherwise run with the wrong configuration.
struct Text(String);

impl Text {
    fn replace(&mut self, old: &str, new: &str) {
        assert!(self.0.contains(old), "the configuration has no {old:?}");
        self.0 = self.0.replace(old, new);
    }

    fn replace_lines(&mut self, beginning: &str, new: &str) {
        let matches = |line: &str| line.trim_start().starts_with(beginning);
        assert!(self.0.lines().any(matches), "the configuration has no {beginning:?}");
        let lines = self.0.lines().map(|line| if matches(line) { new } else { line });
        self.0 = lines.flat_map(|line| [line, "\n"]).collect();
    }
}

/// A running load balancer. Dropping it kills the process.
#[derive(Debug)]
pub struct LoadBalancer {
    /// The address on which the load balancer listens, as `host:port`.
    pub address: String,
    child: Child,
    folder: TempDir,
    _ports: Ports,
}

impl LoadBalancer {
    /// Starts the load balancer in front of three nodes, which should be ready, and waits until it
    /// listens.
    pub async fn start(plan: BalancerPlan, nodes: &[String]) -> Self {
        let (name, file) = plan.program_and_config_names();
        let folder = TempDir::with_prefix("dsync-proxy-").expect("a temporary folder can be made");
        let mut ports = Ports::claim();
        let address = format!("{}:{}", plan.host, ports.take());
        let file = folder.path().join(file);
        fs::write(&file, plan.configuration(&address, nodes)).expect("the folder is writable");

        let mut command = Command::new("sh");
        command.args(["-c", r#"ulimit -n "$(ulimit -Hn)"; exec "$0" "$@""#]).arg(find(name));
        if plan.kind == Balancer::Nginx {
            // Run a single process, so that no worker outlives the test. In a user namespace, root
            // is the only user.
            let user = if rustix::process::geteuid().is_root() { "user root;" } else { "" };
            command.args([
                "-e",
                "stderr",
                "-g",
                &format!("daemon off; master_process off; {user}"),
            ]);
            command.arg("-p").arg(folder.path()).arg("-c");
        } else {
            command.args(["-db", "-f"]);
        }
        let log = File::create(folder.path().join("log")).expect("the folder is writable");
        command.arg(file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().expect("a shell can be started");

        let mut this = Self { address, child, folder, _ports: ports };
        wait_until_ready("the load balancer to listen", async || {
            let ended = this.child.try_wait().expect("a child can be waited for");
            assert!(ended.is_none(), "{name} does not start:\n{}", this.log_contents());
            TcpStream::connect(&this.address).await.ok()
        })
        .await;
        if plan.kind != Balancer::Nginx && !plan.bare {
            this.wait_for_first_health_checks().await;
        }
        this
    }

    /// HAProxy ignores `fall 3` until a server has passed its first check. A node that is killed
    /// earlier is marked as down at once, which closes requests that are about to be retried.
    async fn wait_for_first_health_checks(&self) {
        for backend in ["dsync", "polls"] {
            for number in 1..=3 {
                let line = format!("Health check for server {backend}/dsync-{number} ");
                wait_until_ready(&line, async || self.log_contents().contains(&line).then_some(()))
                    .await;
            }
        }
    }

    /// Returns everything that the load balancer has logged.
    pub fn log_contents(&self) -> String {
        let log = fs::read(self.folder.path().join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }
}

impl Drop for LoadBalancer {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            let log = self.log_contents();
            let end: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(20)).collect();
            eprintln!("-- the end of the load balancer's log\n{}", end.join("\n"));
        }
    }
}

/// Finds a program on the PATH or in `/usr/sbin`, which usually only root has on its PATH.
fn find(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    let found = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing: `apt-get install {name}` (tests/run does)"))
}
