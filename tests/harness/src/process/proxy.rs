//! A TCP proxy in front of each node, which can delay, reset, hold back or corrupt the traffic in
//! either direction.
//!
//! Nodes advertise the proxy's address, so that all traffic between them passes through it. The
//! caller is identified by `id=` in the handshake line. A rule applies to the bytes from one node
//! to another, regardless of which of them opened the connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The faults that are injected into the traffic from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Rule {
    /// Holds back all data until the rule is lifted, as TCP retransmission would.
    pub hold: bool,
    /// Like `hold`, but lets the handshake pass, so that requests take effect without being
    /// answered.
    pub mute: bool,
    /// Stalls a connection at the first chunk larger than this, like a path that drops large
    /// packets.
    pub mtu: Option<usize>,
    /// Added latency.
    pub delay: Duration,
    /// Chance per chunk that the connection is reset.
    pub reset: f64,
    /// Chance per chunk that one of its bytes is corrupted.
    pub corrupt: f64,
    /// Closes the connections that the sender has opened or opens later. Those opened by the
    /// receiver are unaffected.
    pub closed: bool,
}

/// How often each fault really happened.
#[derive(Debug, Default)]
pub struct Fired {
    /// Chunks held back.
    pub held: AtomicU64,
    /// Chunks delayed.
    pub delayed: AtomicU64,
    /// Connections reset.
    pub reset: AtomicU64,
    /// Chunks corrupted.
    pub corrupted: AtomicU64,
}

#[derive(Debug)]
struct Shared {
    rules: Mutex<BTreeMap<(String, String), Rule>>,
    random: Mutex<SmallRng>,
    fired: Fired,
}

/// The fault injection rules of a cluster's network. Clones share the same rules.
#[derive(Debug, Clone)]
pub struct Faults(Arc<Shared>);

impl Faults {
    /// Creates an empty rule set. `seed` determines which chunks random faults affect.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Shared {
            rules: Mutex::default(),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            fired: Fired::default(),
        }))
    }

    /// Sets the faults that are injected into the traffic from `from` to `to`.
    pub fn set(&self, from: &str, to: &str, rule: Rule) {
        self.0.rules.lock().insert((from.to_owned(), to.to_owned()), rule);
    }

    /// Sets the rule for both directions between `a` and `b`.
    pub fn set_both(&self, a: &str, b: &str, rule: Rule) {
        self.set(a, b, rule);
        self.set(b, a, rule);
    }

    /// Holds back all traffic between `node` and `others`.
    pub fn isolate(&self, node: &str, others: &[&str]) {
        for other in others.iter().filter(|o| **o != node) {
            self.set_both(node, other, Rule { hold: true, ..Rule::default() });
        }
    }

    /// Lifts every rule.
    pub fn heal(&self) {
        self.0.rules.lock().clear();
    }

    /// Returns how often each fault has happened.
    pub fn fired(&self) -> &Fired {
        &self.0.fired
    }

    fn rule(&self, from: &str, to: &str) -> Rule {
        let rules = self.0.rules.lock();
        rules.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or_default()
    }

    fn chance_fires(&self, chance: f64) -> bool {
        chance > 0.0 && self.0.random.lock().random_bool(chance)
    }
}

/// The proxy in front of one node. Dropping it closes its listener and connections.
#[derive(Debug)]
pub struct Proxy {
    accepting: JoinHandle<()>,
}

impl Proxy {
    /// Listens on `listen` for the node of that name, which itself listens on `target`.
    ///
    /// # Errors
    /// When the address cannot be listened on.
    pub async fn start(node: &str, listen: &str, target: &str, faults: Faults) -> io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let node = node.to_owned();
        let target = target.to_owned();
        let accepting = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        let carry = forward_connection(
                            stream,
                            node.clone(),
                            target.clone(),
                            faults.clone(),
                        );
                        connections.spawn(carry);
                    }
                    Err(_) => sleep(Duration::from_millis(50)).await,
                }
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { accepting })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// Forwards one connection until either side or a fault closes it.
async fn forward_connection(mut dialer: TcpStream, node: String, target: String, faults: Faults) {
    let Ok((first, from)) = read_handshake(&mut dialer).await else { return };
    let Ok(server) = TcpStream::connect(&target).await else { return };
    if dialer.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
        return;
    }
    let (dialer_in, dialer_out) = dialer.into_split();
    let (server_in, server_out) = server.into_split();
    let there =
        forward_bytes(faults.clone(), (from.clone(), node.clone()), first, dialer_in, server_out);
    let back = forward_bytes(
        faults.clone(),
        (node.clone(), from.clone()),
        Vec::new(),
        server_in,
        dialer_out,
    );
    tokio::select! {
        biased;
        () = wait_until_closed(&faults, &from, &node) => {}
        () = there => {}
        () = back => {}
    }
}

async fn wait_until_closed(faults: &Faults, from: &str, to: &str) {
    while !faults.rule(from, to).closed {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads the first line of a connection. Returns the bytes read and the name of the caller.
async fn read_handshake(stream: &mut TcpStream) -> io::Result<(Vec<u8>, String)> {
    let mut read = Vec::new();
    let mut piece = [0_u8; 512];
    while !read.contains(&b'\n') && read.len() < 512 {
        let count = timeout(Duration::from_secs(5), stream.read(&mut piece)).await??;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        read.extend(piece.iter().take(count));
    }
    let line = String::from_utf8_lossy(&read);
    let line = line.lines().next().unwrap_or_default();
    let id = line.split_whitespace().find_map(|word| word.strip_prefix("id="));
    let id =
        id.unwrap_or(if line.starts_with("GET /readyz") { "health-check" } else { "stranger" });
    // A node that is asked to probe another node connects on the client plane, but under its own
    // name.
    let id = if line.contains("plane=client") && !id.starts_with("node-") { "client" } else { id };
    Ok((read.clone(), id.to_owned()))
}

/// Forwards bytes in one direction under the rule for (from, to), until either end closes or a
/// reset fires.
async fn forward_bytes(
    faults: Faults,
    (from, to): (String, String),
    first: Vec<u8>,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) {
    let (queue, mut arrivals) = mpsc::channel::<(Instant, Vec<u8>)>(1_024);
    let reading = async move {
        let mut piece = first;
        let mut buffer = vec![0_u8; 64 * 1024];
        loop {
            if !piece.is_empty() && queue.send((Instant::now(), piece)).await.is_err() {
                return;
            }
            match input.read(&mut buffer).await {
                Ok(count) if count > 0 => piece = buffer.iter().take(count).copied().collect(),
                _ => return,
            }
        }
    };
    let writing = async {
        while let Some((sent, mut piece)) = arrivals.recv().await {
            let rule = wait_for_passage(&faults, &from, &to, &piece).await;
            if !rule.delay.is_zero() {
                faults.fired().delayed.fetch_add(1, Ordering::Relaxed);
                sleep_until(sent + rule.delay).await;
            }
            if faults.chance_fires(rule.reset) {
                faults.fired().reset.fetch_add(1, Ordering::Relaxed);
                return;
            }
            if faults.chance_fires(rule.corrupt) {
                faults.fired().corrupted.fetch_add(1, Ordering::Relaxed);
                let at = faults.0.random.lock().random_range(0..piece.len());
                if let Some(byte) = piece.get_mut(at) {
                    *byte ^= 1 << (at % 8);
                }
            }
            if output.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    // Data read before the input closed must still be written, so only the writer ends the flow,
    // once the queue is empty.
    let reading = async {
        reading.await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = writing => {}
        () = reading => {}
    }
}

async fn wait_for_passage(faults: &Faults, from: &str, to: &str, piece: &[u8]) -> Rule {
    let is_greeting = piece.starts_with(b"DSYNC/");
    let mut counted = false;
    loop {
        let rule = faults.rule(from, to);
        if !rule.hold
            && (is_greeting || !rule.mute)
            && rule.mtu.is_none_or(|mtu| piece.len() <= mtu)
        {
            return rule;
        }
        if !counted {
            faults.fired().held.fetch_add(1, Ordering::Relaxed);
            counted = true;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::ports::Ports;

    async fn echo(address: &str) -> JoinHandle<()> {
        let listener = TcpListener::bind(address).await.unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut input, mut output) = stream.split();
                    drop(tokio::io::copy(&mut input, &mut output).await);
                });
            }
        })
    }

    async fn setup() -> (Ports, Faults, Proxy, JoinHandle<()>, TcpStream) {
        let mut ports = Ports::claim();
        let target = format!("127.0.0.1:{}", ports.take());
        let listen = format!("127.0.0.1:{}", ports.take());
        let server = echo(&target).await;
        let faults = Faults::new(1);
        let proxy = Proxy::start("b", &listen, &target, faults.clone()).await.unwrap();
        let stream = TcpStream::connect(&listen).await.unwrap();
        (ports, faults, proxy, server, stream)
    }

    async fn echo_line(stream: &mut TcpStream, line: &str) -> io::Result<String> {
        stream.write_all(line.as_bytes()).await?;
        let mut answer = vec![0; line.len()];
        stream.read_exact(&mut answer).await?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }

    const HELLO: &str = "DSYNC/1 plane=peer id=a ver=0\r\n";

    #[tokio::test]
    async fn without_a_rule_bytes_pass_unchanged() {
        let (_ports, _faults, _proxy, _server, mut stream) = setup().await;
        assert_eq!(echo_line(&mut stream, HELLO).await.unwrap(), HELLO);
        let long = "x".repeat(300_000);
        let (mut input, mut output) = stream.split();
        let mut answer = vec![0; long.len()];
        let (sent, got) =
            tokio::join!(output.write_all(long.as_bytes()), input.read_exact(&mut answer));
        sent.unwrap();
        got.unwrap();
        assert_eq!(answer, long.as_bytes());
    }

    #[tokio::test]
    async fn a_one_way_hold_delays_data_until_it_is_lifted() {
        let (_ports, faults, _proxy, _server, mut stream) = setup().await;
        echo_line(&mut stream, HELLO).await.unwrap();
        faults.set("b", "a", Rule { hold: true, ..Rule::default() });
        let silent = timeout(Duration::from_millis(200), echo_line(&mut stream, "ping\n")).await;
        assert!(silent.is_err(), "the answer is held back");
        assert!(faults.fired().held.load(Ordering::Relaxed) > 0);
        faults.heal();
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"ping\n");
    }

    #[tokio::test]
    async fn a_reset_and_a_corruption_fire_and_are_counted() {
        let (_ports, faults, _proxy, _server, mut stream) = setup().await;
        echo_line(&mut stream, HELLO).await.unwrap();
        faults.set("a", "b", Rule { corrupt: 1.0, ..Rule::default() });
        assert_ne!(echo_line(&mut stream, "ping\n").await.unwrap(), "ping\n");
        assert_eq!(faults.fired().corrupted.load(Ordering::Relaxed), 1);
        faults.set("a", "b", Rule { reset: 1.0, ..Rule::default() });
        assert!(echo_line(&mut stream, "ping\n").await.is_err(), "the connection is gone");
        assert_eq!(faults.fired().reset.load(Ordering::Relaxed), 1);
    }
}
