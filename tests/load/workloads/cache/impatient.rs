//! A cache test client that disconnects early, invalidates keys, and sends bursts of writes.

use std::time::Duration;

use dsync_core::cache::command::Selector;
use dsync_core::cache::op::Condition;
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::{Mix, delete, increment, write_and_observe};
use crate::cache::journal::{Journal, Observed};
use crate::cache::test_client::{CacheTestClient, set, set_if};

/// Number of concurrent changes of one key.
const BURST: u32 = 5;

/// A client of one node that may give up on its requests early.
pub(super) struct Impatient<'a> {
    pub(super) user: &'a CacheTestClient,
    pub(super) name: &'a str,
    pub(super) journal: &'a Journal,
    pub(super) mix: Mix,
}

impl Impatient<'_> {
    /// Performs a random action on key number `which`. `serial` makes its values unique.
    pub(super) async fn perform_random_action(&self, rng: &mut StdRng, which: u32, serial: u64) {
        let user = self.user;
        let key = &self.mix.name(which);
        let value = format!("{}:{serial}", self.name);
        let patience = Duration::from_millis(1 << rng.random_range(0..10));
        match rng.random_range(0..10) {
            _ if which >= self.mix.keys => {
                join_all((0..BURST).map(|_| self.record(key, increment(user, key)))).await;
            }
            0..=2 => {
                let writing =
                    timeout(patience, write_and_observe(user, key, value.clone(), set(&value)));
                let unknown = vec![Observed::Perhaps(value), Observed::PerhapsDeleted];
                self.record(key, async { writing.await.unwrap_or(unknown) }).await;
            }
            3 | 4 => {
                let deleting = timeout(patience, delete(user, key));
                self.record(key, async {
                    deleting.await.unwrap_or(Some(Observed::PerhapsDeleted))
                })
                .await;
            }
            5 => self.invalidate(key, patience * 8).await,
            // Invalidate by prefix, which removes keys in the same way as a flush but spares the
            // counters, whose sums are checked.
            6 => self.invalidate("key-", patience * 8).await,
            _ => {
                let write = |number| {
                    let value = format!("{value}.{number}");
                    let condition =
                        if number % 2 == 0 { Condition::Always } else { Condition::Absent };
                    self.record(
                        key,
                        write_and_observe(user, key, value.clone(), set_if(&value, condition)),
                    )
                };
                join_all((0..BURST).map(write)).await;
            }
        }
    }

    async fn record(&self, key: &str, request: impl Future<Output: IntoIterator<Item = Observed>>) {
        let begun = self.journal.now();
        for seen in request.await {
            self.journal.record(self.name, key, begun, seen);
        }
    }

    async fn invalidate(&self, prefix: &str, patience: Duration) {
        let begun = self.journal.now();
        let result =
            timeout(patience, self.user.invalidate(Selector::Prefix(prefix.to_owned()))).await;
        let seen = if matches!(result, Ok(Ok(_))) {
            Observed::Invalidated
        } else {
            Observed::PerhapsDeleted
        };
        for key in (0..self.mix.keys)
            .map(|which| self.mix.name(which))
            .filter(|key| key.starts_with(prefix))
        {
            self.journal.record(self.name, &key, begun, seen.clone());
        }
    }
}
