//! Keeps the tokens of the cluster in DATA_DIR, and merges those of clients and of other nodes into them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::api::{TokenNews, TokenReport};
use dsync_core::Code;
use dsync_core::access::ClusterTokens;
use dsync_core::error::Fault;

use super::Security;
use crate::raft::fs::{Fs as _, RealFs, read_all, replace};
use crate::task::join_few;

/// Released nodes ignore it beside their own files, and refuse a folder that has nothing else.
const FILE: &str = "stored-tokens";
/// Interval at which `TOKENS_FILE` is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one request to another node.
const WITHIN: Duration = Duration::from_secs(1);
/// How long a client waits for the first exchange of a node that has just started.
const FIRST_EXCHANGE: Duration = Duration::from_secs(3);

fn parse(list: &str) -> Result<ClusterTokens, Fault> {
    ClusterTokens::parse(list)
        .map_err(|why| Fault::new(Code::InvalidArgument, format!("a list of tokens: {why}")))
}

impl Security {
    /// Reads the tokens in the DATA_DIR of a node that starts. It accepts no named token until
    /// [`Self::exchange_tokens`] has run.
    ///
    /// # Errors
    /// The file cannot be read: without it, revoked tokens could be accepted.
    pub fn load_tokens(&self, dir: &Path) -> Result<(), String> {
        let path = dir.join(FILE);
        let list = match read_all(&RealFs, &path) {
            Ok(bytes) => ClusterTokens::parse(&String::from_utf8_lossy(&bytes)),
            // Also in a folder that cannot be reached: a node on Redis serves without one.
            Err(_) if path.symlink_metadata().is_err() => Ok(ClusterTokens::default()),
            Err(error) => Err(error.to_string()),
        };
        let list = list.map_err(|why| {
            let path = path.display();
            format!("{path} cannot be read ({why}): move it away, and the node copies that of the others")
        })?;
        *self.tokens.stored.lock() = Some((dir.to_owned(), list.digest()));
        self.tokens.is_behind.send_replace(true);
        self.tokens.merge(&list);
        Ok(())
    }

    /// Waits until a node that has just started knows what was created and revoked while it was down.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn knows_tokens(&self) {
        let mut is_behind = self.tokens.is_behind.subscribe();
        drop(tokio::time::timeout(FIRST_EXCHANGE, is_behind.wait_for(|is| !is)).await);
    }

    /// Adds the tokens and revocations of an operator, and stores them. `may_create`: all nodes will know new tokens.
    ///
    /// # Errors
    /// The list is invalid, too long or too early, or cannot be stored.
    pub async fn change_tokens(
        self: &Arc<Self>,
        list: &str,
        may_create: bool,
    ) -> Result<TokenReport, Fault> {
        let (more, (before, _)) = (parse(list)?, self.tokens.of_cluster());
        let after = before.merged(&more);
        if after.has_more_than(&before) && !may_create {
            let text = "tokens of the cluster need format 4, and its upgrade is not finished";
            return Err(Fault::new(Code::Incompatible, text)
                .hint("run `dsctl cluster upgrade --finish` first, or use --file"));
        }
        after.check(&before).map_err(|why| Fault::new(Code::LimitReached, why))?;
        self.tokens.merge(&more);
        // A node that cannot store must still tell its tokens, or none could be revoked.
        if !more.is_empty() {
            self.store_tokens().await?;
        }
        let (list, accepted) = (self.tokens.of_cluster().0.print(), self.tokens.accepted().print());
        Ok(TokenReport { list, accepted })
    }

    /// Answers another node.
    ///
    /// # Errors
    /// Its list is invalid.
    pub fn hear_tokens(&self, news: &TokenNews) -> Result<TokenNews, Fault> {
        if !news.list.is_empty() {
            self.tokens.merge(&parse(&news.list)?);
        }
        let (list, digest) = self.tokens.of_cluster();
        let list = if digest == news.digest { String::new() } else { list.print() };
        Ok(TokenNews { digest, list })
    }

    /// Makes the lists of this node and of these equal. What fails is done again after the next greetings.
    pub async fn exchange_tokens(self: &Arc<Self>, peers: &[PeerConnection]) {
        let with = async |peer: &PeerConnection| {
            let asking = TokenNews { digest: self.tokens.of_cluster().1, list: String::new() };
            let answer = self.hear_tokens(&peer.tokens(asking, WITHIN).await.ok()?.ok()?).ok()?;
            if !answer.list.is_empty() {
                drop(peer.tokens(answer, WITHIN).await);
            }
            Some(())
        };
        join_few(peers.iter().map(with)).await;
        self.tokens.is_behind.send_if_modified(std::mem::take);
    }

    /// Reloads `TOKENS_FILE`, and stores what other nodes have told, forever.
    pub(super) async fn follow_tokens(self: &Arc<Self>) {
        let (mut changes, mut has_failed) = (self.tokens.changes(), false);
        loop {
            let failure = self.store_tokens().await.err();
            if let Some(fault) = failure.as_ref().filter(|_| !has_failed) {
                tracing::warn!("{}", fault.message);
            }
            has_failed = failure.is_some();
            drop(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await);
            self.tokens.read_again();
        }
    }

    async fn store_tokens(self: &Arc<Self>) -> Result<(), Fault> {
        // The lock is held during a write.
        let is_stored = self.tokens.stored.try_lock().is_some_and(|stored| {
            stored.as_ref().is_none_or(|(_, digest)| *digest == self.tokens.of_cluster().1)
        });
        if is_stored {
            return Ok(());
        }
        let this = Arc::clone(self);
        let written = tokio::task::spawn_blocking(move || this.write_tokens()).await;
        written.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            Fault::new(Code::Internal, format!("cannot store the tokens in DATA_DIR: {error}"))
        })
    }

    fn write_tokens(&self) -> io::Result<()> {
        let mut stored = self.tokens.stored.lock();
        let Some((dir, on_disk)) = &mut *stored else { return Ok(()) };
        let (list, digest) = self.tokens.of_cluster();
        RealFs.create_dir_all(dir)?;
        replace(&RealFs, dir, FILE, list.print().as_bytes())?;
        *on_disk = digest;
        Ok(())
    }
}
