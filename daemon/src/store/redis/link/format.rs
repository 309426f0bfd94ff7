//! The format of the store behind a link, and the announcements of its nodes.

use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::formats::{Announcement, FORMATS, HEARTBEAT_KEYS, Users};
use redis::RedisResult;

use super::{RedisLink, Up};
use crate::store::redis::connect::RedisConnection;
use crate::store::redis::fault::classify;
use crate::store::redis::format;
use crate::store::redis::upgrade::{self, NotServed, Wait};

impl RedisLink {
    /// Returns the active format, or the oldest served one until the store is connected. Records of
    /// later formats must not be written yet.
    pub fn format(&self) -> Format {
        self.shared.known.lock().format.unwrap_or(Format::OLDEST_SERVED)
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

    /// Reads the store's format again, and raises it if the data was replaced. Returns false if the
    /// connection can no longer be used.
    pub(super) async fn refresh_format(&self, up: &Up) -> bool {
        let mut connection = up.checked.wire.clone();
        let server = (up.checked.address.as_str(), up.checked.home.as_str());
        let before = Some(self.format());
        match upgrade::ensure_served_format(&mut connection, server, before, Wait::default()).await
        {
            Ok(now) => {
                self.record_format(now);
                self.announce_on_connection(&connection).await;
                true
            }
            // The next connection attempt fails with the same reason, and reports it.
            Err(NotServed::Waiting(..) | NotServed::Layout(_)) => false,
            Err(NotServed::Redis(error)) => !up.classify(&error).broken,
        }
    }

    fn record_format(&self, format: Format) {
        let mut known = self.shared.known.lock();
        known.format = known.format.max(Some(format));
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
            let mut heartbeats = Vec::new();
            // The heartbeats of cache nodes are leftovers of an earlier version.
            for keys in HEARTBEAT_KEYS.iter().filter(|keys| keys.role == Role::Queue) {
                heartbeats.extend(format::read_heartbeats(&mut connection, keys).await?);
            }
            RedisResult::Ok(Users::read(announced, heartbeats))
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
        let mut connection = up.checked.wire.clone();
        let raise = async {
            format::activate_format(&mut connection, format).await?;
            self.record_format(format);
            upgrade::fence_earlier_formats(&mut connection, format).await
        };
        raise.await.map_err(|error| classify(&up.checked.address, &error).fault)
    }
}

async fn try_announce(connection: &mut RedisConnection, me: &Announcement) {
    // If Redis is full, this succeeds later; until then, the node counts as one without an
    // announcement.
    if let Err(error) = format::write_announcement(connection, me).await {
        tracing::debug!(%error, "cannot record this node's supported format in Redis");
    }
}
