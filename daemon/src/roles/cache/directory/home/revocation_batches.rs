//! Sends revocations in one batch for each node, and answers such batches.
//!
//! A batch is sent only once. Revocations that it does not complete are retried individually.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall, RevokeReply};
use dsync_core::cache::cost;
use dsync_core::cache::line_events::Revocation;
use dsync_core::cache::op::Key;
use dsync_core::cache::view::Member;
use dsync_core::protocol::name::Name;
use tokio::time::Instant;

use super::RecentItem;
use crate::roles::cache::directory::local::table::Revoked;
use crate::roles::cache::directory::outbox::{BATCH_BYTES, BATCH_MAX, split_into_batches};
use crate::roles::cache::shared::{Cache, increment_counter};
use crate::task::spawn;

/// A revocation that a home must deliver to the node `from`.
#[derive(Debug)]
pub(crate) struct PendingRevocation {
    pub(crate) epoch: u64,
    pub(crate) key: Key,
    pub(crate) from: Name,
    pub(crate) revocation: Revocation,
}

impl Cache {
    /// Revokes a cache line, and reports the result to the directory.
    pub(crate) fn revoke(&self, pending: PendingRevocation) {
        let cache = self.clone();
        if self.shared.to_holders.put(pending) {
            spawn(async move {
                cache.send_revocations(cache.shared.to_holders.collect_and_drain().await);
            });
        }
    }

    fn send_revocations(&self, all: Vec<PendingRevocation>) {
        let view = &self.shared.active.read().view;
        let addressed = all.into_iter().filter(|one| one.epoch == view.epoch).filter_map(|one| {
            let holder = view.members.iter().position(|member| member.node == one.from)?;
            Some((holder, one.key.as_str().len(), one))
        });
        for (holder, batch) in split_into_batches(addressed, BATCH_MAX) {
            if let Some(holder) = view.members.get(holder) {
                spawn(self.clone().revoke_batch(holder.clone(), batch));
            }
        }
    }

    async fn revoke_batch(self, holder: Member, batch: Vec<PendingRevocation>) {
        let shared = &*self.shared;
        let sent = self.now();
        let all = batch.iter().map(|one| (one.key.clone(), one.revocation)).collect();
        let replies = if holder == shared.me {
            self.handle_revocation_batch(all)
        } else {
            let until = Instant::now() + Duration::from_millis(holder.lease_ms);
            let call = CacheCall::RevokeBatch(all);
            match shared.peers.call(&holder.address, holder.incarnation, call, until).await {
                Ok(CacheAnswer::RevokeBatch(replies)) => replies,
                Ok(_) | Err(_) => Vec::new(),
            }
        };
        let home = &shared.home;
        let mut replies = replies.into_iter();
        let mut work = Vec::new();
        for pending in batch {
            let PendingRevocation { epoch, ref key, ref from, revocation } = pending;
            let acknowledged = |kept| home.record_ack(epoch, key, from, revocation.id, kept);
            work.extend(match replies.next() {
                Some(RevokeReply::Dropped) => acknowledged(false),
                Some(RevokeReply::Kept(None)) => acknowledged(true),
                Some(RevokeReply::Kept(Some((item, ttl_ms)))) => {
                    let recent = RecentItem { item, ttl_ms, sent, received: self.now() };
                    home.acknowledge_downgrade(epoch, key, from, revocation.id, recent)
                }
                Some(RevokeReply::Over) => home.end(from, revocation.session),
                Some(RevokeReply::Busy) | None => {
                    spawn(self.clone().revoke_individually(pending));
                    continue;
                }
            });
        }
        self.perform_at_home(work);
    }

    /// Handles a batch of revocations. Replies `Busy` for cache lines with a write in flight.
    pub(crate) fn handle_revocation_batch(&self, all: Vec<(Key, Revocation)>) -> Vec<RevokeReply> {
        let table = &self.shared.table;
        let mut bytes_left = u64::try_from(BATCH_BYTES).unwrap_or(0);
        let mut item_of = |key: &Key| {
            let found = self.with_context(false, |ctx| (table.peek(key, ctx), Vec::new()))?;
            bytes_left = bytes_left.checked_sub(cost::value_bytes(found.0.value.as_ref()?))?;
            Some(found)
        };
        let give_back = |(key, revocation): (Key, Revocation)| {
            let reply = match self.with_context(true, |ctx| table.revoke(&key, revocation, ctx)) {
                Revoked::Now(false) => RevokeReply::Dropped,
                Revoked::Now(true) => RevokeReply::Kept(item_of(&key)),
                Revoked::Over => RevokeReply::Over,
                Revoked::Later(_, attempt) => {
                    table.forget_ack(&key, revocation.id, attempt);
                    return RevokeReply::Busy;
                }
            };
            increment_counter(&self.shared.counters.revoked);
            reply
        };
        all.into_iter().map(give_back).collect()
    }
}
