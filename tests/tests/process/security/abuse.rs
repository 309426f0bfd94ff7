//! A node that receives invalid input and floods keeps running, limits its memory, and serves
//! well-behaved clients. Each role is tested with a secret. Only the lock role is also tested
//! without one, because all roles share the code that accepts connections.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]
#![expect(clippy::print_stdout, reason = "what a run measured belongs to its output")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsd::security::Security;
use dsync::PeerConnection;
use dsync::api::{AdminRequest, NodeRequest, NodeResponse, RequestHeader};
use dsync::net::{Net, TcpNetwork};
use dsync::peer::{Destination, RaftCall, Vote};
use dsync::preamble::{ClientHello, Plane};
use dsync::secure::{ClusterSecret, Trust};
use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::config::{Secret, Security as Given};
use dsync_core::node::{ClusterId, Role};
use dsync_tests::process::node::Node;
use dsync_tests::process::stats::Usage;
use dsync_tests::process::{Access, Cluster, Plan, dsctl, net};
use dsync_tests::wire::{Raw, many_descriptors, request_frame};
use futures::future::join_all;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::attacks::{self, Attack, Then};
use super::tap::Tap;
use super::well_behaved::Good;

/// What a node may have grown by after it all.
const GROWTH_KIB: u64 = 50 * 1024;
const WITHIN: Duration = Duration::from_secs(20);
/// Longest flood: a loaded machine sends less in it.
const STORM: Duration = Duration::from_secs(5);

const SECRET: ClusterSecret = ClusterSecret::new([1; 32]);

/// A node and how it is reached.
struct Siege {
    cluster: Cluster,
    role: Role,
    closed: bool,
    /// A token whose time is over.
    expired: String,
    _folder: TempDir,
}

fn hail(plane: Plane, id: &str, auth: Option<String>) -> ClientHello {
    ClientHello { plane, id: id.to_owned(), version: "0.1.0".to_owned(), auth }
}

/// Ends the test unless the node hangs up, whatever it says before.
async fn hangs_up(raw: &mut Raw, what: &str) -> String {
    let mut said = Vec::new();
    let read = timeout(WITHIN, raw.socket.read_to_end(&mut said)).await;
    // How a connection ends is the node's matter, that it ends is ours.
    drop(read.unwrap_or_else(|_| panic!("{what}: the node keeps the connection")));
    String::from_utf8_lossy(&said).into_owned()
}

fn is_fault(answer: &NodeResponse) -> bool {
    match answer {
        NodeResponse::Lock(answer) => answer.result.is_err(),
        NodeResponse::Admin(answer) => answer.result.is_err(),
        NodeResponse::Queue(answer) => answer.result.is_err(),
        NodeResponse::Cache(answer) => answer.result.is_err(),
    }
}

/// Sends what comes after a greeting, and looks at what comes of it.
async fn strike(mut raw: Raw, (what, bytes, then): Attack) {
    // A node that hangs up early is free to.
    drop(raw.send(&bytes).await);
    match then {
        Then::Waits => sleep(Duration::from_millis(100)).await,
        Then::Refused => {
            let answer = timeout(WITHIN, raw.reply()).await;
            let answer = answer.unwrap_or_else(|_| panic!("{what}: neither an error nor an end"));
            let good = answer.is_ok_and(|it| it.message.is_ok_and(|it| !is_fault(&it)));
            assert!(!good, "{what} was taken for good");
        }
        Then::GoesOn => {
            let request = AdminRequest::Ping;
            let ping = NodeRequest::Admin { head: RequestHeader::default(), request };
            raw.request(77, &ping).await.unwrap();
            let answered = async {
                while raw.reply().await.unwrap_or_else(|e| panic!("{what}: {e}")).request_id != 77 {
                }
            };
            timeout(WITHIN, answered).await.unwrap_or_else(|_| panic!("{what}: no more answers"));
        }
    }
}

impl Siege {
    async fn start(role: Role, closed: bool) -> Self {
        let folder = TempDir::new().unwrap();
        let (mut lines, mut expired) = (String::new(), String::new());
        if closed {
            let file = folder.path().join("tokens").display().to_string();
            let make =
                ["token", "create", "old", "--role", "admin", "--expires", "1s", "--file", &file];
            let made = dsctl::run("", &[&make[..], &["-o", "json"]].concat()).await.ok();
            made.get("token").and_then(|it| it.as_str()).unwrap().clone_into(&mut expired);
            sleep(Duration::from_millis(1_100)).await;
            lines = format!("CLUSTER_SECRET={}\nTOKENS_FILE={file}\n", SECRET.print());
            Access::of(&[SECRET], Right::Admin).enter();
        }
        let plan = Plan { size: 1, role: Some(role), lines, ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        Self { cluster, role, closed, expired, _folder: folder }
    }

    fn address(&self) -> String {
        self.cluster.endpoints()
    }

    fn auth(&self, right: Right) -> Option<String> {
        self.closed.then(|| SECRET.token(right).expose().to_owned())
    }

    async fn greeted(&self, right: Right) -> Raw {
        let mut raw = Raw::by(&net(), &self.address()).await.unwrap();
        let line = raw.greet(&hail(Plane::Client, "attacker", self.auth(right))).await.unwrap();
        assert!(line.starts_with("DSYNC/1 OK "), "{line}");
        raw
    }

    /// Bytes in place of greetings, frames and requests, plainly and within TLS.
    async fn rubbish(&self) {
        let plain: Net = Arc::new(TcpNetwork);
        for net in [plain, net()] {
            let greet = async |(what, bytes, then): Attack| {
                let mut raw = Raw::by(&net, &self.address()).await.unwrap();
                drop(raw.send(&bytes).await);
                if then == Then::Refused {
                    let said = hangs_up(&mut raw, &what).await;
                    assert!(!said.contains("DSYNC/1 OK"), "{what}: {said}");
                }
            };
            join_all(attacks::greetings().into_iter().map(greet)).await;
        }
        let all = attacks::frames().into_iter().map(|it| (Right::Reader, it));
        let all = all.chain(attacks::names(self.role).into_iter().map(|it| (Right::Writer, it)));
        let all = all.chain(attacks::oddities(self.role).into_iter().map(|it| (Right::Writer, it)));
        join_all(all.map(async |(right, it)| strike(self.greeted(right).await, it).await)).await;
    }

    /// Thousands at once, of every kind that costs the node something.
    async fn storm(&self) {
        let address = self.address();
        let hello = if self.closed { client_hello().await } else { b"DSYNC/1 pla".to_vec() };
        let silent = join_all((0..500).map(async |i: usize| {
            let mut raw = Raw::silent(&address).await.unwrap();
            drop(raw.send(&hello[..i % 8]).await);
            raw
        }));
        let silent = silent.await;
        let dripping = join_all((0..20).map(async |_| {
            let mut raw = Raw::silent(&address).await.unwrap();
            for byte in hello.iter().take(4) {
                drop(raw.send(&[*byte]).await);
                sleep(Duration::from_secs(1)).await;
            }
        }));
        // Connect before the flood, which displaces unfinished handshakes from the same address.
        let reader = self.greeted(Right::Reader).await;
        let begun = Instant::now();
        let connects = flood(&address, 5_000, b"");
        let handshakes = flood(&address, if self.closed { 10_000 } else { 0 }, &hello);
        let (_, (), (), unread) =
            tokio::join!(dripping, connects, handshakes, Self::unread(reader));
        println!("  the storm took {:?}", begun.elapsed());
        drop((silent, unread));
    }

    /// 10 000 requests whose answers are not read.
    async fn unread(mut raw: Raw) -> Raw {
        let info =
            NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::NodeInfo };
        let info = postcard::to_stdvec(&info).unwrap();
        let sending = async {
            for id in 0..10_000 {
                if raw.send(&request_frame(id, (30, 0), &info)).await.is_err() {
                    return;
                }
            }
        };
        // The node stops reading when it cannot write: then so much for that.
        drop(timeout(Duration::from_secs(4), sending).await);
        raw
    }

    /// Tokens that are none, or not for that.
    async fn tokens(&self) {
        let good = SECRET.token(Right::Admin).expose().to_owned();
        let cut = good.get(..good.len() - 1).unwrap().to_owned();
        let altered = format!("{cut}{}", if good.ends_with('A') { 'E' } else { 'A' });
        let foreign = ClusterSecret::new([2; 32]).token(Right::Admin).expose().to_owned();
        let as_admin = SECRET.token(Right::Reader).expose().replace("reader", "admin");
        let mut all: Vec<(Plane, Option<String>)> =
            [cut, altered, foreign, as_admin, self.expired.clone(), String::new()]
                .map(|token| (Plane::Client, Some(token)))
                .into();
        all.push((Plane::Client, None));
        all.extend([Plane::Peer, Plane::Bulk, Plane::Forward].map(|it| (it, Some(good.clone()))));
        for (plane, token) in all {
            let mut raw = Raw::by(&net(), &self.address()).await.unwrap();
            let line = raw.greet(&hail(plane, "node-lock-2", token.clone())).await.unwrap();
            assert!(line.starts_with("DSYNC/1 ERR denied "), "{plane} {token:?}: {line}");
        }
        let mut raw = Raw::by(&net(), &self.address()).await.unwrap();
        let line = format!("DSYNC/1 plane=client id=a ver=1 auth={}\r\n", "x".repeat(1 << 16));
        drop(raw.send(line.as_bytes()).await);
        let said = hangs_up(&mut raw, "a token of 64 KiB").await;
        assert!(!said.contains("DSYNC/1 OK"), "{said}");
    }

    /// Records that break an encrypted connection's rules, beside it on the same socket.
    async fn beside_tls(&self) {
        let again = client_hello().await;
        let record =
            |kind: u8, length: [u8; 2], body: &[u8]| [&[kind, 3, 3], &length[..], body].concat();
        for (what, bytes) in [
            ("a second hello", again),
            ("a handshake of noise", record(22, [0, 64], &[7; 64])),
            ("data that do not decrypt", record(23, [0, 64], &[7; 64])),
            ("a record that is too long", record(23, [0xff, 0xff], &[7; 64])),
            ("an alert in clear", record(21, [0, 2], &[1, 0])),
            ("an unknown record", record(99, [0, 2], &[1, 0])),
        ] {
            let tap = Arc::new(Tap::default());
            let token = SECRET.token(Right::Reader);
            let inner: Net = tap.clone();
            let trust = Trust { keys: vec![SECRET.authority()], ..Trust::default() };
            let secure = dsync::secure::SecureNetwork::for_client(inner, trust, token);
            let secure: Net = Arc::new(secure);
            let mut raw = Raw::by(&secure, &self.address()).await.unwrap();
            let line =
                raw.greet(&hail(Plane::Client, "a", self.auth(Right::Reader))).await.unwrap();
            assert!(line.starts_with("DSYNC/1 OK "), "{line}");
            tap.write(&bytes).await;
            hangs_up(&mut raw, what).await;
        }
    }

    /// The network as a node has it that knows the secret; without one, everybody's.
    fn as_node(&self, role: Role, id: &str) -> Net {
        let plain: Net = Arc::new(TcpNetwork);
        let mut config = dsd::app::dev::lock_node(0, &[1], Path::new("unused"));
        config.role = role;
        id.clone_into(&mut config.node_id);
        let secret = self.closed.then(|| Secret::new(SECRET.print()));
        config.security = Given { secret, ..Given::default() };
        match Security::open(&config).unwrap() {
            Some(security) => security.dialing(plain),
            None => plain,
        }
    }

    /// What a node of that role and name is told that calls itself `id` and asks for a vote.
    async fn vote(&self, role: Role, id: &str, to: Destination, term: u64) -> Code {
        let net = self.as_node(role, id);
        let hail = hail(Plane::Peer, id, None);
        let peer = PeerConnection::open(&net, &self.address(), &hail, WITHIN).await.unwrap();
        let vote = Vote { term, node: Some(7), committed: false };
        let call = RaftCall::Vote { vote, last: None, pre: false, transfer: true };
        peer.raft(to, call, WITHIN).await.unwrap().unwrap_err().code
    }

    /// Raft calls for another cluster or node, out of range, and by nodes of other roles.
    async fn impostors(&self) {
        let views = self.cluster.raft().await;
        let view = views.first().and_then(Option::as_ref).unwrap();
        let cluster = view.cluster.unwrap();
        let to = Destination { cluster, to: view.id, from: 7 };
        let stranger = Destination { cluster: ClusterId(cluster.0 ^ 2), ..to };
        let other = Destination { to: view.id ^ 2, ..to };
        for (to, term, code) in [
            (stranger, 1, Code::WrongCluster),
            (other, 1, Code::WrongCluster),
            (to, u64::MAX, Code::InvalidArgument),
        ] {
            assert_eq!(self.vote(self.role, "node-9", to, term).await, code, "{to:?}, term {term}");
        }
        if !self.closed {
            return;
        }
        for role in [Role::Lock, Role::Queue, Role::Cache] {
            if role != self.role {
                assert_eq!(self.vote(role, "node-9", to, 1 << 40).await, Code::Denied, "{role}");
            }
        }
        // The certificate of one node, the name of another.
        let net = self.as_node(self.role, "node-9");
        let hail = hail(Plane::Peer, "node-8", None);
        let refused = PeerConnection::open(&net, &self.address(), &hail, WITHIN).await;
        assert!(refused.is_err_and(|why| why.to_string().contains("belongs to node-9")));
    }
}

/// What a client of a closed node says first.
async fn client_hello() -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let access = Access::of(&[SECRET], Right::Reader).net();
    let dialing = tokio::spawn(async move { access.connect(&address, WITHIN).await.is_err() });
    let (mut socket, _) = listener.accept().await.unwrap();
    let mut hello = vec![0; 4_096];
    let length = socket.read(&mut hello).await.unwrap();
    drop(socket);
    assert!(dialing.await.unwrap(), "nobody answered");
    hello.truncate(length);
    hello
}

/// Connects that often if there is time, says that, hears the first byte of an answer, and is gone.
async fn flood(address: &str, times: usize, said: &[u8]) {
    let begun = Instant::now();
    let counts = join_all((0..8).map(async |_| {
        for done in 0..times / 8 {
            let mut socket = TcpStream::connect(address).await.unwrap();
            if !said.is_empty() {
                // A node that has no place for it hangs up instead.
                drop(socket.write_all(said).await);
                drop(socket.read_u8().await);
            }
            if begun.elapsed() > STORM {
                return done + 1;
            }
        }
        times / 8
    }));
    let count: usize = counts.await.into_iter().sum();
    println!("  {count} connections of {} bytes took {:?}", said.len(), begun.elapsed());
}

async fn besiege(role: Role, closed: bool) {
    many_descriptors();
    let mut siege = Siege::start(role, closed).await;
    let pid = siege.cluster.nodes.first().and_then(Node::pid).unwrap();
    let warm = Good::start(&siege.cluster, role);
    sleep(Duration::from_millis(500)).await;
    warm.finish().await;
    let before = Usage::of(pid);
    let good = Good::start(&siege.cluster, role);
    siege.rubbish().await;
    siege.impostors().await;
    if closed {
        siege.tokens().await;
        siege.beside_tls().await;
    }
    siege.storm().await;
    let most = Usage::of(pid);
    println!("{role}, closed: {closed}; good calls: {}", good.finish().await);
    siege
        .cluster
        .wait_until("memory and descriptors to be given back", async || {
            let now = Usage::of(pid);
            let calm = now.descriptors < before.descriptors + 16
                && now.resident_kib < before.resident_kib + GROWTH_KIB;
            calm.then(|| println!("before {before:?}\nthen {most:?}\nafter {now:?}"))
        })
        .await;
    Good::start(&siege.cluster, role).finish().await;
    let node = siege.cluster.node(0);
    assert!(node.is_running() && node.starts() == 1);
    node.assert_no_panic();
    let odd = |c: char| c.is_control() && c != '\n';
    assert!(!node.logged().contains(odd), "a caller writes on the terminal of who reads the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_lock_node() {
    besiege(Role::Lock, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_lock_node() {
    besiege(Role::Lock, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_queue_node() {
    besiege(Role::Queue, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cache_node() {
    besiege(Role::Cache, true).await;
}
