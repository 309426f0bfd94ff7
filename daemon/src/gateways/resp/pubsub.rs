//! Pub/sub on one connection: its subscriptions, its messages, and the reply to `PUBLISH`.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use dsync_core::cache::op::Bytes;
use dsync_core::cache::stream::{Transaction, WriteResult};
use dsync_core::resp::pubsub::{
    Inquiry, Subscribe, Subscriptions, denial, may_subscribe, may_use, published_channel,
};
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::request::{Control, Request};
use dsync_core::resp::sentinel;
use tokio::time::Instant;

use super::session::Session;
use super::store::Store;
use super::wire::Wire;
use crate::gateways::node::ANSWER_TIMEOUT;
use crate::roles::cache::{PubSub, Subscriber};

/// Maximum number of subscriptions of a connection that are only for Sentinel events. No shared
/// budget counts them.
const EVENTS_MAX: usize = 64;

/// The pub/sub state of one connection.
#[derive(Default)]
pub(super) struct Listener {
    pub(super) subscriptions: Subscriptions,
    /// `None` unless a subscription is for more than Sentinel events.
    subscriber: Option<Subscriber>,
    /// Whether a subscription receives the failover events of a Sentinel.
    pub(super) wants_failovers: bool,
}

impl Listener {
    /// Returns whether the connection can receive published messages.
    pub(super) const fn is_active(&self) -> bool {
        self.subscriber.is_some()
    }

    fn count_events(&self) -> usize {
        self.subscriptions.len() - self.subscriber.as_ref().map_or(0, Subscriber::count)
    }

    /// Polls until [`Session::deliver_messages`] has something to do.
    pub(super) fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        self.subscriber.as_ref().map_or(Poll::Pending, |it| it.inbox().poll_ready(cx))
    }
}

/// The number of subscribers for each `PUBLISH` of a request, by the positions of its transaction
/// and its call. They are counted beforehand, because a subscriber may leave as soon as it has the
/// message.
pub(super) struct Receivers(Vec<(usize, usize, usize)>);

impl Receivers {
    pub(super) fn count(store: Store<'_>, transactions: &[Transaction]) -> Self {
        let mut counts = Vec::new();
        for (at, transaction) in transactions.iter().enumerate() {
            for (position, call) in transaction.calls.iter().enumerate() {
                if let Some((channel, is_sharded)) = published_channel(call)
                    && let Some(pubsub) = store.node.access.local_cache().pubsub()
                {
                    counts.push((at, position, pubsub.count_receivers(channel, is_sharded)));
                }
            }
        }
        Self(counts)
    }

    /// Puts the counts into the leader's replies.
    pub(super) fn fill_in(self, results: &mut [WriteResult]) {
        for (at, position, count) in self.0 {
            if let Some(WriteResult::Replies(replies)) = results.get_mut(at)
                && let Some(reply @ Reply::Integer(_)) = replies.get_mut(position)
            {
                *reply = Reply::count(count);
            }
        }
    }
}

impl Store<'_> {
    /// Returns this node's pub/sub service, or an error that names a node which has one.
    async fn pubsub(self) -> Result<PubSub, Failure> {
        if let Some(pubsub) = self.node.access.local_cache().pubsub() {
            return self.local_cache_state().map(|_| pubsub.clone());
        }
        let addresses = self.live_member_addresses().await?;
        let example = addresses.first().map_or_default(|it| format!(", such as {it}"));
        Err(Failure::Refused(format!(
            "this node does not have the cache role: subscribers must connect to a cache node{example}"
        )))
    }
}

impl Session {
    /// Checks the channels of a command against the token's prefixes.
    pub(super) fn check_channel_permissions(&self, request: &Request) -> Result<(), Reply> {
        let prefixes @ Some(_) = self.prefixes.as_deref() else { return Ok(()) };
        let denied = if let Request::Keys(call) = request {
            published_channel(call).map(|(name, _)| name).filter(|name| !may_use(prefixes, name))
        } else if let Request::Control(Control::Subscribe(change)) = request {
            change.names.iter().map(Bytes::as_slice).find(|name| {
                !(change.ends
                    || may_subscribe(prefixes, change.kind, name)
                    || sentinel::is_event(change.kind, name))
            })
        } else {
            None
        };
        let Some(name) = denied else { return Ok(()) };
        self.state.authenticator.record_permission_denied();
        Err(denial(name))
    }

    /// Executes `PUBSUB`.
    pub(super) async fn answer_inquiry(&self, inquiry: &Inquiry) -> Result<Reply, Failure> {
        let counts = self.store()?.pubsub().await?.answer(inquiry).await?;
        Ok(inquiry.reply(&counts, self.prefixes.as_deref()))
    }

    /// Executes `SUBSCRIBE` or one of its relatives. If the connection can receive messages, the
    /// confirmations pass through its inbox instead of being returned, which keeps both in order.
    pub(super) async fn change_subscriptions(&mut self, change: Subscribe) -> Vec<Reply> {
        let replies = if change.ends {
            let confirmations = self.listener.subscriptions.change(&change);
            match &mut self.listener.subscriber {
                Some(subscriber) => {
                    subscriber.catch_up().await;
                    subscriber.unsubscribe(&change, confirmations);
                    Vec::new()
                }
                None => confirmations,
            }
        } else {
            match self.subscribe(&change).await {
                Ok(replies) => replies,
                // Libraries subscribe again after a lost connection, but not after an error.
                Err(failure) if failure.is_outage() => {
                    self.ends = true;
                    Vec::new()
                }
                Err(failure) => vec![failure.reply()],
            }
        };
        self.listener.wants_failovers = sentinel::wants_failovers(&self.listener.subscriptions);
        replies
    }

    async fn subscribe(&mut self, change: &Subscribe) -> Result<Vec<Reply>, Failure> {
        let (kind, store) = (change.kind, self.store()?);
        let is_cache = store.node.access.local_cache().pubsub().is_some();
        // Sentinel events come from the gateway, so they need neither the cache role nor a leader.
        let is_only_event = |name: &[u8]| {
            sentinel::is_event(kind, name)
                && (!is_cache
                    || sentinel::is_reserved(name)
                    || !may_subscribe(self.prefixes.as_deref(), kind, name))
        };
        let names: Vec<_> =
            change.names.iter().filter(|name| !is_only_event(name.as_slice())).cloned().collect();
        let events = change.names.len() - names.len();
        if events > 0 && self.listener.count_events() + events > EVENTS_MAX {
            let text = format!("at most {EVENTS_MAX} Sentinel events can be subscribed to");
            return Err(Failure::Refused(text));
        }
        if names.is_empty() {
            return Ok(self.listener.subscriptions.change(change));
        }
        let pubsub = store.pubsub().await?;
        let Listener { subscriptions, subscriber, .. } = &mut self.listener;
        let subscriber =
            subscriber.get_or_insert_with(|| pubsub.new_subscriber(self.prefixes.clone()));
        let after = subscriber.find_start(Instant::now() + ANSWER_TIMEOUT).await?;
        subscriber.subscribe(kind, names, after, || subscriptions.change(change))?;
        Ok(Vec::new())
    }

    /// Sends the messages and confirmations that wait now. Later ones must not starve the input.
    ///
    /// # Errors
    /// `ConnectionAborted` if the subscriber may have missed a message.
    pub(super) async fn deliver_messages(&mut self, wire: &mut Wire) -> io::Result<()> {
        self.send_messages(wire).await?;
        self.listener.subscriber.take_if(|it| it.count() == 0);
        Ok(())
    }

    /// Like [`Self::deliver_messages`], but can run while a blocked pop borrows the session.
    pub(super) async fn send_messages(&self, wire: &mut Wire) -> io::Result<()> {
        let Some(subscriber) = self.listener.subscriber.as_ref().filter(|_| !self.ends) else {
            return Ok(());
        };
        let (inbox, version) = (subscriber.inbox(), self.client.version);
        let count = inbox.count();
        let sending = async {
            for delivery in std::iter::from_fn(|| inbox.pop()).take(count) {
                wire.reply(&delivery.reply, version).await?;
            }
            if count > 0 { wire.send().await } else { Ok(()) }
        };
        tokio::select! {
            biased;
            why = poll_fn(|cx| inbox.poll_closed(cx)) => {
                tracing::info!(from = %self.state.from, "disconnected a subscriber: {why}");
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, why))
            }
            sent = sending => sent,
        }
    }
}
