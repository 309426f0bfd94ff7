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
const CLOCK: Duration = Duration::from_secs(5);
/// Maximum size of the file.
const FILE_MAX: u64 = 256 * 1024;

/// All access tokens of a node: those derived from the secrets, those shared by the cluster, and
/// those in `TOKENS_FILE`.
#[derive(Debug)]
pub(super) struct Tokens {
    derived: Vec<([u8; 32], Right)>,
    file: Option<PathBuf>,
    /// The state of the file before it was last read.
    stamp: Mutex<Option<Stamp>>,
    lists: Mutex<Lists>,
    /// The named tokens that are not revoked, from both the file and the cluster's list. Expired
    /// tokens are included.
    listed: watch::Sender<Arc<TokenList>>,
    /// Why the file cannot be read any more, so that an old list is used.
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
    /// Digest of `cluster`. Nodes compare digests after each round of greetings.
    digest: u128,
}

/// A valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ValidToken {
    pub(super) right: Right,
    /// The token's name, or `None` if the token is derived from a secret.
    pub(super) name: Option<String>,
    /// Its hash, if it can be revoked.
    pub(super) listed: Option<[u8; 32]>,
    /// It is only for names that begin with one of these texts; `None`: for all.
    pub(super) prefixes: Option<Arc<[String]>>,
}

impl Tokens {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// Why it is not valid, with its name.
    pub(super) fn open(secrets: &[ClusterSecret], file: Option<&str>) -> Result<Self, String> {
        let of =
            |secret: &ClusterSecret| Right::ALL.map(|right| (secret.token(right).hash(), right));
        let file = file.map(PathBuf::from);
        let stamp = file.as_deref().map(stamp);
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
        has_list.then(|| (self.listed.borrow().marks(), self.failure.lock().clone()))
    }

    /// Returns the cluster's token list and its digest.
    pub(super) fn cluster_tokens_and_digest(&self) -> (Arc<ClusterTokens>, u128) {
        let lists = self.lists.lock();
        (Arc::clone(&lists.cluster), lists.digest)
    }

    /// Subscribes to changes of the list of named tokens. The expiry of a token is not a change.
    pub(super) fn changes(&self) -> watch::Receiver<Arc<TokenList>> {
        self.listed.subscribe()
    }

    /// Returns all named tokens that are not revoked.
    pub(super) fn unrevoked_tokens(&self) -> ClusterTokens {
        ClusterTokens::of(self.listed.borrow().entries.iter().cloned(), [])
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
        let revoked = ClusterTokens::of([], file.revoked.iter().copied());
        self.lists.lock().file = file;
        self.merge(&revoked);
    }

    /// Finds a token.
    pub(super) fn find(&self, shown: &str) -> Option<ValidToken> {
        let hash = Token::parse(shown).ok()?.hash();
        // Only hashes are compared, so the duration reveals nothing about a token.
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

    /// Returns when the token is no longer valid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn revoked(&self, known: &ValidToken) {
        let Some(hash) = known.listed else { return std::future::pending().await };
        let mut list = self.listed.subscribe();
        loop {
            let prefixes = known.prefixes.as_deref().unwrap_or_default();
            let time = match what_is_left(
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
        let now = Some(stamp(file));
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
    /// It is not valid any more.
    Nothing,
    /// At least for this time; then the clock must be checked again, because it may have been
    /// changed.
    AtLeast(Duration),
    /// Until it is revoked: it does not expire.
    Forever,
}

/// The remaining validity of a token that was accepted with that right and for those names, at the time `now_s`.
fn what_is_left(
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
        Some(Some(end)) => {
            Validity::AtLeast(Duration::from_secs(end.saturating_sub(now_s)).min(CLOCK))
        }
    }
}

/// Modification time and size of both files, to detect changes; `None`: it does not exist.
type Stamp = [Option<(SystemTime, u64)>; 2];

fn stamp(file: &Path) -> Stamp {
    [file, &limited(file)].map(|file| {
        let data = std::fs::metadata(file).ok()?;
        Some((data.modified().ok()?, data.len()))
    })
}

/// The file with the tokens for some names. It lies beside the real file, if `file` is a link.
fn limited(file: &Path) -> PathBuf {
    scoped_tokens_file(&file.canonicalize().unwrap_or_else(|_| file.to_owned()))
}

fn read(file: &Path) -> Result<TokenList, String> {
    let mut list = TokenList::default();
    read_into(&mut list, file)?;
    let limited = limited(file);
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

    /// As it is for a new cluster.
    #[test]
    fn a_missing_file_is_to_be_created() {
        let refused = Tokens::open(&[], Some("/nonexistent/tokens")).unwrap_err();
        assert!(refused.contains("touch /nonexistent/tokens"), "{refused}");
    }

    /// A clock that is set, or a machine that slept, ends a token as time does: what was slept for says
    /// nothing.
    #[test]
    fn a_token_ends_when_the_clock_says_so() {
        let entry = |byte: u8, ends_s| Entry {
            right: Right::Writer,
            name: byte.to_string(),
            hash: [byte; 32],
            ends_s,
            prefixes: Vec::new(),
        };
        let entries = vec![entry(1, Some(1_000)), entry(2, None)];
        let list = TokenList { entries, revoked: Vec::new() };
        let at = |now_s| what_is_left(&list, &[1; 32], Right::Writer, &[], now_s);
        assert_eq!(
            at(10),
            Validity::AtLeast(CLOCK),
            "an hour's sleep would miss a clock that is set"
        );
        assert_eq!(at(998), Validity::AtLeast(Duration::from_secs(2)));
        assert_eq!([at(1_000), at(90_000)], [Validity::Nothing; 2]);
        assert_eq!(what_is_left(&list, &[2; 32], Right::Writer, &[], u64::MAX), Validity::Forever);
        // It was created again with another right, or removed.
        assert_eq!(what_is_left(&list, &[2; 32], Right::Admin, &[], 0), Validity::Nothing);
        assert_eq!(what_is_left(&list, &[3; 32], Right::Writer, &[], 0), Validity::Nothing);
    }
}
