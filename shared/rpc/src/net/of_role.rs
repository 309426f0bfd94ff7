//! The network of one role in a process that has all: its connections lead to the same role of other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync_core::doctor::LookUp;
use dsync_core::node::Role;

use super::{Listener, Net, Network, Stream};

/// The same network, on which every greeting names this role.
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
