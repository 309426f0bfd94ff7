//! Receives notifications about changed queues from other nodes, on a separate connection.

use std::time::Duration;

use futures::StreamExt as _;
use redis::aio::PubSub;
use redis::{Client, RedisResult};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::connect;
use super::link::RedisLink;
use super::sentinel;
use crate::task::spawn;

/// The channel with names of changed queues.
pub(super) const CHANNEL: &str = "dsync:wake";
/// Pause before subscribing again.
const RESUBSCRIBE_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of unprocessed names; more are dropped, because correctness does not depend on
/// them.
const BACKLOG: usize = 1_024;

impl RedisLink {
    /// Returns a receiver for the names of changed queues, which works until the node stops.
    ///
    /// # Guarantees
    /// None: notifications are lost while nobody listens. Also check each queue periodically.
    pub fn notifications(&self) -> mpsc::Receiver<String> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        let link = self.clone();
        let listening = async move {
            let stop = link.shutdown_token().clone();
            stop.run_until_cancelled(async {
                while !sender.is_closed() {
                    // Ignore errors here, because the link uses the same server and reports them
                    // itself.
                    link.listen(&sender).await.unwrap_or_default();
                    tokio::time::sleep(RESUBSCRIBE_DELAY).await;
                }
            })
            .await;
        };
        spawn(listening);
        receiver
    }

    async fn listen(&self, sender: &mpsc::Sender<String>) -> Option<()> {
        let (mut pubsub, closed) = self.subscribe().await?;
        let mut messages = pubsub.on_message();
        loop {
            let message = tokio::select! {
                message = messages.next() => message?,
                // After a failover, this connection may still lead to the old master, which sends
                // nothing.
                () = self.wait_for_connection_change() => return None,
                () = closed.cancelled() => return None,
            };
            if let Ok(queue) = message.get_payload::<String>() {
                // If the channel is full, the receiver checks all queues anyway.
                drop(sender.try_send(queue));
            }
        }
    }

    /// Subscribes at any connected master. The returned token is cancelled when that server no
    /// longer answers.
    async fn subscribe(&self) -> Option<(PubSub, CancellationToken)> {
        // A Redis Cluster forwards messages to all its servers, so any of them will do.
        let (address, closed) = self.any_master()?;
        let (host, port) = sentinel::split_host_port(&address)?;
        Some((subscribe_with_timeout(connect::open(self.redis(), host, port).ok()?).await?, closed))
    }
}

async fn subscribe_with_timeout(client: Client) -> Option<PubSub> {
    let subscribe = async {
        let mut pubsub = client.get_async_pubsub().await?;
        pubsub.subscribe(CHANNEL).await?;
        RedisResult::Ok(pubsub)
    };
    tokio::time::timeout(connect::RESPONSE_TIMEOUT, subscribe).await.ok()?.ok()
}
