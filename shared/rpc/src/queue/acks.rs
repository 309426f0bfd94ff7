//! Sends the acknowledgements of one consumer's jobs in batches.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome, Receipt, Settled};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::call::{CommandOptions, send_queue_command};
use super::error::QueueError;
use super::gather::{Answers, ListCall};
use crate::client::Client;

/// The encoded size of a receipt in addition to its id: the token and the id's length.
const RECEIPT_BYTES: usize = 16;

/// The client and queue to which acknowledgements are sent.
pub(super) struct Acks {
    pub(super) client: Client,
    pub(super) queue: Name,
}

impl ListCall for Acks {
    type Item = Receipt;
    type Answer = Settled;
    const CAN_PIGGYBACK: bool = true;

    fn size(receipt: &Receipt) -> usize {
        receipt.id.as_str().len() + RECEIPT_BYTES
    }

    fn send(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Answers<Settled>> {
        let count = receipts.len();
        let command = Command::ack(receipts);
        let answers = move |asked: Result<_, QueueError>| match asked? {
            (Outcome::Settled(all), _) if all.len() == count => Ok(all),
            (other, _) => Err(QueueError::of(other)),
        };
        send_queue_command(&self.client, &self.queue, command, CommandOptions::default())
            .map(answers)
            .boxed()
    }
}
