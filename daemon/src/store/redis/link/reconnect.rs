//! Monitors the Redis connection while it is up, and reconnects when it breaks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::logs::NodeEvent;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{RedisLink, State, Up, log_connection};
use crate::store::redis::connect::{
    self, CannotConnect, CheckedConnection, LastKnownStore, RedisConnection,
};
use crate::store::redis::upgrade::Wait;
use crate::store::redis::{Server, format, history, losses, sentinel};

/// Pause between two connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// Pause between a script's refusal of unfenced keys and the check that fences them. It limits the
/// rate of checks if Redis does not accept the fence.
const REFENCE_DELAY: Duration = Duration::from_millis(20);
/// Interval at which the server's settings and replicas are checked, because they can change.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl RedisLink {
    /// Updates the link with the result of a connection attempt. `failovers` is the number of
    /// failovers that had begun before the attempt.
    pub(super) fn apply_connect_result(
        &self,
        outcome: Result<CheckedConnection, CannotConnect>,
        failovers: u64,
    ) {
        let state = match outcome {
            Ok(checked) => {
                log_connection(&checked);
                *self.shared.known.lock() =
                    LastKnownStore { number: Some(checked.store), format: Some(checked.format) };
                let full = AtomicBool::new(checked.server.is_full(false));
                let server = Mutex::new(checked.server.clone());
                let durable = tokio::sync::Mutex::default();
                let broken = CancellationToken::new();
                let replaces = self.record_store_and_detect_replacement(&checked);
                let since = tokio::time::Instant::now();
                let unfenced = tokio::sync::Notify::new();
                let up = Up {
                    checked,
                    server,
                    full,
                    durable,
                    broken,
                    unfenced,
                    failovers,
                    replaces,
                    since,
                };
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

    /// Keeps the link connected. `wait` continues the first attempt's wait for old nodes.
    pub(super) async fn maintain_connection(self, mut wait: Wait) {
        let failovers = &self.shared.failovers;
        loop {
            if let Ok(up) = self.current_connection() {
                let why = tokio::select! {
                    biased;
                    () = failovers.wait_for_failover_after(up.failovers) => sentinel::failover_fault(&up.checked.address),
                    () = self.monitor_until_unusable(&up) => {
                        let address = &up.checked.address;
                        CausedFault::unavailable(format!("the connection to Redis at {address} broke"))
                            .because(KnownError::Silent.at(address))
                    }
                };
                self.apply_connect_result(Err(CannotConnect::NotNow(why)), 0);
            } else {
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
            let begun = failovers.wait_until_none_pending().await;
            let redis = self.shared.redis.clone();
            let redis = match failovers.recently_promoted_master() {
                Some((host, port)) => Redis { host, port, sentinels: Vec::new(), ..redis },
                None => redis,
            };
            let known = *self.shared.known.lock();
            let outcome =
                connect::connect(&redis, self.shared.seed, known, &self.servers(), &mut wait).await;
            if let Ok(checked) = &outcome {
                self.announce_on_connection(&checked.wire).await;
            }
            self.apply_connect_result(outcome, begun);
        }
    }

    /// Checks the server periodically, until the connection is no longer usable.
    async fn monitor_until_unusable(&self, up: &Up) {
        let checks = async {
            let mut count = 0_u16;
            let mut outages = Vec::new();
            self.report_store_replacement(up).await;
            self.check_for_data_loss(up, &up.checked.server, count).await;
            loop {
                self.track_cluster_servers_and_outages(up, &mut outages);
                self.wait_until_check_is_due(up).await;
                count = count.wrapping_add(1);
                if !self.time_check(Box::pin(self.is_usable(up, count))).await {
                    return;
                }
            }
        };
        up.broken.run_until_cancelled(checks).await;
        up.broken.cancel();
    }

    /// Waits for the poll interval, a master switch, or a script's refusal of unfenced keys.
    async fn wait_until_check_is_due(&self, up: &Up) {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = self.shared.failovers.wait_for_master_switch() => {}
            () = up.unfenced.notified() => {
                tokio::time::sleep(REFENCE_DELAY).await;
                // The record may have survived the keys, or have been written after they were lost.
                if let Err(error) = format::clear_fence_record(&mut up.checked.wire.clone()).await {
                    tracing::debug!(%error, "cannot clear the record of the fence");
                }
            }
        }
    }

    /// Runs the periodic check immediately, so that any loss of data is known when this returns.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_now(&self) {
        if let Ok(up) = self.current_connection() {
            // Ignore the result: the periodic check closes an unusable connection.
            self.is_usable(&up, 0).await;
        }
    }

    /// Returns whether the server is still the master, and still has the same data.
    async fn is_usable(&self, up: &Up, count: u16) -> bool {
        if self.is_deposed(up).await {
            return false;
        }
        let mut connection = up.checked.wire.clone();
        let number = losses::get_or_create_store_id(
            &mut connection,
            Some(up.checked.store),
            up.checked.store,
        )
        .await;
        if number.is_ok_and(|number| number != up.checked.store.to_string())
            || history::query_promotion_id(&mut connection)
                .await
                .is_ok_and(|now| now != up.checked.promotion)
            || !self.refresh_format(up).await
        {
            return false;
        }
        match connect::query_server(&mut connection).await {
            Ok(server) if server.master => {
                self.check_for_data_loss(up, &server, count).await;
                // One master of a Redis Cluster may have been started with a backup of an earlier format.
                let known = up.server.lock().runs.clone();
                if server.runs.keys().any(|run| !known.contains_key(run))
                    && let Err(error) = format::clear_fence_record(&mut connection).await
                {
                    tracing::debug!(%error, "cannot block nodes that use earlier formats again after a Redis master restarted");
                }
                up.update_server(server);
                true
            }
            Ok(_) => false,
            // For a Redis Cluster, an error means that no master has answered.
            Err(error) => !self.is_cluster() && !up.classify(&error).broken,
        }
    }

    /// True if the Sentinels report another master. A disconnected old master still accepts writes,
    /// but they will be lost.
    async fn is_deposed(&self, up: &Up) -> bool {
        let redis = &self.shared.redis;
        if redis.sentinels.is_empty() || self.shared.failovers.recently_promoted_master().is_some()
        {
            return false;
        }
        let found = connect::find_master(redis).await;
        found.is_ok_and(|(host, port)| format!("{host}:{port}") != up.checked.address)
    }

    /// Remembers the servers of a Redis Cluster, logs new outages and the recovery from all of
    /// them, and stores the current outages in `outages`.
    fn track_cluster_servers_and_outages(&self, up: &Up, outages: &mut Vec<CausedFault>) {
        let RedisConnection::Cluster(cluster) = &up.checked.wire else { return };
        self.remember_servers(cluster.servers());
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

    /// Returns an error for each master of a Redis Cluster that is down while others answer, and
    /// for each Sentinel that denies this node access.
    pub fn outages(&self) -> Vec<CausedFault> {
        match self.current_connection().as_ref().map(|up| &up.checked.wire) {
            Ok(RedisConnection::Cluster(cluster)) => cluster.outages(),
            Ok(RedisConnection::One(_)) | Err(_) => self.shared.failovers.refusals(),
        }
    }
}

impl Up {
    /// Updates the information about the server, and warns if its settings became unsafe, because
    /// the next connection would be refused.
    fn update_server(&self, server: Server) {
        let server = server.infer_first_rewrite(&self.server.lock());
        self.full.store(server.is_full(self.full.load(Ordering::Relaxed)), Ordering::Relaxed);
        let found = server.warnings();
        let known = std::mem::replace(&mut *self.server.lock(), server).warnings();
        for warning in found.iter().filter(|one| !known.contains(one)) {
            tracing::warn!(
                "the settings of Redis at {} were changed: {warning}",
                self.checked.address
            );
        }
    }
}
