//! The subscriptions of all connections of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dsync_core::cache::op::Bytes;
use dsync_core::resp::glob;
use dsync_core::resp::pubsub::{Counts, Inquiry, Kind, Message, may_use};
use dsync_core::resp::reply::{Failure, Reply};

use super::inbox::{Delivery, Inbox, Total};

/// Maximum backlog of one subscriber, as in Redis.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// Maximum memory of all backlogs. Beyond it, the subscriber with the longest one is closed.
const ALL_BACKLOGS_BYTES_MAX: usize = 64 << 20;
/// Maximum memory of all subscriptions.
const SUBSCRIPTIONS_BYTES_MAX: usize = 128 << 20;
/// Approximate memory of a subscription besides its name, here and in its connection.
const SUBSCRIPTION_OVERHEAD_BYTES: usize = 384;
/// Maximum size of the names in a node's answer to `PUBSUB`.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Matching a pattern against this many bytes counts as one unit of work.
const BYTES_PER_WORK: usize = 64;

/// Identifies a subscriber within its node.
pub(super) type Id = u64;

/// One connection that has subscriptions, or is about to have its first.
#[derive(Debug)]
pub(super) struct Recipient {
    pub(super) inbox: Inbox,
    /// The prefixes of its token.
    pub(super) prefixes: Option<Arc<[String]>>,
}

/// The subscribers of one name, each with the log index after which it gets messages.
type Audience = BTreeMap<Id, (Arc<Recipient>, u64)>;

#[derive(Debug, Default)]
pub(super) struct Registry {
    recipients: BTreeMap<Id, Arc<Recipient>>,
    next_id: Id,
    audiences: BTreeMap<Kind, BTreeMap<Bytes, Audience>>,
    subscription_bytes: usize,
    backlog_bytes: Total,
}

fn memory_of(name: &Bytes) -> usize {
    SUBSCRIPTION_OVERHEAD_BYTES + name.as_slice().len()
}

impl Registry {
    pub(super) fn is_empty(&self) -> bool {
        self.recipients.is_empty()
    }

    pub(super) fn add_recipient(
        &mut self,
        prefixes: Option<Arc<[String]>>,
    ) -> (Id, Arc<Recipient>) {
        let recipient = Arc::new(Recipient { inbox: Inbox::new(&self.backlog_bytes), prefixes });
        self.next_id += 1;
        self.recipients.insert(self.next_id, Arc::clone(&recipient));
        (self.next_id, recipient)
    }

    /// Removes a recipient whose subscriptions have been removed.
    pub(super) fn remove_recipient(&mut self, id: Id) {
        if let Some(recipient) = self.recipients.remove(&id) {
            recipient.inbox.close("the subscriber has left");
        }
    }

    /// Subscribes to the messages of the entries after the index `after`. An existing subscription
    /// stays as it is.
    ///
    /// # Errors
    /// The node has no memory for all names. Nothing was done.
    pub(super) fn subscribe(
        &mut self,
        id: Id,
        kind: Kind,
        names: &[Bytes],
        after: u64,
    ) -> Result<(), Failure> {
        if self.subscription_bytes + names.iter().map(memory_of).sum::<usize>()
            > SUBSCRIPTIONS_BYTES_MAX
        {
            let mib = SUBSCRIPTIONS_BYTES_MAX >> 20;
            return Err(Failure::Refused(format!(
                "the subscriptions at this node may take at most {mib} MiB: use another cache node"
            )));
        }
        let Some(recipient) = self.recipients.get(&id) else { return Ok(()) };
        let audiences = self.audiences.entry(kind).or_default();
        for name in names {
            audiences.entry(name.clone()).or_default().entry(id).or_insert_with(|| {
                self.subscription_bytes += memory_of(name);
                (Arc::clone(recipient), after)
            });
        }
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, id: Id, kind: Kind, name: &Bytes) {
        let Some(audiences) = self.audiences.get_mut(&kind) else { return };
        let Some(audience) = audiences.get_mut(name) else { return };
        if audience.remove(&id).is_some() {
            self.subscription_bytes -= memory_of(name);
        }
        if audience.is_empty() {
            audiences.remove(name);
        }
    }

    /// Queues confirmations behind the messages that a recipient already has.
    pub(super) fn confirm(&self, recipient: &Recipient, confirmations: Vec<Reply>) {
        for reply in confirmations {
            recipient.inbox.push(Delivery::new(reply, &self.backlog_bytes));
        }
        self.limit_backlogs();
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, &Audience)> {
        self.audiences.get(&kind).into_iter().flatten()
    }

    fn find(&self, kind: Kind, name: &Bytes) -> Option<(&Bytes, &Audience)> {
        self.audiences.get(&kind)?.get_key_value(name)
    }

    /// Returns the audiences of a channel, each with the kind and name of its subscription.
    fn audiences_of<'a>(
        &'a self,
        channel: &'a Bytes,
        is_sharded: bool,
    ) -> impl Iterator<Item = (Kind, &'a Bytes, &'a Audience)> {
        let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
        let exact = self.find(kind, channel).map(|(name, audience)| (kind, name, audience));
        let patterns = self
            .of_kind(Kind::Pattern)
            .take_while(move |_| !is_sharded)
            .filter(|(pattern, _)| glob::matches(pattern.as_slice(), channel.as_slice()));
        exact.into_iter().chain(patterns.map(|(name, audience)| (Kind::Pattern, name, audience)))
    }

    /// Returns the number of subscriptions that a message on this channel reaches.
    pub(super) fn count_receivers(&self, channel: &Bytes, is_sharded: bool) -> usize {
        let may_see =
            |(it, _): &&(Arc<Recipient>, u64)| may_use(it.prefixes.as_deref(), channel.as_slice());
        let count = |(kind, _, audience): (Kind, &Bytes, &Audience)| match kind {
            Kind::Pattern => audience.values().filter(may_see).count(),
            Kind::Channel | Kind::Shard => audience.len(),
        };
        self.audiences_of(channel, is_sharded).map(count).sum()
    }

    /// Delivers a message of the entry with this index. Returns the work done, in units of about one
    /// lookup.
    pub(super) fn deliver(&self, index: u64, message: &Message) -> usize {
        let channel = message.channel.as_slice();
        let patterns = self.audiences.get(&Kind::Pattern).map_or(0, BTreeMap::len);
        let mut work = 1 + patterns * (1 + channel.len() / BYTES_PER_WORK);
        for (kind, name, audience) in self.audiences_of(&message.channel, message.is_sharded) {
            let delivery = Delivery::new(message.to_reply(kind, name), &self.backlog_bytes);
            work += audience.len();
            for (recipient, after) in audience.values() {
                if index > *after
                    && may_use(recipient.prefixes.as_deref(), channel)
                    && recipient.inbox.push(Arc::clone(&delivery)) > BACKLOG_BYTES_MAX
                {
                    recipient.inbox.close("it reads its messages too slowly");
                }
            }
        }
        self.limit_backlogs();
        work
    }

    fn limit_backlogs(&self) {
        let is_over = || self.backlog_bytes.load(Relaxed) > ALL_BACKLOGS_BYTES_MAX;
        if !is_over() {
            return;
        }
        let inboxes = self.recipients.values().map(|it| (it.inbox.bytes(), &it.inbox));
        let mut behind: Vec<_> = inboxes.filter(|(bytes, _)| *bytes > 0).collect();
        behind.sort_unstable_by_key(|(bytes, _)| *bytes);
        for (_, inbox) in behind.into_iter().rev().take_while(|_| is_over()) {
            inbox.close(
                "the node has no memory for the messages that its subscribers have not read",
            );
        }
    }

    pub(super) fn close_all(&self, why: &'static str) {
        for recipient in self.recipients.values() {
            recipient.inbox.close(why);
        }
    }

    /// Returns this node's answer to `PUBSUB`, or `None` if it is too long.
    pub(super) fn answer(&self, inquiry: &Inquiry) -> Option<Counts> {
        let found: Vec<_> = match inquiry {
            Inquiry::Channels(kind, pattern) => self
                .of_kind(*kind)
                .filter(|(name, _)| glob::matches(pattern.as_slice(), name.as_slice()))
                .collect(),
            Inquiry::Subscribers(kind, names) => {
                names.iter().filter_map(|name| self.find(*kind, name)).collect()
            }
            Inquiry::Patterns => self.of_kind(Kind::Pattern).collect(),
        };
        let bytes: usize = found.iter().map(|(name, _)| name.as_slice().len()).sum();
        let count = |(name, audience): (&Bytes, &Audience)| {
            (name.clone(), u64::try_from(audience.len()).unwrap_or(u64::MAX))
        };
        (bytes <= ANSWER_BYTES_MAX).then(|| found.into_iter().map(count).collect())
    }
}
