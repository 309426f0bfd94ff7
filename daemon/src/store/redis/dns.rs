//! Resolves Redis host names in the same way as node names. The last known addresses are used while
//! DNS is slow or down, and a trailing dot disables search domains.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use dsync::net::{Net, TcpNetwork};
use dsync_core::config::{Redis, format_host_port};
use redis::RedisFuture;
use redis::io::AsyncDNSResolver;

/// A DNS resolver for the configured Redis servers.
#[derive(Debug)]
pub(super) struct Names(Net);

impl Names {
    pub(super) fn new(redis: &Redis) -> Self {
        Self(dsync::dial::with_absolute_names(Arc::new(TcpNetwork), &redis.absolute_names))
    }

    /// Resolves `host` to its socket addresses.
    pub(super) async fn find(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let found = self.0.addresses(&format_host_port(host, port)).await?;
        Ok(found.iter().filter_map(|address| address.parse().ok()).collect())
    }
}

type Resolved<'a> = Box<dyn Iterator<Item = SocketAddr> + Send + 'a>;

impl AsyncDNSResolver for Names {
    fn resolve<'a, 'b: 'a>(&'a self, host: &'b str, port: u16) -> RedisFuture<'a, Resolved<'a>> {
        Box::pin(async move {
            let found: Resolved<'a> = Box::new(self.find(host, port).await?.into_iter());
            Ok(found)
        })
    }
}
