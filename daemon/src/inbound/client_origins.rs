//! Tracks where the open client connections come from, so that the doctor can name a leak.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;

/// The address of a connection, and the name of the first token that it has used.
type Origin = (IpAddr, Option<String>);

/// The origins of the open client connections, by connection number.
#[derive(Debug, Default)]
pub(crate) struct ClientOrigins(Mutex<BTreeMap<u64, Origin>>);

/// Removes a connection from the list when it is dropped.
#[derive(Debug)]
pub(crate) struct TrackedClient<'a>(&'a ClientOrigins, u64);

impl ClientOrigins {
    pub(crate) fn track(
        &self,
        connection: u64,
        address: IpAddr,
        token: Option<&str>,
    ) -> TrackedClient<'_> {
        self.0.lock().insert(connection, (address.to_canonical(), token.map(str::to_owned)));
        TrackedClient(self, connection)
    }

    /// Records the token of an HTTP or Redis connection, which sends it after connecting.
    pub(crate) fn set_token(&self, connection: u64, token: Option<&str>) {
        if let Some((_, known)) = self.0.lock().get_mut(&connection) {
            *known = token.map(str::to_owned);
        }
    }

    /// Describes the address and token that have the most connections.
    pub(crate) fn describe_largest(&self) -> Option<String> {
        let all = self.0.lock();
        let mut counts = BTreeMap::<&Origin, usize>::new();
        for origin in all.values() {
            *counts.entry(origin).or_default() += 1;
        }
        let ((address, token), count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let token =
            token.as_ref().map(|name| format!(" with the token {name}")).unwrap_or_default();
        Some(format!("{count} come from {address}{token}"))
    }
}

impl Drop for TrackedClient<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
