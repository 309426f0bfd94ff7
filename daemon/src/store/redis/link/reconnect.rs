//! Keeps the connection: checks it while it is up, and makes a new one when it is not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::compat::released_texts::REDIS_AT;
use dsync_core::config::Redis;
use dsync_core::logs::NodeEvent;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{RedisLink, State, Up, report};
use crate::store::redis::connect::{
    self, CannotConnect, CheckedConnection, LastKnownStore, RedisConnection,
};
use crate::store::redis::{Server, format, history, losses, sentinel};

/// Pause between two connection attempts.
const AGAIN: Duration = Duration::from_millis(200);
/// Interval at which the server's settings and replicas are checked, because they can change.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl RedisLink {
    /// Uses the result of an attempt that was made after so many `failovers` had begun.
    pub(super) fn enter(&self, outcome: Result<CheckedConnection, CannotConnect>, failovers: u64) {
        let state = match outcome {
            Ok(met) => {
                report(&met);
                *self.shared.known.lock() =
                    LastKnownStore { number: Some(met.store), standing: Some(met.standing) };
                let full = AtomicBool::new(met.server.is_full(false));
                let server = Mutex::new(met.server.clone());
                let durable = tokio::sync::Mutex::default();
                let broken = CancellationToken::new();
                let replaces = self.replaces_another(&met);
                let since = tokio::time::Instant::now();
                let up = Up { met, server, full, durable, broken, failovers, replaces, since };
                State::Up(Arc::new(up))
            }
            Err(why) => {
                if self.problem().is_none_or(|before| before.message != why.to_string()) {
                    tracing::warn!(event = %NodeEvent::RedisLost, "{why}");
                }
                State::Down(why)
            }
        };
        self.shared.state.send_replace(state);
    }

    pub(super) async fn keep(self) {
        let failovers = &self.shared.failovers;
        loop {
            if let Ok(up) = self.up() {
                let why = tokio::select! {
                    biased;
                    () = failovers.begins_after(up.failovers) => sentinel::replacing(&up.met.address),
                    () = self.watch(&up) => {
                        let address = &up.met.address;
                        CausedFault::unavailable(format!("the connection to {REDIS_AT}{address} broke"))
                            .because(KnownError::Silent.at(address))
                    }
                };
                self.enter(Err(CannotConnect::NotNow(why)), 0);
            } else {
                tokio::time::sleep(AGAIN).await;
            }
            let begun = failovers.settled().await;
            let redis = self.shared.redis.clone();
            let redis = match failovers.promoted() {
                Some((host, port)) => Redis { host, port, sentinels: Vec::new(), ..redis },
                None => redis,
            };
            let known = *self.shared.known.lock();
            let outcome = connect::connect(&redis, self.shared.seed, known, &self.servers()).await;
            if let Ok(met) = &outcome {
                self.introduce(&met.wire).await;
            }
            self.enter(outcome, begun);
        }
    }

    /// Checks the server periodically, until the connection is no longer usable.
    async fn watch(&self, up: &Up) {
        let checks = async {
            let mut count = 0_u16;
            let mut outages = Vec::new();
            self.report_replaced(up).await;
            self.find_losses(up, &up.met.server, count).await;
            loop {
                self.follow_cluster(up, &mut outages);
                // With or without a notification, it is time.
                drop(tokio::time::timeout(POLL_INTERVAL, self.shared.failovers.switched()).await);
                count = count.wrapping_add(1);
                if !self.is_usable(up, count).await {
                    return;
                }
            }
        };
        up.broken.run_until_cancelled(checks).await;
        up.broken.cancel();
    }

    /// Makes the periodic check at once, so that a loss of data is known afterwards.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_now(&self) {
        if let Ok(up) = self.up() {
            // The periodic check acts on the result.
            self.is_usable(&up, 0).await;
        }
    }

    /// Whether it is still the master, with the same data.
    async fn is_usable(&self, up: &Up, count: u16) -> bool {
        if self.is_deposed(up).await {
            return false;
        }
        let mut connection = up.met.wire.clone();
        let number = losses::number(&mut connection, Some(up.met.store), up.met.store).await;
        if number.is_ok_and(|number| number != up.met.store.to_string())
            || history::promotion(&mut connection).await.is_ok_and(|now| now != up.met.promotion)
            || !self.follow(up).await
        {
            return false;
        }
        match connect::look(&mut connection).await {
            Ok(server) if server.master => {
                self.find_losses(up, &server, count).await;
                // One master of a Redis Cluster may have been started with a backup of an earlier format.
                let known = up.server.lock().runs.clone();
                if server.runs.keys().any(|run| !known.contains_key(run))
                    && let Err(error) = format::forget_fenced(&mut connection).await
                {
                    tracing::debug!(%error, "cannot block nodes that use earlier formats again after a Redis master restarted");
                }
                up.note(server);
                true
            }
            Ok(_) => false,
            // Of a Redis Cluster, no master has answered.
            Err(error) => !self.is_cluster() && !up.classify(&error).broken,
        }
    }

    /// True if the Sentinels report another master. A disconnected old master still accepts writes,
    /// but they will be lost.
    async fn is_deposed(&self, up: &Up) -> bool {
        let redis = &self.shared.redis;
        if redis.sentinels.is_empty() || self.shared.failovers.promoted().is_some() {
            return false;
        }
        let found = connect::find(redis).await;
        found.is_ok_and(|(host, port)| format!("{host}:{port}") != up.met.address)
    }

    /// Remembers the servers of a Redis Cluster, and logs what has changed since these `outages`.
    fn follow_cluster(&self, up: &Up, outages: &mut Vec<CausedFault>) {
        let RedisConnection::Cluster(cluster) = &up.met.wire else { return };
        self.learn(cluster.servers());
        let now = cluster.outages();
        for new in now.iter().filter(|one| !outages.contains(one)) {
            tracing::warn!(event = %NodeEvent::RedisLost, "{new}");
        }
        if now.is_empty() && !outages.is_empty() {
            let event = NodeEvent::RedisConnected;
            tracing::info!(%event, "all masters of the Redis Cluster answer again");
        }
        *outages = now;
    }

    /// Describes each master of a Redis Cluster that does not answer, while others do, and each Sentinel
    /// that refuses this node.
    pub fn outages(&self) -> Vec<CausedFault> {
        match self.up().as_ref().map(|up| &up.met.wire) {
            Ok(RedisConnection::Cluster(cluster)) => cluster.outages(),
            Ok(RedisConnection::One(_)) | Err(_) => self.shared.failovers.unheard(),
        }
    }
}

impl Up {
    /// Updates the information about the server, and warns if its settings became unsafe, because
    /// the next connection would be refused.
    fn note(&self, server: Server) {
        let server = server.after(&self.server.lock());
        self.full.store(server.is_full(self.full.load(Ordering::Relaxed)), Ordering::Relaxed);
        let found = server.warnings();
        let known = std::mem::replace(&mut *self.server.lock(), server).warnings();
        for warning in found.iter().filter(|one| !known.contains(one)) {
            tracing::warn!("the settings of Redis at {} were changed: {warning}", self.met.address);
        }
    }
}
