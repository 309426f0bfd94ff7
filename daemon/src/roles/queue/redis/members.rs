//! The live queue nodes, known from heartbeats in Redis, and which node is in charge of which
//! queues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::logs::NodeEvent;
use dsync_core::problem::{Explanation, Fix, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{MEMBERS, decode_heartbeats, encode_heartbeat};
use dsync_core::queue::{Assignment, Heartbeat};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::store::redis::{RedisLink, Script};
use crate::task::spawn;

/// Time between two heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long after a change of the ring consumers may still be waiting at the previous owner.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How long to retry joining under a name that is in use, because its last user may have just died.
const NAME_RETRY_TIMEOUT: Duration = Duration::from_millis(3_500);

/// The live nodes, as this one sees them.
#[derive(Debug, Clone)]
pub(super) struct View {
    pub(super) beats: Vec<Heartbeat>,
    pub(super) assignment: Arc<Assignment>,
    live: BTreeSet<Name>,
    since: Instant,
}

/// The identity that this node reports in its heartbeats.
#[derive(Debug, Clone)]
pub(super) struct LocalMember {
    pub(super) node: Name,
    pub(super) incarnation: u64,
    pub(super) address: String,
}

/// A handle for the membership. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Members {
    me: Arc<LocalMember>,
    link: RedisLink,
    script: Script,
    view: watch::Sender<View>,
    name_conflict: Arc<Mutex<Option<Problem>>>,
    /// Why the last heartbeat could not be written although Redis is reachable.
    refused: Arc<Mutex<Option<CausedFault>>>,
    left: Arc<AtomicBool>,
}

impl Members {
    /// Joins if Redis can be reached, and sends heartbeats until the link stops.
    ///
    /// # Errors
    /// Another process uses this node's name.
    #[expect(clippy::result_large_err, reason = "it fails at most once, at the start")]
    pub(super) async fn join(link: RedisLink, me: LocalMember) -> Result<Self, Explanation> {
        let view = View {
            beats: Vec::new(),
            assignment: Arc::default(),
            live: BTreeSet::new(),
            since: Instant::now(),
        };
        let members = Self {
            me: Arc::new(me),
            link,
            script: Script::new(MEMBERS),
            view: watch::Sender::new(view),
            name_conflict: Arc::default(),
            refused: Arc::default(),
            left: Arc::default(),
        };
        let until = Instant::now() + NAME_RETRY_TIMEOUT;
        while members.send_heartbeat().await.is_ok() {
            let Some(other) = members.name_conflict.lock().clone() else { break };
            if Instant::now() >= until {
                let fix = other.what.fix.clone().map(|fix| Fix::start(fix.action));
                return Err(Explanation { fix, ..other.what });
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL / 4).await;
        }
        spawn(members.clone().send_heartbeats());
        Ok(members)
    }

    async fn send_heartbeats(self) {
        let stop = self.link.shutdown_token().clone();
        stop.run_until_cancelled(async {
            loop {
                tokio::select! {
                    () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
                    // A store that is available again may not know this node any more.
                    () = self.link.wait_for_connection_change() => {}
                }
                let beaten = self.send_heartbeat().await;
                // The link itself reports if Redis cannot be reached.
                if self.link.problem().is_none() {
                    self.record_write_refusal(beaten.err());
                }
            }
        })
        .await;
    }

    /// Logs once that Redis accepts no writes, or accepts them again.
    fn record_write_refusal(&self, refused: Option<CausedFault>) {
        let before = std::mem::replace(&mut *self.refused.lock(), refused.clone());
        match refused {
            Some(why) if before.as_ref() != Some(&why) => {
                tracing::warn!("cannot write heartbeats: {why}");
            }
            None if before.is_some() => tracing::info!("Redis accepts writes again"),
            Some(_) | None => {}
        }
    }

    /// Returns why Redis refuses writes although it is reachable.
    pub(super) fn write_refusal(&self) -> Option<CausedFault> {
        self.refused.lock().clone()
    }

    async fn send_heartbeat(&self) -> Result<(), CausedFault> {
        let me = &*self.me;
        let left = self.left.load(Ordering::Relaxed);
        let call = encode_heartbeat(&me.node, me.incarnation, &me.address, left);
        let reply = self.link.run(&self.script, &call).await?;
        match decode_heartbeats(reply) {
            Ok(beats) => self.update_view(beats),
            Err(why) => tracing::error!("{why}"),
        }
        Ok(())
    }

    fn update_view(&self, beats: Vec<Heartbeat>) {
        let me = &*self.me;
        let other =
            beats.iter().find(|b| b.is_name_conflict(&me.node, me.incarnation, &me.address));
        *self.name_conflict.lock() =
            other.map(|other| Problem::name_taken(me.node.as_str(), &other.address));
        let live: BTreeSet<Name> =
            beats.iter().filter(|beat| beat.is_live()).map(|beat| beat.node.clone()).collect();
        let changed = self.view.borrow().live != live;
        if changed {
            let names: Vec<&str> = live.iter().map(Name::as_str).collect();
            let event = NodeEvent::RingChanged;
            let live = names.join(", ");
            tracing::info!(%event, live, "the ring of queue nodes changed");
        }
        self.view.send_if_modified(|view| {
            let has_restarted = beats.iter().any(|beat| {
                view.beats
                    .iter()
                    .any(|old| old.node == beat.node && old.incarnation != beat.incarnation)
            });
            view.beats = beats;
            if changed {
                view.assignment = Arc::new(Assignment::for_nodes(&live));
                view.live = live;
                view.since = Instant::now();
            }
            changed || has_restarted
        });
    }

    /// Leaves the ring. The others take over with their next heartbeat, within a second.
    pub(super) async fn leave(&self) {
        self.left.store(true, Ordering::Relaxed);
        // If this fails, they take over when the last heartbeat is too old.
        drop(self.send_heartbeat().await);
    }

    /// Returns a problem if another process uses this node's name.
    pub(super) fn name_conflict(&self) -> Option<Problem> {
        self.name_conflict.lock().clone()
    }

    /// Returns a receiver for the view, which is notified when a node joins, leaves or restarts.
    pub(super) fn watch_view(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Returns the name and address of a partition's owner, unless that is this node.
    pub(super) fn remote_owner(&self, partition: u8) -> Option<(Name, String)> {
        let view = self.view.borrow();
        let owner = view.assignment.owner(partition)?;
        if *owner == self.me.node {
            return None;
        }
        let beat = view.beats.iter().find(|beat| beat.node == *owner)?;
        Some((owner.clone(), beat.address.clone()))
    }

    /// Returns the node in charge of a partition.
    pub(super) fn owner(&self, partition: u8) -> Option<Name> {
        self.view.borrow().assignment.owner(partition).cloned()
    }

    /// Returns whether consumers may wait for queues of this partition at another node.
    pub(super) fn may_have_remote_consumers(&self, partition: u8) -> bool {
        let view = self.view.borrow();
        let mine = view.assignment.owner(partition) == Some(&self.me.node);
        view.live.len() > 1 && (!mine || view.since.elapsed() < SETTLE_TIME)
    }
}
