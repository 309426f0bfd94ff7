//! The format of the store behind a link, and the announcements of its nodes.

use dsync_core::compat::format::{Format, Rule};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::fence::{self, FENCE};
use dsync_core::redis::formats::{Announcement, FORMATS, HEARTBEAT_KEYS, Users};
use futures::future::join_all;
use redis::RedisResult;

use super::{RedisLink, Up};
use crate::store::redis::connect::RedisConnection;
use crate::store::redis::fault::classify;
use crate::store::redis::format::{self, StoreState};
use crate::store::redis::reply::convert_script_reply;
use crate::store::redis::script::Script;

/// Maximum number of concurrent fence calls, which is low so that other requests are not delayed.
const FENCE_CONCURRENCY: usize = 8;

impl RedisLink {
    fn store_state(&self) -> Option<StoreState> {
        self.shared.known.lock().standing
    }

    /// Returns the active format, or the first format until the store is connected. Records of
    /// later formats must not be written yet.
    pub fn format(&self) -> Format {
        self.store_state().map_or(Format::FIRST, |state| state.format)
    }

    /// True if the format is raised automatically once all nodes have announced a later one.
    pub fn auto_upgrades(&self) -> bool {
        self.store_state().is_some_and(|state| state.young)
    }

    /// Writes the announcement of this node, now and whenever the store has lost it.
    pub async fn announce(&self, me: Announcement) {
        let before = self.shared.me.lock().replace(me.clone());
        if before.as_ref() == Some(&me) {
            return;
        }
        if let Ok(up) = self.current_connection() {
            try_announce(&mut up.checked.wire.clone(), &me).await;
        }
    }

    /// Adds the nodes that this one waits for to its announcement.
    pub async fn announce_awaited_nodes(&self, waits_for: Vec<String>) {
        let me = self.shared.me.lock().clone();
        if let Some(me) = me {
            self.announce(Announcement { waits_for, ..me }).await;
        }
    }

    /// Announces this node after connecting, before anything else is written.
    pub(super) async fn announce_on_connection(&self, connection: &RedisConnection) {
        let me = self.shared.me.lock().clone();
        if let Some(me) = me {
            try_announce(&mut connection.clone(), &me).await;
        }
    }

    /// Reads the store's format again. Returns false if the connection can no longer be used.
    pub(super) async fn refresh_format(&self, up: &Up) -> bool {
        let before = self.store_state();
        match format::read_store_state(&mut up.checked.wire.clone(), before).await {
            Ok(Ok(now)) => {
                self.shared.known.lock().standing = Some(now);
                self.announce_on_connection(&up.checked.wire).await;
                // The node that raised the format may have stopped halfway, or the data was
                // replaced.
                if let Err(fault) = self.fence_earlier_formats(now.format).await {
                    tracing::debug!(%fault, "cannot yet block nodes that use earlier formats");
                }
                true
            }
            // The layout is not supported. The next connection attempt fails with that reason.
            Ok(Err(_)) => false,
            Err(error) => !up.classify(&error).broken,
        }
    }

    /// Returns the announcements and heartbeats of the nodes that use the store.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer.
    pub async fn read_store_users(&self) -> Result<Users, CausedFault> {
        let up = self.current_connection()?;
        let mut connection = up.checked.wire.clone();
        let read = async {
            let announced = format::read_hash(&mut connection, FORMATS).await?;
            let [queue, cache] = HEARTBEAT_KEYS;
            let queue = format::read_heartbeats(&mut connection, queue).await?;
            let cache = format::read_heartbeats(&mut connection, cache).await?;
            RedisResult::Ok(Users::read(
                convert_script_reply(announced),
                [convert_script_reply(queue), convert_script_reply(cache)],
            ))
        };
        read.await.map_err(|error| classify(&up.checked.address, &error).fault)
    }

    /// Deletes outdated announcements. If that removes the announcement of a node that has just
    /// started, the node writes it again.
    pub async fn delete_outdated_announcements(&self, users: &Users) {
        let fields = users.outdated_announcement_fields();
        if !fields.is_empty()
            && let Ok(up) = self.current_connection()
            && let Err(error) =
                format::delete_announcements(&mut up.checked.wire.clone(), &fields).await
        {
            tracing::debug!(%error, "cannot yet delete outdated records of the nodes' supported formats from Redis");
        }
    }

    /// Activates a format: nodes that do not support it are refused from then on.
    ///
    /// # Errors
    /// Returns `Unavailable` if Redis does not confirm the change. The format may still become
    /// active.
    pub async fn set_format(&self, format: Format) -> Result<(), CausedFault> {
        let up = self.current_connection()?;
        let raised = format::activate_format(&mut up.checked.wire.clone(), format).await;
        raised.map_err(|error| classify(&up.checked.address, &error).fault)?;
        self.shared.known.lock().standing = Some(StoreState { format, young: false });
        self.fence_earlier_formats(format).await
    }

    /// Makes the scripts of earlier formats fail, unless the keys are already fenced. See
    /// [`fence`].
    async fn fence_earlier_formats(&self, format: Format) -> Result<(), CausedFault> {
        if !format.has(Rule::RedisFence) {
            return Ok(());
        }
        let up = self.current_connection()?;
        let mut connection = up.checked.wire.clone();
        let error_class = |error| classify(&up.checked.address, &error).fault;
        if format::is_fenced(&mut connection, format).await.map_err(error_class)? {
            return Ok(());
        }
        let script = Script::new(FENCE);
        for some in fence::calls(format).chunks(FENCE_CONCURRENCY) {
            for done in join_all(some.iter().map(|call| self.run(&script, call))).await {
                done?;
            }
        }
        format::record_fenced(&mut connection, format).await.map_err(error_class)
    }

    /// Called when a node of the first format is detected: from now on, the format is only raised
    /// on request.
    pub async fn stop_auto_upgrade(&self) {
        let Ok(up) = self.current_connection() else { return };
        // If this fails, the next check repeats it.
        if format::stop_auto_upgrade(&mut up.checked.wire.clone()).await.is_ok()
            && let Some(state) = self.shared.known.lock().standing.as_mut()
        {
            state.young = false;
        }
    }
}

async fn try_announce(connection: &mut RedisConnection, me: &Announcement) {
    // If Redis is full, this succeeds later; until then, the node counts as one without an
    // announcement.
    if let Err(error) = format::write_announcement(connection, me).await {
        tracing::debug!(%error, "cannot record this node's supported format in Redis");
    }
}
