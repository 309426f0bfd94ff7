//! The access tokens managed by a cluster, and the set of revoked tokens of any origin.
//!
//! Both sets only grow, and a revocation overrides its token. So nodes can merge their lists
//! repeatedly and in any order, without a log or a clock, and a stale list cannot restore a revoked
//! token. The text format is the same as for [`TokenList`].

use std::collections::{BTreeMap, BTreeSet};

use super::tokens::{Entry, Revocation, TOKENS_MAX, TokenList, parse_revocation};

/// Maximum number of tokens and revocations combined. Together with `BYTES_MAX`, it keeps a list
/// small enough for one message.
const REVOKED_MAX: usize = 10_000;
/// Maximum total size of the token lines, whose length depends on the tokens' prefixes.
const BYTES_MAX: usize = 256 * 1024;

/// A node's list of tokens and revocations, or a part of that list. Two tokens can have the same
/// name if they were created concurrently.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterTokens {
    entries: BTreeMap<Revocation, Entry>,
    revoked: BTreeSet<Revocation>,
    creations: BTreeMap<Revocation, Creation>,
}

/// Records when and by whom a token was created. Stored as a comment line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Creation {
    /// The creation time, in seconds since the Unix epoch.
    pub at_s: u64,
    /// The name of the creator's token, or `None` for the admin token derived from the cluster
    /// secret.
    pub by: Option<String>,
}

impl Creation {
    fn format_line(&self, token: Revocation) -> String {
        let Self { at_s, by } = self;
        format!("# created {token:032x} {at_s} {}\n", by.as_deref().unwrap_or("*"))
    }

    fn parse(line: &str) -> Option<(Revocation, Self)> {
        let words: Vec<&str> = line.strip_prefix("# created ")?.splitn(3, ' ').collect();
        let [token, at_s, by] = words[..] else { return None };
        let by = super::check_name(by).is_ok().then(|| by.to_owned());
        Some((Revocation::from_str_radix(token, 16).ok()?, Self { at_s: at_s.parse().ok()?, by }))
    }
}

impl ClusterTokens {
    /// Creates a list from tokens and revocations.
    pub fn from_parts(
        entries: impl IntoIterator<Item = Entry>,
        revoked: impl IntoIterator<Item = Revocation>,
    ) -> Self {
        let mut list = Self { revoked: revoked.into_iter().collect(), ..Self::default() };
        entries.into_iter().for_each(|entry| list.add(entry));
        list
    }

    /// Adds creation records for tokens in this list.
    #[must_use]
    pub fn with_creation_records(
        mut self,
        all: impl IntoIterator<Item = (Revocation, Creation)>,
    ) -> Self {
        for (token, creation) in all {
            // Keep the earliest record, so that the order of merges does not matter.
            if self.entries.contains_key(&token)
                && self.creations.get(&token).is_none_or(|old| creation < *old)
            {
                self.creations.insert(token, creation);
            }
        }
        self
    }

    /// Returns the creation record of a token, or `None` if it came from a file or an older
    /// version.
    pub fn creation(&self, entry: &Entry) -> Option<&Creation> {
        self.creations.get(&entry.revocation_id())
    }

    fn add(&mut self, entry: Entry) {
        let id = entry.revocation_id();
        // Two entries for the same token differ only if a list was edited. Break the tie
        // deterministically, so that all nodes keep the same entry.
        let wins = self.entries.get(&id).is_none_or(|old| entry.format_line() < old.format_line());
        if wins && !self.revoked.contains(&id) {
            self.entries.insert(id, entry);
        }
    }

    /// Parses the text of a list.
    ///
    /// # Errors
    /// Returns the number of the first invalid line, and the reason why it is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.starts_with('#'));
        let entries = lines
            .map(|(at, line)| Entry::parse(line).map_err(|why| format!("line {}: {why}", at + 1)));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>()?;
        Ok(Self::from_parts(entries, text.lines().filter_map(parse_revocation))
            .with_creation_records(text.lines().filter_map(Creation::parse)))
    }

    /// Serializes the list. Equal lists produce identical text.
    pub fn serialize_text(&self) -> String {
        let mut text = self.format_token_list();
        text.extend(self.creations.iter().map(|(token, creation)| creation.format_line(*token)));
        text
    }

    fn format_token_list(&self) -> String {
        let revoked = self.revoked.iter().copied().collect();
        TokenList { entries: self.entries().cloned().collect(), revoked }.serialize_text()
    }

    /// Serializes a list that revokes `tokens`. It also includes their entries, so that the audit
    /// log can show their names.
    pub fn revocation_text(tokens: &[&Entry]) -> String {
        let revoked = tokens.iter().map(|token| token.revocation_id()).collect();
        TokenList { entries: tokens.iter().copied().cloned().collect(), revoked }.serialize_text()
    }

    /// Summarizes up to ten creations and revocations in a serialized list, for the audit log.
    pub fn summary(text: &str) -> String {
        let list = Self::parse(text).unwrap_or_default();
        let listed: Vec<Entry> = text.lines().filter_map(|line| Entry::parse(line).ok()).collect();
        let created = list.entries().map(|entry| format!("create {}", entry.name));
        let revoked = list.revoked.iter().map(|id| {
            match listed.iter().find(|entry| entry.revocation_id() == *id) {
                Some(entry) => format!("revoke {}", entry.name),
                None => format!("revoke {:08x}", id >> 96),
            }
        });
        created.chain(revoked).take(10).collect::<Vec<_>>().join(", ")
    }

    /// Returns a hash of the tokens and revocations.
    pub fn digest(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(self.format_token_list().as_bytes())
    }

    /// Returns the tokens that are not revoked, including expired ones.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Returns a copy that contains only the revocations, and therefore grants no access.
    #[must_use]
    pub fn only_revocations(&self) -> Self {
        Self::from_parts([], self.revoked.iter().copied())
    }

    /// Returns whether the list has neither tokens nor revocations.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.revoked.is_empty()
    }

    /// Returns the union of both lists, excluding tokens that either list revokes.
    #[must_use]
    pub fn merged(&self, other: &Self) -> Self {
        let entries = self.entries().chain(other.entries()).cloned();
        Self::from_parts(entries, self.revoked.union(&other.revoked).copied())
            .with_creation_records(
                self.creations.clone().into_iter().chain(other.creations.clone()),
            )
    }

    /// Merges this list with the contents of `TOKENS_FILE`, and returns the tokens that are not
    /// revoked.
    pub fn merged_with_file(&self, file: &TokenList) -> TokenList {
        let all = self
            .merged(&Self::from_parts(file.entries.iter().cloned(), file.revoked.iter().copied()));
        TokenList { entries: all.entries.into_values().collect(), revoked: Vec::new() }
    }

    /// Checks the size limits after a client has changed the list from `before`. Lists received
    /// from other nodes are not checked, because all nodes must converge even after concurrent
    /// changes.
    ///
    /// # Errors
    /// Returns a message that names the exceeded limit.
    pub fn check_size_limits(&self, before: &Self) -> Result<(), String> {
        let bytes: usize = self.entries().map(|entry| entry.format_line().len()).sum();
        let tokens = self.entries.len();
        let revoked = self.revoked.len();
        if self.has_tokens_not_in(before) && (tokens > TOKENS_MAX || bytes > BYTES_MAX) {
            return Err(format!(
                "a cluster can have at most {TOKENS_MAX} tokens, with a total size of {BYTES_MAX} \
                 bytes: revoke expired or unused tokens"
            ));
        }
        // Count live tokens too, so that there is always capacity to revoke them.
        if tokens + revoked > REVOKED_MAX.max(before.entries.len() + before.revoked.len()) {
            return Err(format!(
                "a cluster can have at most {REVOKED_MAX} tokens, including revoked ones: use \
                 TOKENS_FILE"
            ));
        }
        Ok(())
    }

    /// Returns whether this list contains a token that `other` does not.
    fn has_tokens_not_in(&self, other: &Self) -> bool {
        self.entries.keys().any(|id| !other.entries.contains_key(id))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::Right;

    fn entry(number: u16, right: Right) -> Entry {
        let mut hash = [0; 32];
        hash[..2].copy_from_slice(&number.to_be_bytes());
        Entry { right, name: "ci".to_owned(), hash, ends_s: None, prefixes: Vec::new() }
    }

    fn revocations(numbers: impl IntoIterator<Item = u16>) -> Vec<Revocation> {
        numbers.into_iter().map(|number| entry(number, Right::Reader).revocation_id()).collect()
    }

    fn any_list() -> impl Strategy<Value = ClusterTokens> {
        let token =
            (0..6_u16, prop::sample::select(&Right::ALL[..])).prop_map(|(n, r)| entry(n, r));
        (prop::collection::vec(token, 0..5), prop::collection::vec(0..6_u16, 0..3))
            .prop_map(|(entries, revoked)| ClusterTokens::from_parts(entries, revocations(revoked)))
    }

    proptest! {
        #[test]
        fn merging_is_order_independent_and_round_trips_through_text(a in any_list(), b in any_list(), c in any_list()) {
            let all = a.merged(&b).merged(&c);
            prop_assert_eq!(&c.merged(&a).merged(&b.merged(&a)), &all);
            prop_assert_eq!(&ClusterTokens::parse(&all.serialize_text()).unwrap(), &all);
            prop_assert!(all.entries().all(|one| !a.revoked.contains(&one.revocation_id())));
        }
    }

    #[test]
    fn stale_token_file_does_not_restore_a_revoked_token() {
        let old = TokenList { entries: vec![entry(1, Right::Admin)], revoked: Vec::new() };
        assert_eq!(ClusterTokens::default().merged_with_file(&old), old);
        assert_eq!(
            ClusterTokens::from_parts([], revocations([1])).merged_with_file(&old).entries,
            []
        );
    }

    #[test]
    fn only_revocations_revokes_tokens_and_grants_none() {
        let saved = ClusterTokens::from_parts([entry(2, Right::Admin)], revocations([1]));
        let file = TokenList { entries: vec![entry(1, Right::Admin)], revoked: Vec::new() };
        assert_eq!(saved.only_revocations().merged_with_file(&file).entries, []);
    }

    #[test]
    fn full_list_rejects_new_tokens_but_accepts_revocations() {
        let tokens = |numbers: std::ops::Range<u16>| numbers.map(|n| entry(n, Right::Reader));
        for full in [
            ClusterTokens::from_parts(tokens(0..1_000), []),
            ClusterTokens::from_parts(tokens(0..1), revocations(1..10_000)),
        ] {
            let with = |more| full.merged(&more).check_size_limits(&full);
            assert!(with(ClusterTokens::from_parts(tokens(20_000..20_001), [])).is_err());
            assert_eq!(with(ClusterTokens::from_parts([], revocations([0]))), Ok(()));
        }
    }
}
