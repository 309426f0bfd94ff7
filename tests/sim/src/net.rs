//! Implements the product's network trait on turmoil's simulated network.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use async_trait::async_trait;
use dsync::dial::{Query, Resolver};
use dsync::net::{Listener, Network, Stream, split_address};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use super::faults::{Fault, Names};
use super::hosts::node_name;
use super::trace::Trace;
use super::user_timeout::{Flow, Flows};

/// The active faults of ports and name lookups. turmoil itself simulates only faults of whole
/// links.
#[derive(Debug, Clone, Default)]
pub(super) struct Conditions(Arc<Mutex<Lasting>>);

#[derive(Debug, Default)]
struct Lasting {
    faults: Vec<Fault>,
    /// The tasks that are waiting for dropped packets.
    readers: Vec<Waker>,
    flows: Flows,
}

impl Conditions {
    pub(super) fn add(&self, fault: Fault) {
        self.0.lock().faults.push(fault);
    }

    pub(super) fn heal(&self) {
        let mut lasting = self.0.lock();
        lasting.faults.clear();
        lasting.readers.drain(..).for_each(Waker::wake);
    }

    /// Returns `Some(true)` if new connections to `host` are refused, `Some(false)` if they hang,
    /// and `None` if they work.
    fn connect_fault(&self, host: &str) -> Option<bool> {
        self.0.lock().faults.iter().find_map(|fault| {
            if let Fault::Closed(at, refuses) = fault {
                return (node_name(*at) == host).then_some(*refuses);
            }
            is_deaf(*fault, host).then_some(false)
        })
    }

    /// Returns whether packets to the host's port are dropped. If so, `reader` is woken when the
    /// fault ends.
    fn drops_packets(&self, host: &str, reader: &Waker) -> bool {
        let mut lasting = self.0.lock();
        let drops = lasting.faults.iter().any(|fault| is_deaf(*fault, host));
        if drops {
            lasting.readers.push(reader.clone());
        }
        drops
    }

    fn lookup_fault(&self) -> Option<Names> {
        let of = |fault: &Fault| if let Fault::Names(names) = fault { Some(*names) } else { None };
        self.0.lock().faults.iter().find_map(of)
    }
}

fn is_deaf(fault: Fault, host: &str) -> bool {
    matches!(fault, Fault::Deaf(at) if node_name(at) == host)
}

/// The offset and rate of a host's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    /// The clock's reading at the start of the simulation.
    begins: Duration,
    /// The clock's rate, where 1 000 is exact.
    rate: u32,
}

impl Default for Clock {
    fn default() -> Self {
        Self { begins: Duration::ZERO, rate: 1_000 }
    }
}

impl Clock {
    /// Returns a distinct clock for each number. The product must not rely on clocks that agree,
    /// only on rates that differ by less than 5 %.
    pub(super) fn skewed_for_host(number: u64) -> Self {
        let rate = match number % 3 {
            0 => 980,
            1 => 1_020,
            _ => 1_000,
        };
        Self { begins: Duration::from_secs(5_000 * (number + 1)), rate }
    }
}

/// One host's network. Host names are turmoil's.
#[derive(Debug, Clone)]
pub(super) struct SimNetwork {
    host: String,
    trace: Trace,
    clock: Clock,
    conditions: Conditions,
    /// The product's resolver, or `None` on hosts that lookup faults do not affect.
    resolver: Option<Arc<Resolver>>,
}

impl SimNetwork {
    /// Creates the network of `host`, which records its connections and writes in `trace`. All
    /// hosts of a simulation must share their `conditions`.
    pub(super) fn new(host: &str, trace: Trace, conditions: Conditions) -> Self {
        Self { host: host.to_owned(), trace, clock: Clock::default(), conditions, resolver: None }
    }

    /// Returns this network for a newly started node, which has an empty resolver cache and is
    /// affected by lookup faults.
    pub(super) fn for_new_process(&self) -> Self {
        Self { resolver: Some(Arc::default()), ..self.clone() }
    }

    fn ask_name_server(&self, host: &str, query: Query) {
        let found = Ok(vec![SocketAddr::new(turmoil::lookup(host), 0)]);
        match self.conditions.lookup_fault() {
            None => query.answer(found, Duration::ZERO),
            Some(Names::Failing) => {
                query.answer(Err("SERVFAIL".to_owned()), Duration::ZERO);
            }
            Some(Names::Slow(ms)) => {
                let takes = Duration::from_millis(ms);
                tokio::spawn(async move {
                    tokio::time::sleep(takes).await;
                    query.answer(found, takes);
                });
            }
        }
    }

    /// Sets the host's clock.
    pub(super) fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    fn trace_stream(&self, inner: TcpStream, peer: &str) -> io::Result<Traced> {
        let local = inner.local_addr()?;
        let remote = inner.peer_addr()?;
        let flows = &mut self.conditions.0.lock().flows;
        Ok(Traced {
            inner,
            label: format!("{} to {peer}", self.host),
            trace: self.trace.clone(),
            accepted: None,
            outgoing: flows.get_or_create(local, remote),
            incoming: flows.get_or_create(remote, local),
        })
    }
}

#[async_trait]
impl Network for SimNetwork {
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        let (host, port) = split_address(address)?;
        // The simulation does not retransmit, so a connection attempt whose SYN is lost needs the
        // timeout.
        let dialing = async {
            match self.conditions.connect_fault(host) {
                None => TcpStream::connect((host, port)).await,
                Some(true) => Err(io::ErrorKind::ConnectionRefused.into()),
                Some(false) => std::future::pending().await,
            }
        };
        let dialed = tokio::time::timeout(timeout, dialing).await;
        let dialed = dialed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let how = dialed.as_ref().map_or_else(|e| e.kind().to_string(), |_| "connected".to_owned());
        self.trace.add(&format!("{} dials {address}: {how}", self.host));
        Ok(Box::new(self.trace_stream(dialed?, address)?))
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        if let Some(resolver) = &self.resolver {
            let (host, _) = split_address(address)?;
            let found = resolver.find(host, |query| self.ask_name_server(host, query)).await;
            found.map_err(io::Error::other)?;
        }
        // Return the name unresolved, because simulated hosts keep their IP addresses and a trace
        // is easier to read with names.
        Ok(vec![address.to_owned()])
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (_, port) = split_address(address)?;
        let inner = TcpListener::bind(("0.0.0.0", port)).await?;
        Ok(Box::new(SimListener { inner, net: self.clone() }))
    }

    fn boot_time(&self) -> Duration {
        let Clock { begins, rate } = self.clock;
        begins + turmoil::sim_elapsed().unwrap_or_default() * rate / 1_000
    }

    /// Returns the wall-clock time. The second node's clock is an hour ahead.
    fn wall_time(&self) -> Option<Duration> {
        let ahead = Duration::from_secs(if self.host == node_name(1) { 3_600 } else { 0 });
        Some(WALL_TIME_AT_START + ahead + turmoil::sim_elapsed().unwrap_or_default())
    }
}

/// The time since 1970 at which a simulation begins.
const WALL_TIME_AT_START: Duration = Duration::from_hours(500_000);

struct SimListener {
    inner: TcpListener,
    net: SimNetwork,
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (inner, from) = self.inner.accept().await?;
        let stream = self.net.trace_stream(inner, &from.to_string())?;
        Ok((Box::new(Traced { accepted: Some(self.net.clone()), ..stream }), from))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that traces every write, so that any difference between two runs shows.
///
/// Sizes are not traced, because tarpc puts a random span id into every call, whose encoding varies
/// by a byte.
///
/// The stream wakes its task after every read and write, to keep runs deterministic. tarpc measures
/// deadlines on the real clock, and wakes the task when a new deadline precedes an older one. That
/// depends on real time and would change the order of tasks, unless the task is already awake.
#[derive(Debug)]
struct Traced {
    inner: TcpStream,
    label: String,
    trace: Trace,
    /// The network of the host that accepted the connection, or `None` on the connecting side.
    accepted: Option<SimNetwork>,
    outgoing: Arc<Flow>,
    incoming: Arc<Flow>,
}

impl AsyncRead for Traced {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self
            .accepted
            .as_ref()
            .is_some_and(|by| by.conditions.drops_packets(&by.host, cx.waker()))
        {
            return Poll::Pending;
        }
        let this = self.get_mut();
        let filled = buf.filled().len();
        let read = Pin::new(&mut this.inner).poll_read(cx, buf);
        if read.is_ready() {
            this.incoming.record_read(buf.filled().len() - filled);
            cx.waker().wake_by_ref();
        }
        read
    }
}

impl AsyncWrite for Traced {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let sent = ready!(Pin::new(&mut this.inner).poll_write(cx, buf));
        cx.waker().wake_by_ref();
        if let Ok(bytes) = sent {
            this.outgoing.record_write(bytes)?;
            this.trace.add(&format!("{}: bytes", this.label));
        }
        Poll::Ready(sent)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user_timeout::USER_TIMEOUT;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Returns a simulation with an echo server, and the network for its client.
    fn echo_server(seed: u64, trace: &Trace) -> (turmoil::Sim<'static>, SimNetwork) {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(10))
            .simulation_duration(3 * USER_TIMEOUT)
            .build();
        let conditions = Conditions::default();
        let server = SimNetwork::new("server", trace.clone(), conditions.clone());
        sim.host("server", move || {
            let net = server.clone();
            async move {
                let listener = net.listen("server:7000").await?;
                loop {
                    let (mut stream, _) = listener.accept().await?;
                    tokio::spawn(async move {
                        let mut buffer = [0; 64];
                        while let Ok(count) = stream.read(&mut buffer).await {
                            if count == 0 || stream.write_all(&buffer[..count]).await.is_err() {
                                return;
                            }
                        }
                    });
                }
            }
        });
        (sim, SimNetwork::new("client", trace.clone(), conditions))
    }

    #[test]
    fn only_a_connection_that_lost_data_times_out() {
        let (mut sim, net) = echo_server(1, &Trace::default());
        sim.client("client", async move {
            let second = Duration::from_secs(1);
            let mut idle = net.connect("server:7000", second).await?;
            let mut broken = net.connect("server:7000", second).await?;
            idle.write_u8(1).await?;
            assert_eq!(idle.read_u8().await?, 1);
            turmoil::partition("client", "server");
            broken.write_u8(1).await?;
            turmoil::repair("client", "server");
            tokio::time::sleep(USER_TIMEOUT / 2).await;
            broken.write_u8(2).await?;
            tokio::time::sleep(USER_TIMEOUT / 2 + second).await;
            assert_eq!(broken.write_u8(3).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            idle.write_u8(2).await?;
            assert_eq!(idle.read_u8().await?, 2);
            Ok(())
        });
        sim.run().unwrap();
    }

    fn trace_echo_session(seed: u64) -> Vec<String> {
        let trace = Trace::default();
        let (mut sim, net) = echo_server(seed, &trace);
        sim.client("client", async move {
            let second = Duration::from_secs(1);
            let mut stream = net.connect("server:7000", second).await?;
            for word in ["one", "three"] {
                stream.write_all(word.as_bytes()).await?;
                let mut answer = vec![0; word.len()];
                stream.read_exact(&mut answer).await?;
                assert_eq!(answer, word.as_bytes());
            }
            let refused = net.connect("server:7001", second).await.map(|_| ());
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            let begin = net.boot_time();
            tokio::time::sleep(second).await;
            assert!(net.boot_time() >= begin + second);
            Ok(())
        });
        sim.run().unwrap();
        trace.lines()
    }

    #[test]
    fn bytes_pass_and_one_seed_gives_one_trace() {
        let trace = trace_echo_session(1);
        assert!(trace.len() >= 6, "{trace:?}");
        assert_eq!(trace, trace_echo_session(1));
        assert_ne!(trace, trace_echo_session(2), "latencies come from the seed");
    }
}
