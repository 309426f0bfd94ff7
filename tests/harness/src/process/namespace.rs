//! A private network namespace for a test, with its own firewall and name server. The host's
//! configuration is not changed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;

use super::local::wait_until;

/// The environment variable that tells the inner test process the names of the outer namespaces.
const OUTSIDE: &str = "DSYNC_TEST_OUTER_NAMESPACES";
/// The setup hint that is shown when a required tool or permission is missing.
const NEEDS: &str = "these tests need unshare, nsenter, ip and iptables (tests/run installs them), and \
    either root or user namespaces: sysctl kernel.unprivileged_userns_clone=1, on Ubuntu \
    kernel.apparmor_restrict_unprivileged_userns=0";
/// The search domain, in which every name exists.
const SEARCH: &str = "search.test";
/// The address of every name in the search domain. The namespace has no route to it.
const WILDCARD: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Proof that this process is in network and mount namespaces of its own.
#[derive(Debug)]
pub struct Namespace {
    folder: TempDir,
}

fn namespaces() -> [String; 2] {
    ["net", "mnt"].map(|kind| {
        let name = std::fs::read_link(format!("/proc/self/ns/{kind}"));
        name.expect("Linux names a process's namespaces").display().to_string()
    })
}

impl Namespace {
    /// Reruns the current test in new namespaces, and returns `None` once it has passed there. In
    /// the inner process, returns the namespace.
    pub fn enter() -> Option<Self> {
        Self::enter_as(&super::test_name())
    }

    /// Like [`enter`](Self::enter), for a program that names its tests itself.
    pub fn enter_as(test: &str) -> Option<Self> {
        let Ok(outside) = std::env::var(OUTSIDE) else {
            rerun_in_namespaces(test);
            return None;
        };
        let are_own = namespaces().iter().all(|own| !outside.contains(own));
        assert!(are_own && outside.contains("net:["), "{OUTSIDE} is not for others to set");
        let folder = TempDir::with_prefix("dsync-net-").expect("a temporary folder can be made");
        let this = Self { folder };
        this.run("ip", &["link", "set", "lo", "up"]);
        Some(this)
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
        let output = Command::new(program)
            .args(arguments)
            .env("PATH", path)
            .env("XTABLES_LOCKFILE", self.folder.path().join("xtables.lock"))
            .output()
            .unwrap_or_else(|error| panic!("{program}: {error}; {NEEDS}"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {arguments:?}: {said}; {NEEDS}");
    }

    /// Adds an iptables rule, such as `--syn -j REJECT`, for packets to the port of `address`.
    pub fn filter(&self, address: &str, rule: &str) {
        let (_, port) = address.rsplit_once(':').expect("an address has a port");
        let rule = format!("-A INPUT -p tcp --dport {port} {rule}");
        self.run("iptables", &rule.split(' ').collect::<Vec<_>>());
    }

    /// Adds a machine for clients, which reaches this one at [`Remote::NEAR`]. It reaches
    /// [`Remote::FAR`], another address of this machine, only if it is `routed`.
    pub async fn add_remote_machine(&self, routed: bool) -> Remote {
        // The `cat` process keeps the second namespace alive, and exits when the test ends.
        let mut keeper = Command::new("unshare");
        keeper.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::null());
        let remote = Remote(keeper.spawn().unwrap_or_else(|error| panic!("{error}; {NEEDS}")));
        let pid = remote.0.id();
        let [own, _] = namespaces();
        wait_until("a second network", async || {
            let theirs = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
            (*theirs.to_string_lossy() != own).then_some(())
        })
        .await;
        let near = Remote::NEAR;
        let far = Remote::FAR;
        let there = format!("nsenter -t {pid} -n");
        let mut steps = vec![
            format!("ip link add name near type veth peer name remote netns {pid}"),
            format!("ip address add {near}/24 dev near"),
            format!("ip address add {far}/32 dev lo"),
            "ip link set near up".to_owned(),
            format!("{there} ip address add 10.99.0.2/24 dev remote"),
            format!("{there} ip link set remote up"),
        ];
        steps.extend(routed.then(|| format!("{there} ip route add {far} via {near}")));
        self.run("sh", &["-ec", &steps.join("\n")]);
        remote
    }

    /// Makes all addresses of `network`, such as `10.97.0.0/24`, local to this machine.
    pub fn own(&self, network: &str) {
        self.run("ip", &["route", "add", "local", network, "dev", "lo"]);
    }

    /// Removes all firewall rules.
    pub fn heal(&self) {
        self.run("iptables", &["-F", "INPUT"]);
    }

    /// Starts the only name server of the namespace. Names with fewer dots than `ndots` are first
    /// tried in a search domain that has a wildcard.
    pub fn start_name_server(&self, ndots: u8) -> NameServer {
        let resolver = format!("nameserver 127.0.0.1\nsearch {SEARCH}\noptions ndots:{ndots}\n");
        for (name, text) in [("resolv.conf", &*resolver), ("nsswitch.conf", "hosts: files dns\n")] {
            let file = self.folder.path().join(name);
            std::fs::write(&file, text).expect("the test's folder is writable");
            self.run("mount", &["--bind", &file.to_string_lossy(), &format!("/etc/{name}")]);
        }
        NameServer::start()
    }
}

/// A second network namespace, whose programs connect from a different address than the nodes' own.
#[derive(Debug)]
pub struct Remote(Child);

impl Remote {
    /// The test's own address on the link to the remote namespace.
    pub const NEAR: &str = "10.99.0.1";
    /// An address that is reached through `NEAR`, like that of a node behind a load balancer.
    pub const FAR: &str = "10.98.0.1";

    /// Builds a command that runs in the remote namespace.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.0.id().to_string(), "-n"]).arg(program);
        command
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        // `wait` closes the process's standard input, which makes it exit.
        drop(self.0.wait());
    }
}

fn rerun_in_namespaces(test: &str) {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    let output = command
        .args(["--net", "--mount", "--propagation", "private"])
        .arg(std::env::current_exe().expect("a test knows its own path"))
        .args(["--exact", test, "--nocapture"])
        .env(OUTSIDE, namespaces().join(" "))
        .output()
        .unwrap_or_else(|error| panic!("unshare: {error}; {NEEDS}"));
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(said.contains("running 1 test"), "{test} did not begin: {said}; {NEEDS}");
    if !output.status.success() {
        // A second panic message would hide whether the inner failure was a retryable timeout.
        eprintln!("{said}");
        std::panic::resume_unwind(Box::new(()));
    }
}

/// How a name server answers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Answers {
    /// Answers correctly and at once.
    #[default]
    Well,
    /// Answers after this delay.
    After(Duration),
    /// Answers with SERVFAIL.
    Failure,
    /// Answers with NXDOMAIN, as a public name server does for private names.
    NoSuchName,
    /// Never answers.
    Never,
}

#[derive(Debug, Default)]
struct Zone {
    hosts: BTreeMap<String, Ipv4Addr>,
    answers: Answers,
}

/// A name server on 127.0.0.1:53, until the process ends.
#[derive(Debug)]
pub struct NameServer(Arc<Mutex<Zone>>);

impl NameServer {
    fn start() -> Self {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:53").expect("the namespace is empty"));
        let zone = Arc::new(Mutex::new(Zone::default()));
        let served = Arc::clone(&zone);
        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                let zone = served.lock();
                let Some(reply) = buffer.get(..length).and_then(|query| zone.reply(query)) else {
                    continue;
                };
                let socket = Arc::clone(&socket);
                let send = move || drop(socket.send_to(&reply, from));
                match zone.answers {
                    Answers::Well | Answers::Failure | Answers::NoSuchName => send(),
                    Answers::After(delay) => run_after(delay, send),
                    Answers::Never => {}
                }
            }
        });
        Self(zone)
    }

    /// Sets the address of a host.
    pub fn set(&self, host: &str, address: Ipv4Addr) {
        self.0.lock().hosts.insert(host.to_owned(), address);
    }

    /// Removes the record of a host.
    pub fn remove(&self, host: &str) {
        self.0.lock().hosts.remove(host);
    }

    /// Sets how the server answers queries.
    pub fn set_answer_mode(&self, how: Answers) {
        self.0.lock().answers = how;
    }
}

#[expect(clippy::disallowed_methods, reason = "the thread is there to wait")]
fn run_after(delay: Duration, work: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        std::thread::sleep(delay);
        work();
    });
}

impl Zone {
    /// Builds the reply to a DNS query, as specified in RFC 1035.
    fn reply(&self, query: &[u8]) -> Option<Vec<u8>> {
        let mut labels = Vec::new();
        let mut at = 12;
        while let length @ 1.. = usize::from(*query.get(at)?) {
            labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
            at += length + 1;
        }
        let name = labels.join(".");
        let wildcard = name.ends_with(SEARCH).then_some(WILDCARD);
        let found = self.hosts.get(&name).copied().or(wildcard);
        let code = match found {
            _ if self.answers == Answers::Failure => 2,
            _ if self.answers == Answers::NoSuchName => 3,
            Some(_) => 0,
            None => 3,
        };
        let wants_v4 = query.get(at + 1..at + 3)? == [0, 1];
        let found = found.filter(|_| wants_v4 && code == 0);
        let mut reply = query.get(..2)?.to_vec();
        reply.extend([0x85, 0x80 | code, 0, 1, 0, u8::from(found.is_some()), 0, 0, 0, 0]);
        reply.extend(query.get(12..at + 5)?);
        if let Some(address) = found {
            // The name of the question, type A, class IN, no time to live, four bytes.
            reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            reply.extend(address.octets());
        }
        Some(reply)
    }
}
