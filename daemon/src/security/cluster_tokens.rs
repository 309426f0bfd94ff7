//! Stores the cluster's access tokens in DATA_DIR, and merges updates from clients and other nodes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::api::{TokenNews, TokenReport};
use dsync_core::Code;
use dsync_core::access::ClusterTokens;
use dsync_core::protocol::error::CausedFault;

use super::Security;
use crate::raft::storage::fs::{Fs as _, RealFs, replace_file_atomically};
use crate::task::{join_few, run_blocking};

/// Name of the token file in DATA_DIR.
const FILE: &str = "stored-tokens";
/// Interval at which `TOKENS_FILE` is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one request to another node.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client waits for a newly started node to finish its first token exchange.
const FIRST_EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);

fn parse(list: &str) -> Result<ClusterTokens, CausedFault> {
    ClusterTokens::parse(list).map_err(|why| {
        CausedFault::new(Code::InvalidArgument, format!("invalid token list: {why}"))
    })
}

impl Security {
    /// Loads the tokens from DATA_DIR at startup. The node accepts no named token until
    /// [`Self::exchange_tokens`] has run.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read. Ignoring it could admit revoked tokens.
    pub fn load_tokens(&self, dir: &Path) -> Result<(), String> {
        let path = dir.join(FILE);
        let list = match std::fs::read(&path) {
            Ok(bytes) => ClusterTokens::parse(&String::from_utf8_lossy(&bytes)),
            // Treat an inaccessible directory like a missing file: a node on Redis can serve
            // without one.
            Err(_) if path.symlink_metadata().is_err() => Ok(ClusterTokens::default()),
            Err(error) => {
                let path = path.display();
                return Err(format!(
                    "{path} cannot be read ({error}): check the disk of DATA_DIR, and the owner of its files"
                ));
            }
        };
        let list = list.map_err(|why| {
            let path = path.display();
            format!("{path} cannot be read ({why}): move it away, and the node will copy the tokens from its peers")
        })?;
        *self.tokens.stored.lock() = Some((dir.to_owned(), list.digest()));
        self.tokens.is_behind.send_replace(true);
        self.tokens.merge(&list);
        Ok(())
    }

    /// Waits, with a timeout, until a newly started node has learned which tokens were created or
    /// revoked while it was down.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_token_sync(&self) {
        let mut is_behind = self.tokens.is_behind.subscribe();
        drop(tokio::time::timeout(FIRST_EXCHANGE_TIMEOUT, is_behind.wait_for(|is| !is)).await);
    }

    /// Adds and stores the tokens and revocations sent by an operator.
    ///
    /// # Errors
    /// Fails if the list is invalid or too long, or cannot be stored.
    pub async fn change_tokens(self: &Arc<Self>, list: &str) -> Result<TokenReport, CausedFault> {
        let more = parse(list)?;
        let (before, _) = self.tokens.cluster_tokens_and_digest();
        let after = before.merged(&more);
        after
            .check_size_limits(&before)
            .map_err(|why| CausedFault::new(Code::LimitReached, why))?;
        self.tokens.merge(&more);
        // Skip the write for a plain listing. A node that cannot write must still list its tokens,
        // because otherwise none could be revoked.
        if !more.is_empty() {
            self.persist_tokens_if_changed().await?;
        }
        let list = self.tokens.cluster_tokens_and_digest().0.serialize_text();
        let accepted = self.tokens.unrevoked_tokens().serialize_text();
        Ok(TokenReport { list, accepted })
    }

    /// Merges the tokens sent by another node. Returns this node's digest, and also its list if the
    /// digests differ.
    ///
    /// # Errors
    /// Fails if the other node's list is invalid.
    pub fn merge_peer_tokens(&self, news: &TokenNews) -> Result<TokenNews, CausedFault> {
        if !news.list.is_empty() {
            self.tokens.merge(&parse(&news.list)?);
        }
        let (list, digest) = self.tokens.cluster_tokens_and_digest();
        let list = if digest == news.digest { String::new() } else { list.serialize_text() };
        Ok(TokenNews { digest, list })
    }

    /// Synchronises the token list with each of `peers`. Failed exchanges are retried after the
    /// next discovery round.
    pub async fn exchange_tokens(self: &Arc<Self>, peers: &[PeerConnection]) {
        let with = async |peer: &PeerConnection| {
            let asking = TokenNews {
                digest: self.tokens.cluster_tokens_and_digest().1,
                list: String::new(),
            };
            let answer = self
                .merge_peer_tokens(&peer.tokens(asking, PEER_TIMEOUT).await.ok()?.ok()?)
                .ok()?;
            if !answer.list.is_empty() {
                drop(peer.tokens(answer, PEER_TIMEOUT).await);
            }
            Some(())
        };
        join_few(peers.iter().map(with)).await;
        self.tokens.is_behind.send_if_modified(std::mem::take);
    }

    /// Keeps reloading `TOKENS_FILE`. This is separate from storing tokens, so that the file can
    /// revoke a token while the disk of DATA_DIR hangs. Never returns.
    pub(super) async fn keep_reloading_tokens_file(self: &Arc<Self>) {
        if !self.tokens.has_file() {
            return std::future::pending().await;
        }
        let mut changes = self.tokens.subscribe_to_changes();
        loop {
            drop(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await);
            let this = Arc::clone(self);
            run_blocking(move || this.tokens.reload_file_if_changed()).await;
        }
    }

    /// Keeps storing the tokens received from other nodes. Never returns.
    pub(super) async fn keep_storing_tokens(self: &Arc<Self>) {
        let mut changes = self.tokens.subscribe_to_changes();
        let mut has_failed = false;
        loop {
            let failure = self.persist_tokens_if_changed().await.err();
            if let Some(fault) = failure.as_ref().filter(|_| !has_failed) {
                tracing::warn!("{}", fault.message);
            }
            has_failed = failure.is_some();
            drop(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await);
        }
    }

    async fn persist_tokens_if_changed(self: &Arc<Self>) -> Result<(), CausedFault> {
        // Use `try_lock`, because the lock is held while the file is being written.
        let is_stored = self.tokens.stored.try_lock().is_some_and(|stored| {
            stored
                .as_ref()
                .is_none_or(|(_, digest)| *digest == self.tokens.cluster_tokens_and_digest().1)
        });
        if is_stored {
            return Ok(());
        }
        let this = Arc::clone(self);
        let written = tokio::task::spawn_blocking(move || this.write_tokens_file()).await;
        written.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            CausedFault::new(
                Code::Internal,
                format!("cannot store the tokens in DATA_DIR: {error}"),
            )
        })
    }

    fn write_tokens_file(&self) -> io::Result<()> {
        let mut stored = self.tokens.stored.lock();
        let Some((dir, on_disk)) = &mut *stored else { return Ok(()) };
        let (list, digest) = self.tokens.cluster_tokens_and_digest();
        RealFs.create_dir_all(dir)?;
        replace_file_atomically(&RealFs, dir, FILE, list.serialize_text().as_bytes())?;
        *on_disk = digest;
        Ok(())
    }
}
