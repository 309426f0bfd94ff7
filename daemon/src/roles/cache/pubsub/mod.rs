//! Delivers the messages of [pub/sub](dsync_core::resp::pubsub) to the subscribers at this node.
//!
//! ```text
//! state machine ──▶ feed ── once stable ──▶ registry ──▶ inbox ──▶ connection
//! ```
//! - A message is delivered once its entry is stable, so its recipient reads the writes before it
//!   at any node.
//! - A subscription begins at an index that is stable before it is confirmed. So a message is either
//!   delivered, or the writes before it are visible to the subscriber's next read.
//! - A subscriber that may have missed a message is closed.

mod inbox;
mod registry;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::op::Bytes;
use dsync_core::resp::pubsub::{Counts, Inquiry, Kind, Subscribe};
use dsync_core::resp::reply::{Failure, Reply};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::inbox::Inbox;
use self::registry::{Id, Recipient, Registry};
use super::backing::RaftBacking;
use super::feed::{Feed, Next};
use super::replica::Replica;
use crate::task::spawn;

/// Subscribers are closed after this time without a leader, so that they move to another node.
const LEADERLESS_MS_MAX: u64 = 5_000;
/// How often that time is checked while the node has subscribers.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The work after which the delivery task lets the connections write.
const WORK_PER_TURN: usize = 2_048;
/// Delivering this many bytes counts as one unit of work.
const BYTES_PER_WORK: usize = 128;
/// How long `PUBSUB` waits for another node.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `UNSUBSCRIBE` waits for earlier messages to become stable.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The pub/sub service of one cache node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PubSub(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    backing: RaftBacking,
    replica: Replica,
    feed: Arc<Feed>,
    /// Locked before the feed.
    registry: Mutex<Registry>,
    has_subscribers: Notify,
}

impl PubSub {
    /// Starts the tasks that deliver messages and watch the leader, until `stop` is cancelled.
    pub(super) fn start(backing: RaftBacking, replica: Replica, stop: &CancellationToken) -> Self {
        let feed = backing.engine().peek(|state| Arc::clone(&state.feed));
        let (registry, has_subscribers) = Default::default();
        let pubsub = Self(Arc::new(Inner { backing, replica, feed, registry, has_subscribers }));
        spawn(stop.clone().run_until_cancelled_owned(pubsub.clone().deliver_messages()));
        spawn(stop.clone().run_until_cancelled_owned(pubsub.clone().watch_leader()));
        pubsub
    }

    async fn deliver_messages(self) {
        let Inner { backing, feed, .. } = &*self.0;
        loop {
            match self.deliver_some() {
                Next::Empty => feed.changed.notified().await,
                Next::Unstable(index) => tokio::select! {
                    biased;
                    () = backing.stable.wait_for(index) => {}
                    () = feed.changed.notified() => {}
                },
                Next::Deliver(..) | Next::Gap(_) => tokio::task::yield_now().await,
            }
        }
    }

    /// Delivers stable messages for one turn, and returns the last step.
    fn deliver_some(&self) -> Next {
        let registry = self.0.registry.lock();
        let stable = self.0.backing.stable.known();
        let mut work = 0;
        loop {
            let next = self.0.feed.next(stable);
            match &next {
                Next::Deliver(index, message) => {
                    work += registry.deliver(*index, message) + message.size() / BYTES_PER_WORK;
                    if work < WORK_PER_TURN {
                        continue;
                    }
                }
                Next::Gap(why) => registry.close_all(why),
                Next::Unstable(_) | Next::Empty => {}
            }
            return next;
        }
    }

    async fn watch_leader(self) {
        loop {
            while self.0.registry.lock().is_empty() {
                self.0.has_subscribers.notified().await;
            }
            sleep(LEADER_CHECK_INTERVAL).await;
            if self.0.replica.leaderless_ms() >= LEADERLESS_MS_MAX {
                self.0.registry.lock().close_all("the node does not reach a leader");
            }
        }
    }

    /// Creates a subscriber without subscriptions, for a token with these prefixes.
    pub(crate) fn new_subscriber(&self, prefixes: Option<Arc<[String]>>) -> Subscriber {
        let mut registry = self.0.registry.lock();
        let (id, recipient) = registry.add_recipient(prefixes);
        self.0.feed.set_wanted(true);
        self.0.has_subscribers.notify_one();
        Subscriber { pubsub: self.clone(), id, recipient, names: BTreeSet::new() }
    }

    /// Returns the number of subscriptions at this node that a message on a channel reaches.
    pub(crate) fn count_receivers(&self, channel: &[u8], is_sharded: bool) -> usize {
        let registry = self.0.registry.lock();
        if registry.is_empty() { 0 } else { registry.count_receivers(&channel.into(), is_sharded) }
    }

    /// Returns this node's answer to `PUBSUB`, or `None` if it is too long.
    pub(super) fn answer_locally(&self, inquiry: &Inquiry) -> Option<Counts> {
        self.0.registry.lock().answer(inquiry)
    }

    /// Sums the answers of all cache nodes to `PUBSUB`, because programs use it to learn how many of
    /// their servers will answer a request. A node that does not reply counts as having no subscribers.
    pub(crate) async fn answer(&self, inquiry: &Inquiry) -> Result<Counts, Failure> {
        let backing = &self.0.backing;
        let me = backing.leader_client().forwarder().node();
        let others = backing.members().into_iter().filter(|(node, _)| node != me);
        let answers = join_all(others.map(|(_, address)| self.ask_node(address, inquiry))).await;
        let mut sums = Counts::new();
        for counts in answers.into_iter().chain([self.answer_locally(inquiry)]) {
            let too_long = || Failure::Refused("too many channels or patterns match".to_owned());
            for (name, count) in counts.ok_or_else(too_long)? {
                *sums.entry(name).or_default() += count;
            }
        }
        Ok(sums)
    }

    async fn ask_node(&self, address: String, inquiry: &Inquiry) -> Option<Counts> {
        // A call that runs into its own deadline would close the connection that leases depend on.
        let until = Instant::now() + 2 * NODE_TIMEOUT;
        let call = CacheCall::Subscriptions(inquiry.clone());
        let asking = Box::pin(self.0.backing.peers.call(&address, call, until));
        if let Ok(Ok(CacheAnswer::Subscriptions(counts))) = timeout(NODE_TIMEOUT, asking).await {
            return counts;
        }
        Some(Counts::new())
    }
}

/// The subscriptions of one connection. They end when this is dropped.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pubsub: PubSub,
    id: Id,
    recipient: Arc<Recipient>,
    names: BTreeSet<(Kind, Bytes)>,
}

impl Subscriber {
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.recipient.inbox
    }

    /// Returns the number of subscriptions.
    pub(crate) fn count(&self) -> usize {
        self.names.len()
    }

    /// Returns the index after which a new subscription gets messages. It is stable, and covers every
    /// message whose `PUBLISH` has been answered. The feed keeps all later messages, because this
    /// subscriber already exists.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn find_start(&self, until: Instant) -> Result<u64, Failure> {
        let Inner { replica, feed, .. } = &*self.pubsub.0;
        let start = replica.stable_index_covering(|| feed.last_index(), until).await;
        start.ok_or_else(|| replica.delay_fault().into())
    }

    /// Subscribes to `names` for the entries after the index `after`, and queues the confirmations
    /// ahead of their first message.
    ///
    /// # Errors
    /// The node has no memory for the subscriptions. `confirm` was not called.
    pub(crate) fn subscribe(
        &mut self,
        kind: Kind,
        names: Vec<Bytes>,
        after: u64,
        confirm: impl FnOnce() -> Vec<Reply>,
    ) -> Result<(), Failure> {
        let mut registry = self.pubsub.0.registry.lock();
        registry.subscribe(self.id, kind, &names, after)?;
        registry.confirm(&self.recipient, confirm());
        self.names.extend(names.into_iter().map(|name| (kind, name)));
        Ok(())
    }

    /// Queues the messages whose `PUBLISH` has been answered. The publisher's node may learn before
    /// this one that they are stable. Gives up if there is no leader.
    pub(crate) async fn catch_up(&self) {
        let Ok(end) = self.find_start(Instant::now() + CATCH_UP_TIMEOUT).await else { return };
        while matches!(self.pubsub.deliver_some(), Next::Deliver(index, _) if index <= end) {
            tokio::task::yield_now().await;
        }
    }

    /// Ends subscriptions, and queues the confirmations behind their last message.
    pub(crate) fn unsubscribe(&mut self, change: &Subscribe, confirmations: Vec<Reply>) {
        let kind = change.kind;
        let mut names = change.names.clone();
        if names.is_empty() {
            names.extend(self.names.iter().filter(|it| it.0 == kind).map(|it| it.1.clone()));
        }
        let mut registry = self.pubsub.0.registry.lock();
        for name in names {
            registry.unsubscribe(self.id, kind, &name);
            self.names.remove(&(kind, name));
        }
        registry.confirm(&self.recipient, confirmations);
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut registry = self.pubsub.0.registry.lock();
        for (kind, name) in &self.names {
            registry.unsubscribe(self.id, *kind, name);
        }
        registry.remove_recipient(self.id);
        self.pubsub.0.feed.set_wanted(!registry.is_empty());
    }
}
