//! A network wrapper for one role of a node that runs all roles. Its connections reach the same
//! role on other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync_core::node::Role;
use dsync_core::problem::LookUp;

use super::{Listener, Net, Network, Stream};

/// Wraps `inner` so that the handshake of every outgoing connection names `role`.
pub fn of_role(inner: Net, role: Role) -> Net {
    Arc::new(OfRole { inner, role })
}

#[derive(Debug)]
struct OfRole {
    inner: Net,
    role: Role,
}

#[async_trait]
impl Network for OfRole {
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        self.inner.connect(address, timeout).await
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        self.inner.addresses(address).await
    }

    async fn look_up(&self, address: &str, within: Duration) -> Option<LookUp> {
        self.inner.look_up(address, within).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.inner.listen(address).await
    }

    fn role(&self) -> Option<Role> {
        Some(self.role)
    }

    fn boot_time(&self) -> Duration {
        self.inner.boot_time()
    }

    fn wall_time(&self) -> Option<Duration> {
        self.inner.wall_time()
    }
}
