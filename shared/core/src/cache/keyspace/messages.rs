//! Publishes the messages of [pub/sub](crate::resp::pubsub).

use super::{Keyspace, Stop};
use crate::cache::effect::Effect;
use crate::cache::stream::Refusal;
use crate::resp::pubsub::{Message, denial_text, may_use};
use crate::resp::reply::Reply;

impl Keyspace<'_> {
    /// Logs a message. It is not stored, so it needs no room.
    ///
    /// # Errors
    /// The token does not permit the channel, or the transaction has stopped.
    pub(crate) fn publish(&mut self, message: Message) -> Result<(), Reply> {
        let channel = message.channel.as_slice();
        if !may_use(self.rights.prefixes.as_deref(), channel) {
            self.stop(Stop::Refused(Refusal::Denied(denial_text(channel))));
        }
        self.spend(1)?;
        self.totals.changes += 1;
        let size = message.size();
        self.log(Effect::Publish(message), size);
        Ok(())
    }
}
