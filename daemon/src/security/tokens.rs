//! The valid tokens of this node.

use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dsync::secure::{ClusterSecret, Token};
use dsync_core::access::{ClusterTokens, Entry, Right, TokenList, scoped_tokens_file};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Interval at which the clock is checked for expired tokens, because it may be changed or the
/// machine suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum size of a token file in bytes.
const FILE_MAX: u64 = 256 * 1024;

/// All access tokens of a node: those derived from the secrets, those shared by the cluster, and
/// those in `TOKENS_FILE`.
#[derive(Debug)]
pub(super) struct Tokens {
    derived: Vec<([u8; 32], Right)>,
    file: Option<PathBuf>,
    /// The modification times and sizes of the token files, taken just before they were last read.
    stamp: Mutex<Option<Stamp>>,
    lists: Mutex<Lists>,
    /// The named tokens that are not revoked, from both the file and the cluster's list. Expired
    /// tokens are included.
    listed: watch::Sender<Arc<TokenList>>,
    /// Why the last reload of the file failed. The previous list stays in use meanwhile.
    failure: Mutex<Option<String>>,
    /// True until the node has asked its peers which tokens were revoked while it was down. No
    /// named token is accepted until then.
    pub(super) is_behind: watch::Sender<bool>,
    /// The directory in which the cluster's list is stored, and the digest of the stored list.
    pub(super) stored: Mutex<Option<(PathBuf, u128)>>,
}

#[derive(Debug, Default)]
struct Lists {
    file: TokenList,
    cluster: Arc<ClusterTokens>,
    /// Digest of `cluster`. Nodes compare digests after each discovery round.
    digest: u128,
}

/// A valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ValidToken {
    pub(super) right: Right,
    /// The token's name, or `None` if the token is derived from a secret.
    pub(super) name: Option<String>,
    /// The token's hash, if the token can be revoked.
    pub(super) listed: Option<[u8; 32]>,
    /// The name prefixes that the token is limited to, or `None` if it is valid for any name.
    pub(super) prefixes: Option<Arc<[String]>>,
}

impl Tokens {
    /// Derives the built-in tokens from `secrets`, and reads the token file if there is one.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The message names the file.
    pub(super) fn open(secrets: &[ClusterSecret], file: Option<&str>) -> Result<Self, String> {
        let of =
            |secret: &ClusterSecret| Right::ALL.map(|right| (secret.token(right).hash(), right));
        let file = file.map(PathBuf::from);
        let stamp = file.as_deref().map(token_files_stamp);
        let list = file.as_deref().map_or_else(|| Ok(TokenList::default()), read)?;
        let tokens = Self {
            derived: secrets.iter().flat_map(of).collect(),
            file,
            stamp: Mutex::new(stamp),
            lists: Mutex::default(),
            listed: watch::Sender::default(),
            failure: Mutex::default(),
            is_behind: watch::Sender::new(false),
            stored: Mutex::default(),
        };
        tokens.apply_file_tokens(list);
        Ok(tokens)
    }

    /// Returns the fingerprints and names of the unrevoked named tokens, and the error from the
    /// last read of the file, if any. Returns `None` if there is neither a file nor a cluster list.
    pub(super) fn status(&self) -> Option<((String, String), Option<String>)> {
        let has_list = self.file.is_some() || !self.cluster_tokens_and_digest().0.is_empty();
        has_list
            .then(|| (self.listed.borrow().fingerprints_and_names(), self.failure.lock().clone()))
    }

    /// Returns the cluster's token list and its digest.
    pub(super) fn cluster_tokens_and_digest(&self) -> (Arc<ClusterTokens>, u128) {
        let lists = self.lists.lock();
        (Arc::clone(&lists.cluster), lists.digest)
    }

    /// Subscribes to changes of the list of named tokens. The expiry of a token is not a change.
    pub(super) fn subscribe_to_changes(&self) -> watch::Receiver<Arc<TokenList>> {
        self.listed.subscribe()
    }

    /// Returns all named tokens that are not revoked.
    pub(super) fn unrevoked_tokens(&self) -> ClusterTokens {
        ClusterTokens::from_parts(self.listed.borrow().entries.iter().cloned(), [])
    }

    /// Merges `more` into the cluster's list. This takes effect immediately, even if the list
    /// cannot be stored.
    pub(super) fn merge(&self, more: &ClusterTokens) {
        let mut lists = self.lists.lock();
        let cluster = lists.cluster.merged(more);
        let valid = cluster.merged_with_file(&lists.file);
        (lists.digest, lists.cluster) = (cluster.digest(), Arc::new(cluster));
        if valid != **self.listed.borrow() {
            self.listed.send_replace(Arc::new(valid));
        }
    }

    /// Applies the contents of `TOKENS_FILE`. Its tokens are valid only on this node, but its
    /// revocations apply to the whole cluster.
    fn apply_file_tokens(&self, file: TokenList) {
        let revoked = ClusterTokens::from_parts([], file.revoked.iter().copied());
        self.lists.lock().file = file;
        self.merge(&revoked);
    }

    /// Looks up a token that a caller presented. Returns `None` unless it is currently valid.
    pub(super) fn find(&self, shown: &str) -> Option<ValidToken> {
        let hash = Token::parse(shown).ok()?.hash();
        // Only hashes are compared, so timing reveals nothing about a token.
        let derived = self.derived.iter().find(|(known, _)| *known == hash);
        if let Some((_, right)) = derived {
            return Some(ValidToken { right: *right, name: None, listed: None, prefixes: None });
        }
        let list = self.listed.borrow();
        let entry = list.find(&hash, now_s()).filter(|_| !*self.is_behind.borrow())?;
        let name = Some(entry.name.clone());
        let prefixes = (!entry.prefixes.is_empty()).then(|| entry.prefixes.clone().into());
        Some(ValidToken { right: entry.right, name, listed: Some(hash), prefixes })
    }

    /// Waits until the token is no longer valid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_until_invalid(&self, known: &ValidToken) {
        let Some(hash) = known.listed else { return std::future::pending().await };
        let mut list = self.listed.subscribe();
        loop {
            let prefixes = known.prefixes.as_deref().unwrap_or_default();
            let time = match remaining_validity(
                &list.borrow_and_update(),
                &hash,
                known.right,
                prefixes,
                now_s(),
            ) {
                Validity::Nothing => return,
                Validity::AtLeast(time) => Some(time),
                Validity::Forever => None,
            };
            let over = async {
                match time {
                    Some(time) => tokio::time::sleep(time).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = over => {}
                changed = list.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns whether `TOKENS_FILE` is set.
    pub(super) const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reloads the file if it has changed. If it cannot be read, the old list stays in use. A
    /// missing file counts as empty.
    pub(super) fn reload_file_if_changed(&self) {
        let Some(file) = self.file.as_deref() else { return };
        let now = Some(token_files_stamp(file));
        if std::mem::replace(&mut *self.stamp.lock(), now) == now {
            return;
        }
        let is_gone = matches!(file.try_exists(), Ok(false));
        let read = if is_gone { Ok(TokenList::default()) } else { read(file) };
        *self.failure.lock() = read.as_ref().err().cloned();
        match read {
            Ok(list) => {
                tracing::info!(tokens = list.entries.len(), is_gone, "the list of tokens changed");
                self.apply_file_tokens(list);
            }
            Err(why) => tracing::error!("{why}; keeping the previous tokens"),
        }
    }
}

/// How long a token is still valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Validity {
    /// The token is no longer valid.
    Nothing,
    /// The token is valid for at least this long. The clock must then be checked again, because it
    /// may have been changed.
    AtLeast(Duration),
    /// The token does not expire, and is valid until it is revoked.
    Forever,
}

/// Returns the remaining validity at `now_s` of a token that was accepted with `right` and
/// `prefixes`.
fn remaining_validity(
    list: &TokenList,
    hash: &[u8; 32],
    right: Right,
    prefixes: &[String],
    now_s: u64,
) -> Validity {
    let same = |entry: &&Entry| entry.right == right && entry.prefixes == prefixes;
    let entry = list.find(hash, now_s).filter(same);
    match entry.map(|entry| entry.ends_s) {
        None => Validity::Nothing,
        Some(None) => Validity::Forever,
        Some(Some(end)) => Validity::AtLeast(
            Duration::from_secs(end.saturating_sub(now_s)).min(CLOCK_CHECK_INTERVAL),
        ),
    }
}

/// The modification time and size of the token file and of the prefix token file, for detecting
/// changes. `None` means that the file does not exist.
type Stamp = [Option<(SystemTime, u64)>; 2];

fn token_files_stamp(file: &Path) -> Stamp {
    [file, &prefix_tokens_file(file)].map(|file| {
        let data = std::fs::metadata(file).ok()?;
        Some((data.modified().ok()?, data.len()))
    })
}

/// Returns the path of the file with prefix-limited tokens. If `file` is a symlink, the result is
/// next to its target.
fn prefix_tokens_file(file: &Path) -> PathBuf {
    scoped_tokens_file(&file.canonicalize().unwrap_or_else(|_| file.to_owned()))
}

fn read(file: &Path) -> Result<TokenList, String> {
    let mut list = TokenList::default();
    read_into(&mut list, file)?;
    let limited = prefix_tokens_file(file);
    if limited.exists() {
        read_into(&mut list, &limited)?;
    }
    Ok(list)
}

fn read_into(list: &mut TokenList, file: &Path) -> Result<(), String> {
    let name = file.display();
    let failed = |why: &dyn std::fmt::Display| format!("TOKENS_FILE {name}: {why}");
    let missing = || {
        failed(&format!(
            "it does not exist: create it with the first token (`dsctl token create`), or empty \
             (`touch {name}`)"
        ))
    };
    let why = |error: Error| {
        if error.kind() == ErrorKind::NotFound { missing() } else { failed(&error) }
    };
    let size = std::fs::metadata(file).map_err(why)?.len();
    if size > FILE_MAX {
        return Err(failed(&format!("it has {size} bytes, the limit is {FILE_MAX}")));
    }
    let bytes = std::fs::read(file).map_err(|error| failed(&error))?;
    let text = dsync_core::text::decode(&bytes).map_err(|why| failed(&why))?;
    list.add(&text).map_err(|why| failed(&why))
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new cluster has no token file yet, so the error must say how to create one.
    #[test]
    fn missing_token_file_error_says_how_to_create_it() {
        let refused = Tokens::open(&[], Some("/nonexistent/tokens")).unwrap_err();
        assert!(refused.contains("touch /nonexistent/tokens"), "{refused}");
    }

    /// Expiry follows the wall clock, which can jump when it is set or the machine is suspended.
    /// One long sleep would miss such a jump.
    #[test]
    fn token_validity_follows_the_wall_clock_and_the_current_list() {
        let entry = |byte: u8, ends_s| Entry {
            right: Right::Writer,
            name: byte.to_string(),
            hash: [byte; 32],
            ends_s,
            prefixes: Vec::new(),
        };
        let entries = vec![entry(1, Some(1_000)), entry(2, None)];
        let list = TokenList { entries, revoked: Vec::new() };
        let at = |now_s| remaining_validity(&list, &[1; 32], Right::Writer, &[], now_s);
        assert_eq!(
            at(10),
            Validity::AtLeast(CLOCK_CHECK_INTERVAL),
            "an hour's sleep would miss a clock that is set"
        );
        assert_eq!(at(998), Validity::AtLeast(Duration::from_secs(2)));
        assert_eq!([at(1_000), at(90_000)], [Validity::Nothing; 2]);
        assert_eq!(
            remaining_validity(&list, &[2; 32], Right::Writer, &[], u64::MAX),
            Validity::Forever
        );
        // The token was recreated with another right, or removed.
        assert_eq!(remaining_validity(&list, &[2; 32], Right::Admin, &[], 0), Validity::Nothing);
        assert_eq!(remaining_validity(&list, &[3; 32], Right::Writer, &[], 0), Validity::Nothing);
    }
}
