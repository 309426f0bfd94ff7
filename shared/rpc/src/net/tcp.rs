//! The real network: TCP and the clocks of this machine.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use async_trait::async_trait;
use dsync_core::config::split_host_port;
use dsync_core::problem::LookUp;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

use super::resolver::{Query, Resolver};
use super::{Listener, Network, Stream};
use crate::dial::format_rounded_ms;

/// The process-wide cache of DNS lookups.
static RESOLVER: Resolver = Resolver::new();

/// Maximum number of connections that the kernel queues for us.
pub const BACKLOG: u32 = 4_096;
/// Idle time after which the kernel starts to send keepalive probes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(10);
/// Interval between keepalive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
/// Number of unanswered probes after which the connection is dead.
const KEEPALIVE_TRIES: u32 = 3;
/// Time after which a connection with unacknowledged data is dead.
#[cfg(any(target_os = "linux", target_os = "android"))]
const USER_TIMEOUT: Duration = Duration::from_secs(20);
/// The clock that keeps running while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;
/// The clock that keeps running while the machine is suspended. On macOS, this is the monotonic
/// clock.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;

/// TCP, with the socket options that a lock service needs.
///
/// Small messages are sent immediately (`TCP_NODELAY`), and a dead peer is detected within 25 s
/// (keepalive, TCP_USER_TIMEOUT). Host names are looked up for each connection; while DNS is slow or
/// down, the addresses that a name last had in this process are used.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNetwork;

#[async_trait]
impl Network for TcpNetwork {
    async fn connect(&self, address: &str, limit: Duration) -> io::Result<Stream> {
        let started = Instant::now();
        let late = || {
            let why = format!("no answer within {}", format_rounded_ms(limit));
            io::Error::new(io::ErrorKind::TimedOut, why)
        };
        let found = timeout(limit, resolve(address)).await.map_err(|_| late())??;
        let mut last = late();
        let count = found.len();
        for (i, addr) in found.into_iter().enumerate() {
            let left = limit.saturating_sub(started.elapsed());
            // If a name has several addresses, each gets a part of the time, so that a dead one
            // does not use all of it.
            let share = left / u32::try_from(count - i).unwrap_or(u32::MAX);
            match timeout(share, TcpStream::connect(addr)).await {
                Ok(Ok(stream)) => {
                    set_socket_options(&stream);
                    return Ok(Box::new(stream));
                }
                Ok(Err(error)) => last = error,
                Err(_) => last = late(),
            }
        }
        Err(last)
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        Ok(resolve(address).await?.iter().map(ToString::to_string).collect())
    }

    async fn look_up(&self, address: &str, within: Duration) -> Option<LookUp> {
        // `localhost` is resolved without a name server, so there is nothing to report.
        let (host, _) = split_address(address).ok().filter(|(host, _)| *host != "localhost")?;
        RESOLVER.look_up(host, within, |query| spawn_system_lookup(host.to_owned(), query)).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
        for addr in resolve(address).await? {
            match bind(addr) {
                Ok(listener) => return Ok(Box::new(Tcp(listener))),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn is_everywhere(&self) -> bool {
        true
    }

    fn boot_time(&self) -> Duration {
        let t = rustix::time::clock_gettime(BOOT_CLOCK);
        Duration::new(
            u64::try_from(t.tv_sec).unwrap_or_default(),
            u32::try_from(t.tv_nsec).unwrap_or_default(),
        )
    }
}

struct Tcp(TcpListener);

#[async_trait]
impl Listener for Tcp {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        set_socket_options(&stream);
        Ok((Box::new(stream), from))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Sets the socket options. If this fails because the connection is already closed, its first use
/// reports the error.
fn set_socket_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let alive = TcpKeepalive::new()
        .with_time(KEEPALIVE_AFTER)
        .with_interval(KEEPALIVE_EVERY)
        .with_retries(KEEPALIVE_TRIES);
    let set = socket.set_tcp_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&alive));
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let set = set.and_then(|()| socket.set_tcp_user_timeout(Some(USER_TIMEOUT)));
    if let Err(error) = set {
        tracing::debug!(%error, "cannot set socket options");
    }
}

/// Splits `host:port` or `[v6]:port`; the returned host has no brackets.
///
/// # Errors
/// Returns `InvalidInput` if the host or the port is missing or malformed.
pub fn split_address(address: &str) -> io::Result<(&str, u16)> {
    let bad = |why: &str| {
        let text: String = address.chars().take(64).collect();
        io::Error::new(io::ErrorKind::InvalidInput, format!("{text:?} {why}"))
    };
    let (host, port) = split_host_port(address).ok_or_else(|| {
        let is_bare_ipv6 = address.contains(':') && !address.starts_with('[');
        bad(if is_bare_ipv6 { "is IPv6 without [brackets]" } else { "has no :port" })
    })?;
    let port: u16 = port.parse().map_err(|_| bad("has a port that is not 1 to 65535"))?;
    if host.is_empty() {
        return Err(bad("has no host"));
    }
    Ok((host, port))
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split_address(address)?;
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let found = RESOLVER.find(host, |query| spawn_system_lookup(host.to_owned(), query)).await;
    let mut found = found.map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))?;
    for one in &mut found {
        one.set_port(port);
    }
    Ok(found)
}

/// Looks up a host on a dedicated thread. On tokio's blocking pool, a slow name server would delay
/// the shutdown of the runtime.
fn spawn_system_lookup(host: String, query: Query) {
    let ask = move || {
        let begun = Instant::now();
        let found = (host.as_str(), 0).to_socket_addrs().map(Iterator::collect);
        query.answer(found.map_err(|error| error.to_string()), begun.elapsed());
    };
    if let Err(error) = std::thread::Builder::new().name("look-up".to_owned()).spawn(ask) {
        tracing::warn!(%error, "cannot start a thread to look up a host name");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NameError;

    #[test]
    fn addresses() {
        assert_eq!(split_address("a:1").unwrap(), ("a", 1));
        assert_eq!(split_address("[::1]:65535").unwrap(), ("::1", 65535));
        for bad in ["", "a", "a:", ":1", "a:65536", "a:-1", "::1:80", "[]:1", "a:1x"] {
            assert_eq!(
                split_address(bad).unwrap_err().kind(),
                io::ErrorKind::InvalidInput,
                "{bad}"
            );
        }
    }

    #[tokio::test]
    async fn connect_reports_success_refusal_and_dns_failure() {
        let net = TcpNetwork;
        let listener = net.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (dialed, accepted) =
            tokio::join!(net.connect(&addr, Duration::from_secs(5)), listener.accept());
        assert!(dialed.is_ok() && accepted.is_ok());
        drop(listener);
        let refused = net.connect(&addr, Duration::from_secs(5)).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let name = net.connect("no-such-host.invalid:1", Duration::from_secs(20)).await.err();
        assert!(name.unwrap().get_ref().unwrap().is::<NameError>());
    }

    #[test]
    fn boot_time_is_positive_and_monotonic() {
        let first = TcpNetwork.boot_time();
        assert!(first > Duration::ZERO);
        assert!(TcpNetwork.boot_time() >= first);
    }
}
