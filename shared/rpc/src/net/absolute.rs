//! Supports host names written with a trailing dot, which disables search domains in their lookups.
//!
//! Nodes compare, store and send addresses without the dot, so it is added here, just before a
//! lookup.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync_core::problem::LookUp;

use super::{Listener, Net, Network, Stream, split_address};
use crate::secure::Token;

/// Wraps a network so that `hosts` are looked up with a trailing dot. So are other hosts in their
/// domains, because a node learns addresses that are not in its configuration.
pub fn with_absolute_names(inner: Net, hosts: &[String]) -> Net {
    if hosts.is_empty() { inner } else { Arc::new(Absolute { inner, hosts: hosts.to_vec() }) }
}

#[derive(Debug)]
struct Absolute {
    inner: Net,
    hosts: Vec<String>,
}

fn domain(host: &str) -> Option<&str> {
    host.split_once('.').map(|(_, domain)| domain)
}

impl Absolute {
    fn absolute_address(&self, address: &str) -> String {
        let Ok((host, port)) = split_address(address) else { return address.to_owned() };
        let is_like =
            |one: &String| one == host || domain(one).is_some_and(|of| domain(host) == Some(of));
        if self.hosts.iter().any(is_like) { format!("{host}.:{port}") } else { address.to_owned() }
    }
}

#[async_trait]
impl Network for Absolute {
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        self.inner.connect(&self.absolute_address(address), timeout).await
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        self.inner.addresses(&self.absolute_address(address)).await
    }

    async fn look_up(&self, address: &str, within: Duration) -> Option<LookUp> {
        self.inner.look_up(&self.absolute_address(address), within).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.inner.listen(&self.absolute_address(address)).await
    }

    fn token(&self) -> Option<&Token> {
        self.inner.token()
    }

    fn is_everywhere(&self) -> bool {
        self.inner.is_everywhere()
    }

    fn boot_time(&self) -> Duration {
        self.inner.boot_time()
    }

    fn wall_time(&self) -> Option<Duration> {
        self.inner.wall_time()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::TcpNetwork;

    #[test]
    fn trailing_dot_is_added_only_for_configured_hosts_and_their_domains() {
        let hosts = vec!["a.corp.test".to_owned(), "box".to_owned()];
        let net = Absolute { inner: Arc::new(TcpNetwork), hosts };
        for host in ["a.corp.test", "b.corp.test", "box"] {
            assert_eq!(net.absolute_address(&format!("{host}:1")), format!("{host}.:1"));
        }
        for address in ["a.corp.test.:1", "corp.test:1", "other:1", "10.0.0.1:1", "[::1]:1", "a"] {
            assert_eq!(net.absolute_address(address), address);
        }
    }
}
