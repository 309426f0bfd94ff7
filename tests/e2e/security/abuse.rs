//! A node that receives invalid input and floods keeps running, limits its memory, and serves
//! well-behaved clients. Each role is tested with a secret. Only the lock role is also tested
//! without one, because all roles share the code that accepts connections.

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
use dsync_harness::process::node::Node;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Access, Cluster, Plan, dsctl, net};
use dsync_harness::wire::{Raw, raise_open_file_limit, request_frame};
use futures::future::join_all;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::attacks::{self, Attack, Expected};
use super::tap::Tap;
use super::well_behaved::WellBehavedClients;

/// Maximum allowed growth of a node's resident memory after all attacks.
const GROWTH_KIB: u64 = 50 * 1024;
const WITHIN: Duration = Duration::from_secs(20);
/// Time limit for one flood. A busy machine makes fewer connections within it.
const FLOOD_DURATION_MAX: Duration = Duration::from_secs(5);

const SECRET: ClusterSecret = ClusterSecret::new([1; 32]);

/// The node under test, and the credentials for connecting to it.
struct TargetNode {
    cluster: Cluster,
    role: Role,
    closed: bool,
    /// An expired token.
    expired: String,
    _folder: TempDir,
}

fn handshake(plane: Plane, id: &str, auth: Option<String>) -> ClientHello {
    ClientHello { plane, id: id.to_owned(), version: "0.1.0".to_owned(), auth }
}

/// Waits until the node closes the connection, and returns what it sent. Panics on timeout.
async fn expect_disconnect(raw: &mut Raw, what: &str) -> String {
    let mut said = Vec::new();
    let read = timeout(WITHIN, raw.socket.read_to_end(&mut said)).await;
    // A clean close and a reset are both acceptable.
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

/// Sends an attack on a connection that has finished its handshake, and checks the node's reaction.
async fn send_attack(mut raw: Raw, (what, bytes, then): Attack) {
    // The node may close the connection before it has read everything.
    drop(raw.send(&bytes).await);
    match then {
        Expected::Waits => sleep(Duration::from_millis(100)).await,
        Expected::Refused => {
            let answer = timeout(WITHIN, raw.read_reply()).await;
            let answer = answer.unwrap_or_else(|_| panic!("{what}: neither an error nor an end"));
            let good = answer.is_ok_and(|it| it.message.is_ok_and(|it| !is_fault(&it)));
            assert!(!good, "{what} was taken for good");
        }
        Expected::StaysOpen => {
            let request = AdminRequest::Ping;
            let ping = NodeRequest::Admin { head: RequestHeader::default(), request };
            raw.request(77, &ping).await.unwrap();
            let answered = async {
                while raw.read_reply().await.unwrap_or_else(|e| panic!("{what}: {e}")).request_id
                    != 77
                {}
            };
            timeout(WITHIN, answered).await.unwrap_or_else(|_| panic!("{what}: no more answers"));
        }
    }
}

impl TargetNode {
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

    async fn open_connection(&self, right: Right) -> Raw {
        let mut raw = Raw::connect_through(&net(), &self.address()).await.unwrap();
        let line =
            raw.greet(&handshake(Plane::Client, "attacker", self.auth(right))).await.unwrap();
        assert!(line.starts_with("DSYNC/1 OK "), "{line}");
        raw
    }

    /// Sends invalid handshakes, with and without TLS, and then invalid frames and requests.
    async fn send_invalid_input(&self) {
        let plain: Net = Arc::new(TcpNetwork);
        for net in [plain, net()] {
            let greet = async |(what, bytes, then): Attack| {
                let mut raw = Raw::connect_through(&net, &self.address()).await.unwrap();
                drop(raw.send(&bytes).await);
                if then == Expected::Refused {
                    let said = expect_disconnect(&mut raw, &what).await;
                    assert!(!said.contains("DSYNC/1 OK"), "{what}: {said}");
                }
            };
            join_all(attacks::invalid_handshakes().into_iter().map(greet)).await;
        }
        let all = attacks::invalid_frames().into_iter().map(|it| (Right::Reader, it));
        let all =
            all.chain(attacks::invalid_names(self.role).into_iter().map(|it| (Right::Writer, it)));
        let all = all
            .chain(attacks::unusual_requests(self.role).into_iter().map(|it| (Right::Writer, it)));
        join_all(
            all.map(async |(right, it)| send_attack(self.open_connection(right).await, it).await),
        )
        .await;
    }

    /// Floods the node with silent, slow and short-lived connections, handshakes and unread
    /// replies.
    async fn flood_with_connections(&self) {
        let address = self.address();
        let hello =
            if self.closed { capture_tls_client_hello().await } else { b"DSYNC/1 pla".to_vec() };
        let silent = join_all((0..500).map(async |i: usize| {
            let mut raw = Raw::connect_without_handshake(&address).await.unwrap();
            drop(raw.send(&hello[..i % 8]).await);
            raw
        }));
        let silent = silent.await;
        let dripping = join_all((0..20).map(async |_| {
            let mut raw = Raw::connect_without_handshake(&address).await.unwrap();
            for byte in hello.iter().take(4) {
                drop(raw.send(&[*byte]).await);
                sleep(Duration::from_secs(1)).await;
            }
        }));
        // Connect before the flood, which displaces unfinished handshakes from the same address.
        let reader = self.open_connection(Right::Reader).await;
        let begun = Instant::now();
        let connects = flood(&address, 5_000, b"");
        let handshakes = flood(&address, if self.closed { 10_000 } else { 0 }, &hello);
        let (_, (), (), unread) =
            tokio::join!(dripping, connects, handshakes, Self::send_without_reading(reader));
        println!("  the storm took {:?}", begun.elapsed());
        drop((silent, unread));
    }

    /// Sends 10 000 requests without reading the replies.
    async fn send_without_reading(mut raw: Raw) -> Raw {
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
        // The node stops reading once its writes block, so a timeout is expected.
        drop(timeout(Duration::from_secs(4), sending).await);
        raw
    }

    /// Checks that the node rejects invalid and expired tokens, and client tokens on peer
    /// connections.
    async fn send_invalid_tokens(&self) {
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
            let mut raw = Raw::connect_through(&net(), &self.address()).await.unwrap();
            let line = raw.greet(&handshake(plane, "node-lock-2", token.clone())).await.unwrap();
            assert!(line.starts_with("DSYNC/1 ERR denied "), "{plane} {token:?}: {line}");
        }
        let mut raw = Raw::connect_through(&net(), &self.address()).await.unwrap();
        let line = format!("DSYNC/1 plane=client id=a ver=1 auth={}\r\n", "x".repeat(1 << 16));
        drop(raw.send(line.as_bytes()).await);
        let said = expect_disconnect(&mut raw, "a token of 64 KiB").await;
        assert!(!said.contains("DSYNC/1 OK"), "{said}");
    }

    /// Writes invalid TLS records directly to the socket of an established connection.
    async fn inject_invalid_tls_records(&self) {
        let again = capture_tls_client_hello().await;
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
            let mut raw = Raw::connect_through(&secure, &self.address()).await.unwrap();
            let line =
                raw.greet(&handshake(Plane::Client, "a", self.auth(Right::Reader))).await.unwrap();
            assert!(line.starts_with("DSYNC/1 OK "), "{line}");
            tap.write(&bytes).await;
            expect_disconnect(&mut raw, what).await;
        }
    }

    /// Returns the network of a node that knows the cluster secret, or plain TCP if there is no
    /// secret.
    fn peer_network(&self, role: Role, id: &str) -> Net {
        let plain: Net = Arc::new(TcpNetwork);
        let mut config = dsd::app::dev::lock_node_config(0, &[1], Path::new("unused"));
        config.role = role;
        id.clone_into(&mut config.node_id);
        let secret = self.closed.then(|| Secret::new(SECRET.print()));
        config.security = Given { secret, ..Given::default() };
        match Security::open(&config).unwrap() {
            Some(security) => security.wrap_network_in_tls(plain),
            None => plain,
        }
    }

    /// Requests a vote as the node `id` with `role`, and returns the code of the refusal.
    async fn request_vote(&self, role: Role, id: &str, to: Destination, term: u64) -> Code {
        let net = self.peer_network(role, id);
        let hail = handshake(Plane::Peer, id, None);
        let peer = PeerConnection::open(&net, &self.address(), &hail, WITHIN).await.unwrap();
        let vote = Vote { term, node: Some(7), committed: false };
        let call = RaftCall::Vote { vote, last: None, pre: false, transfer: true };
        peer.raft(to, call, WITHIN).await.unwrap().unwrap_err().code
    }

    /// Sends Raft calls for the wrong cluster or node, with an invalid term, and from other roles.
    async fn send_invalid_raft_calls(&self) {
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
            assert_eq!(
                self.request_vote(self.role, "node-9", to, term).await,
                code,
                "{to:?}, term {term}"
            );
        }
        if !self.closed {
            return;
        }
        for role in [Role::Lock, Role::Queue, Role::Cache] {
            if role != self.role {
                assert_eq!(
                    self.request_vote(role, "node-9", to, 1 << 40).await,
                    Code::Denied,
                    "{role}"
                );
            }
        }
        // Present the certificate of one node, but claim the name of another.
        let net = self.peer_network(self.role, "node-9");
        let hail = handshake(Plane::Peer, "node-8", None);
        let refused = PeerConnection::open(&net, &self.address(), &hail, WITHIN).await;
        assert!(refused.is_err_and(|why| why.to_string().contains("belongs to node-9")));
    }
}

/// Captures the first TLS handshake message that a client sends.
async fn capture_tls_client_hello() -> Vec<u8> {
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

/// Connects `times` times, or until the time limit. Unless `said` is empty, each connection sends
/// it and reads one byte before it closes.
async fn flood(address: &str, times: usize, said: &[u8]) {
    let begun = Instant::now();
    let counts = join_all((0..8).map(async |_| {
        for done in 0..times / 8 {
            let mut socket = TcpStream::connect(address).await.unwrap();
            if !said.is_empty() {
                // A node at its connection limit closes the connection instead of answering.
                drop(socket.write_all(said).await);
                drop(socket.read_u8().await);
            }
            if begun.elapsed() > FLOOD_DURATION_MAX {
                return done + 1;
            }
        }
        times / 8
    }));
    let count: usize = counts.await.into_iter().sum();
    println!("  {count} connections of {} bytes took {:?}", said.len(), begun.elapsed());
}

async fn assert_node_survives_abuse(role: Role, closed: bool) {
    raise_open_file_limit();
    let mut target = TargetNode::start(role, closed).await;
    let pid = target.cluster.nodes.first().and_then(Node::pid).unwrap();
    let warm = WellBehavedClients::start(&target.cluster, role);
    sleep(Duration::from_millis(500)).await;
    warm.finish().await;
    let before = Usage::of(pid);
    let good = WellBehavedClients::start(&target.cluster, role);
    target.send_invalid_input().await;
    target.send_invalid_raft_calls().await;
    if closed {
        target.send_invalid_tokens().await;
        target.inject_invalid_tls_records().await;
    }
    target.flood_with_connections().await;
    let most = Usage::of(pid);
    println!("{role}, closed: {closed}; good calls: {}", good.finish().await);
    target
        .cluster
        .wait_until("memory and descriptors to be given back", async || {
            let now = Usage::of(pid);
            let calm = now.descriptors < before.descriptors + 16
                && now.resident_kib < before.resident_kib + GROWTH_KIB;
            calm.then(|| println!("before {before:?}\nthen {most:?}\nafter {now:?}"))
        })
        .await;
    WellBehavedClients::start(&target.cluster, role).finish().await;
    let node = target.cluster.node(0);
    assert!(node.is_running() && node.start_count() == 1);
    node.assert_no_panic();
    let odd = |c: char| c.is_control() && c != '\n';
    assert!(!node.logged().contains(odd), "a caller writes on the terminal of who reads the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cache_node_survives_invalid_input_and_floods() {
    assert_node_survives_abuse(Role::Cache, true).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_closed_lock_node_survives_invalid_input_and_floods() {
        assert_node_survives_abuse(Role::Lock, true).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_closed_queue_node_survives_invalid_input_and_floods() {
        assert_node_survives_abuse(Role::Queue, true).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_open_lock_node_survives_invalid_input_and_floods() {
        assert_node_survives_abuse(Role::Lock, false).await;
    }
}
