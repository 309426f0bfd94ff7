//! Answers requests of other cache nodes.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall, CacheSender};
use dsync_core::Code;
use dsync_core::cache::view::View;
use dsync_core::protocol::error::CausedFault;
use tokio::time::Instant;

use crate::roles::cache::backing::{BackingStore, RaftBacking};
use crate::roles::cache::shared::Cache;

/// Maximum time for switching to another view.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(1);

impl Cache {
    /// Handles a request from another cache node.
    ///
    /// # Errors
    /// `WrongCluster`: the sender uses another store. `Unavailable`: the request was meant for
    /// another run of this node.
    pub(crate) async fn handle_peer_request(
        &self,
        from: CacheSender,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, CausedFault> {
        let shared = &*self.shared;
        if shared.peers.store_id().is_some_and(|mine| mine != from.store) {
            let text = format!("{} uses another store than {}", from.node, shared.me.node);
            return Err(CausedFault::new(Code::WrongCluster, text)
                .hint("all cache nodes must have the same STORE and the same Redis"));
        }
        if from.to != 0 && from.to != shared.me.incarnation {
            let text = format!(
                "{} was restarted: the request was meant for its previous run",
                shared.me.node
            );
            return Err(CausedFault::unavailable(text));
        }
        let node = &from.node;
        Ok(match call {
            CacheCall::Memory(ask) => self.raft_backing()?.serve(ask, until).await?.into(),
            CacheCall::PassOn(ask) => {
                self.raft_backing()?.relay_to_leader(&ask, until).await?.into()
            }
            CacheCall::MemoryBatch(requests) => {
                CacheAnswer::MemoryBatch(self.raft_backing()?.serve_batch(&requests, until).await?)
            }
            CacheCall::Refresh => {
                let refreshed =
                    tokio::time::timeout_at(until, self.refresh_view_by_heartbeat()).await;
                refreshed.map_err(|_| {
                    self.unavailable("the backing store did not answer a heartbeat in time")
                })?;
                CacheAnswer::Renewed
            }
            CacheCall::Prepare(view) => CacheAnswer::View(self.switch_to_view(view).await),
            CacheCall::Open { epoch, number } => {
                self.open_peer_session(node, (from.incarnation, number), epoch)
            }
            CacheCall::Renew { session, evicted } => {
                self.renew_peer_session(node, session, &evicted)
            }
            CacheCall::Batch { epoch, calls } => match self.begin_batch(node, epoch, calls) {
                Ok(pending) => shared.partial_batches.reply(pending).await,
                Err(refusal) => *refusal,
            },
            CacheCall::Rest(number) => {
                shared.partial_batches.reply(shared.partial_batches.take(number)?).await
            }
            CacheCall::Revoke { key, revocation } => self.handle_revocation(&key, revocation).await,
            CacheCall::RevokeBatch(all) => {
                CacheAnswer::RevokeBatch(self.handle_revocation_batch(all))
            }
            CacheCall::Reads(keys) => CacheAnswer::Reads(shared.table.use_counts(&keys)),
            CacheCall::Evict { epoch, keys } => self.evict_here(epoch, keys).await,
            CacheCall::Directory { key } => {
                let (words, holders, waiting) = shared.home.inspect(&key);
                CacheAnswer::Directory(words, holders, waiting)
            }
        })
    }

    fn raft_backing(&self) -> Result<&RaftBacking, CausedFault> {
        match &self.shared.backing {
            BackingStore::Raft(backing) => Ok(backing),
            BackingStore::Redis(_) => {
                Err(CausedFault::new(Code::WrongRole, "the backing store of this node is Redis"))
            }
        }
    }

    /// Waits briefly for the node to adopt `view` or a newer view, and returns the current view.
    async fn switch_to_view(&self, view: View) -> View {
        let shared = &*self.shared;
        let mut adopted = shared.adopted.subscribe();
        let epoch = view.epoch;
        if *adopted.borrow_and_update() < epoch {
            shared.notifier.report_view(view);
            let adopting = adopted.wait_for(|now| *now >= epoch);
            // Ignore a timeout, because the other node asks again if the view has not been adopted
            // yet.
            drop(tokio::time::timeout(ADOPT_TIMEOUT, adopting).await);
        }
        View::clone(&shared.active.read().view)
    }
}
