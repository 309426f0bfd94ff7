//! Lets the node act as a Redis Sentinel: reports the master's address and publishes failover
//! events. See `dsync_core::resp::sentinel`.

use std::time::Duration;

use dsync::net::split_address;
use dsync_core::resp::pubsub::Subscriptions;
use dsync_core::resp::reply::Reply;
use dsync_core::resp::sentinel::{Master, Question, is_neighbour, switch_master_messages};
use tokio::time::Instant;

use super::RespState;

/// How often the cache membership is polled for a client that subscribes to Sentinel events.
const EVENTS_INTERVAL: Duration = Duration::from_millis(500);

/// The Sentinel state of one connection.
#[derive(Default)]
pub(super) struct Sentinel {
    /// When the members are polled next. Published messages must not postpone that.
    next_poll: Option<Instant>,
    /// The addresses of the cache nodes that answered when this node last served.
    members: Vec<String>,
}

fn master_at(address: &str) -> Master {
    let (host, port) = split_address(address).unwrap_or((address, 0));
    Master { host: host.to_owned(), port }
}

/// Returns the node's public address, if the client connects through it.
fn public_address(state: &RespState) -> Option<&str> {
    let public = state.node.public_address.as_deref()?;
    let local = state.local?;
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    (!is_neighbour(state.from.ip(), local.ip(), &routes)).then_some(public)
}

/// Returns the address at which the client reaches this node.
fn own_master_address(state: &RespState) -> Master {
    let node = &state.node;
    let Some(local) = state.local else { return master_at(&node.address) };
    if let Some(public) = public_address(state) {
        return master_at(public);
    }
    let ip = local.ip().to_canonical();
    let is_in_certificate = ip.is_loopback() || node.names.contains(&ip.to_string());
    if state.authenticator.is_open() || is_in_certificate {
        return Master { host: ip.to_string(), port: local.port() };
    }
    master_at(&node.address)
}

impl Sentinel {
    /// Returns when [`Self::failover_events`] is due.
    pub(super) fn next_poll(&mut self) -> Instant {
        *self.next_poll.get_or_insert_with(|| Instant::now() + EVENTS_INTERVAL)
    }

    pub(super) fn answer(state: &RespState, question: Question, members: &[String]) -> Reply {
        // Some clients replace their list of Sentinels with this reply. Omit the peers for a client
        // behind a NAT, which could not reach their addresses.
        let are_reachable = public_address(state).is_none();
        let peers =
            members.iter().filter(|address| are_reachable && **address != state.node.address);
        let peers: Vec<_> = peers.map(|address| master_at(address)).collect();
        own_master_address(state).answer(question, members.len(), &peers)
    }

    /// Returns the failover events for the cache nodes that answer `now`, which is `None` if this node
    /// cannot serve.
    ///
    /// This node does not know which node the client uses, so it announces itself as the master
    /// whenever any node stops answering.
    pub(super) fn failover_events(
        &mut self,
        state: &RespState,
        subscriptions: &Subscriptions,
        now: Option<Vec<String>>,
    ) -> Vec<Reply> {
        self.next_poll = None;
        let Some(now) = now else { return Vec::new() };
        let before = std::mem::replace(&mut self.members, now);
        let gone = before.iter().find(|member| !self.members.contains(member));
        gone.map_or_default(|address| {
            switch_master_messages(subscriptions, &master_at(address), &own_master_address(state))
        })
    }
}
