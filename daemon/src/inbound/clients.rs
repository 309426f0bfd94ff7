//! Tracks the client connections of all protocols, and what they send.
//!
//! A request only increments counters of its own connection. They are moved to the shared tables
//! every few seconds, for a report, and when the connection closes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync_core::protocol::name::Name;
use dsync_core::resp::client::{Client as RedisClient, Connection};
use dsync_core::resp::pubsub::Subscriptions;
use dsync_core::text::abridged;
use dsync_core::work::usage::{
    Amount, ClientName, ClientUsage, Largest, ProducerUsage, UsageReport,
};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum length of a client's name in a report.
const NAME_MAX: usize = 64;
/// Maximum number of queues whose pushes a connection counts between two collections.
const QUEUES_MAX: usize = 16;

/// What one connection has sent since the last collection, and what it has said about itself.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    requests: AtomicU64,
    bytes: AtomicU64,
    details: Mutex<Details>,
}

#[derive(Debug, Default)]
struct Details {
    client: ClientName,
    pushes: Vec<(Name, Amount)>,
    /// A Redis connection, without its times.
    redis: Option<Connection>,
}

impl Meter {
    pub(crate) fn count(&self, requests: u64, bytes: usize) {
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.bytes.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn count_push(&self, queue: &Name, jobs: Amount) {
        let pushes = &mut self.details.lock().pushes;
        if let Some((_, pushed)) = pushes.iter_mut().find(|(known, _)| known == queue) {
            *pushed = pushed.plus(jobs);
        } else if pushes.len() < QUEUES_MAX {
            pushes.push((queue.clone(), jobs));
        }
    }

    /// Records the name that the client gives itself, unless it has given one before.
    pub(crate) fn set_name_once(&self, name: &str) {
        let known = &mut self.details.lock().client.name;
        if known.is_empty() {
            *known = abridged(name, NAME_MAX);
        }
    }

    pub(crate) fn set_token(&self, token: Option<&str>) {
        self.details.lock().client.token = token.map(str::to_owned);
    }

    /// Records the current settings of a Redis client.
    pub(crate) fn set_redis_client(&self, client: &RedisClient, subscriptions: &Subscriptions) {
        let mut details = self.details.lock();
        details.client.name = abridged(client.name_or_library(), NAME_MAX);
        details.redis = Some(Connection {
            client: client.clone(),
            subscriptions: u64::try_from(subscriptions.len()).unwrap_or(0),
            patterns: u64::try_from(subscriptions.count_patterns()).unwrap_or(0),
            ..Connection::default()
        });
    }
}

#[derive(Debug)]
struct Open {
    meter: Arc<Meter>,
    since: Instant,
    /// When a collection last found requests.
    active: Instant,
}

#[derive(Debug, Default)]
struct Tables {
    clients: Largest<ClientName>,
    producers: Largest<(ClientName, Name)>,
}

impl Tables {
    /// Moves the counts of a connection into the tables.
    fn collect(&mut self, now: u64, open: &mut Open) {
        let count = open.meter.requests.swap(0, Ordering::Relaxed);
        if count == 0 {
            return;
        }
        open.active = Instant::now();
        let total = open.meter.bytes.swap(0, Ordering::Relaxed);
        let Details { client, pushes, .. } = &mut *open.meter.details.lock();
        self.clients.add(now, client, Amount { count, total });
        for (queue, pushed) in pushes.drain(..) {
            self.producers.add(now, &(client.clone(), queue), pushed);
        }
    }
}

/// The open client connections by their numbers, and the largest clients of the last minute.
#[derive(Debug)]
pub(crate) struct Clients {
    state: Mutex<(BTreeMap<u64, Open>, Tables)>,
    started: Instant,
}

impl Default for Clients {
    fn default() -> Self {
        Self { state: Mutex::default(), started: Instant::now() }
    }
}

/// Removes a connection from the list when it is dropped.
#[derive(Debug)]
pub(crate) struct TrackedClient<'a>(&'a Clients, u64);

impl Clients {
    fn now(&self) -> u64 {
        millis(self.started.elapsed())
    }

    pub(crate) fn track(
        &self,
        connection: u64,
        protocol: &str,
        from: SocketAddr,
        meter: &Arc<Meter>,
    ) -> TrackedClient<'_> {
        {
            let client = &mut meter.details.lock().client;
            client.address = from.ip().to_canonical().to_string();
            protocol.clone_into(&mut client.protocol);
        }
        let since = Instant::now();
        self.state
            .lock()
            .0
            .insert(connection, Open { meter: Arc::clone(meter), since, active: since });
        TrackedClient(self, connection)
    }

    /// Moves the counts of all connections into the tables.
    pub(crate) fn collect(&self) {
        let (now, (open, tables)) = (self.now(), &mut *self.state.lock());
        for one in open.values_mut() {
            tables.collect(now, one);
        }
    }

    /// Returns the connections and subscriptions of each client.
    fn count_connections(&self) -> Vec<ClientUsage> {
        let mut counts = BTreeMap::<ClientName, (u64, u64)>::new();
        for Open { meter, .. } in self.state.lock().0.values() {
            let Details { client, redis, .. } = &*meter.details.lock();
            let (connections, subscriptions) = counts.entry(client.clone()).or_default();
            *connections += 1;
            *subscriptions += redis.as_ref().map_or(0, |it| it.subscriptions);
        }
        let usage = |(client, (connections, subscriptions))| ClientUsage {
            client,
            connections,
            subscriptions,
            sent: Amount::default(),
        };
        counts.into_iter().map(usage).collect()
    }

    /// Returns the clients and the producers. Pass the result to [`UsageReport::combine`].
    pub(crate) fn report(&self) -> UsageReport {
        self.collect();
        let mut clients = self.count_connections();
        let (now, (_, tables)) = (self.now(), &mut *self.state.lock());
        let senders = tables.clients.list(now).into_iter();
        clients.extend(senders.map(|(client, sent)| ClientUsage {
            client,
            sent,
            ..ClientUsage::default()
        }));
        let producers = tables.producers.list(now).into_iter();
        let producers =
            producers.map(|((client, queue), pushed)| ProducerUsage { client, queue, pushed });
        UsageReport { clients, producers: producers.collect(), ..UsageReport::default() }
    }

    /// Returns the connections of Redis clients.
    pub(crate) fn redis_connections(&self) -> Vec<Connection> {
        self.collect();
        let describe = |Open { meter, since, active }: &Open| {
            let connection = meter.details.lock().redis.clone()?;
            let (age_s, idle_s) = (since.elapsed().as_secs(), active.elapsed().as_secs());
            Some(Connection { age_s, idle_s, ..connection })
        };
        self.state.lock().0.values().filter_map(describe).collect()
    }

    /// Describes the address and token that have the most connections.
    pub(crate) fn describe_largest(&self) -> Option<String> {
        let mut counts = BTreeMap::<_, u64>::new();
        for ClientUsage { client, connections, .. } in self.count_connections() {
            *counts.entry((client.address, client.token)).or_default() += connections;
        }
        let ((address, token), count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let token = token.map_or_default(|name| format!(" with the token {name}"));
        Some(format!("{count} come from {address}{token}"))
    }
}

impl Drop for TrackedClient<'_> {
    fn drop(&mut self) {
        let (now, (open, tables)) = (self.0.now(), &mut *self.0.state.lock());
        if let Some(mut closed) = open.remove(&self.1) {
            tables.collect(now, &mut closed);
        }
    }
}
