//! The tokens that belong to a cluster, and the revocations of any token.
//!
//! Both sets only grow, and a revocation wins. So nodes can merge their lists in any order and as often as they like,
//! without a log or a clock, and no old list brings a token back. The text is that of [`TokenList`].

use std::collections::{BTreeMap, BTreeSet};

use super::tokens::{Entry, Revocation, TOKENS_MAX, TokenList, revocation_in};

/// Maximum number of revocations. With the limit below, a whole list fits in one message.
const REVOKED_MAX: usize = 10_000;
/// Maximum size of the lines of the tokens, which grows with their prefixes.
const BYTES_MAX: usize = 256 * 1024;

/// The list of one node, or a part of one. Two tokens have one name if they were created at the same time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterTokens {
    entries: BTreeMap<Revocation, Entry>,
    revoked: BTreeSet<Revocation>,
    creations: BTreeMap<Revocation, Creation>,
}

/// When a token was created, and with which token. It is stored as a comment, which older nodes skip.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Creation {
    /// Seconds since 1970.
    pub at_s: u64,
    /// The name of the creating token; `None` for the admin token of the secret.
    pub by: Option<String>,
}

impl Creation {
    fn line(&self, token: Revocation) -> String {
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
    /// A list of these tokens and revocations.
    pub fn of(
        entries: impl IntoIterator<Item = Entry>,
        revoked: impl IntoIterator<Item = Revocation>,
    ) -> Self {
        let mut list = Self { revoked: revoked.into_iter().collect(), ..Self::default() };
        entries.into_iter().for_each(|entry| list.add(entry));
        list
    }

    /// Records how tokens of this list were created.
    #[must_use]
    pub fn with_creations(mut self, all: impl IntoIterator<Item = (Revocation, Creation)>) -> Self {
        for (token, creation) in all {
            // The earliest one wins, so that the order of merges does not matter.
            if self.entries.contains_key(&token)
                && self.creations.get(&token).is_none_or(|old| creation < *old)
            {
                self.creations.insert(token, creation);
            }
        }
        self
    }

    /// How a token was created; `None` for one from a file or an older version.
    pub fn creation(&self, entry: &Entry) -> Option<&Creation> {
        self.creations.get(&entry.revocation())
    }

    fn add(&mut self, entry: Entry) {
        let id = entry.revocation();
        // Only an edited list has other terms for the same token. All nodes must choose alike.
        let wins = self.entries.get(&id).is_none_or(|old| entry.line() < old.line());
        if wins && !self.revoked.contains(&id) {
            self.entries.insert(id, entry);
        }
    }

    /// Parses the text of a list.
    ///
    /// # Errors
    /// The first invalid line, with its number.
    pub fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.starts_with('#'));
        let entries = lines
            .map(|(at, line)| Entry::parse(line).map_err(|why| format!("line {}: {why}", at + 1)));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>()?;
        Ok(Self::of(entries, text.lines().filter_map(revocation_in))
            .with_creations(text.lines().filter_map(Creation::parse)))
    }

    /// The text, which is the same for equal lists.
    pub fn print(&self) -> String {
        let mut text = self.print_tokens();
        text.extend(self.creations.iter().map(|(token, creation)| creation.line(*token)));
        text
    }

    fn print_tokens(&self) -> String {
        let revoked = self.revoked.iter().copied().collect();
        TokenList { entries: self.entries().cloned().collect(), revoked }.print()
    }

    /// The text that revokes these tokens. It lists them too, so that the audit log can name them.
    pub fn revoking(tokens: &[&Entry]) -> String {
        let revoked = tokens.iter().map(|token| token.revocation()).collect();
        TokenList { entries: tokens.iter().copied().cloned().collect(), revoked }.print()
    }

    /// Describes the first changes in the text of a list, for the audit log.
    pub fn summary(text: &str) -> String {
        let list = Self::parse(text).unwrap_or_default();
        let listed: Vec<Entry> = text.lines().filter_map(|line| Entry::parse(line).ok()).collect();
        let created = list.entries().map(|entry| format!("create {}", entry.name));
        let revoked = list.revoked.iter().map(|id| {
            match listed.iter().find(|entry| entry.revocation() == *id) {
                Some(entry) => format!("revoke {}", entry.name),
                None => format!("revoke {:08x}", id >> 96),
            }
        });
        created.chain(revoked).take(10).collect::<Vec<_>>().join(", ")
    }

    /// A hash of the tokens and revocations, which older nodes compute alike.
    pub fn digest(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(self.print_tokens().as_bytes())
    }

    /// The tokens that are not revoked, including expired ones.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// The list without its tokens, which lets nobody in.
    #[must_use]
    pub fn only_revocations(&self) -> Self {
        Self::of([], self.revoked.iter().copied())
    }

    /// Whether it has neither tokens nor revocations.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.revoked.is_empty()
    }

    /// Both lists as one.
    #[must_use]
    pub fn merged(&self, other: &Self) -> Self {
        let entries = self.entries().chain(other.entries()).cloned();
        Self::of(entries, self.revoked.union(&other.revoked).copied())
            .with_creations(self.creations.clone().into_iter().chain(other.creations.clone()))
    }

    /// The tokens of a node with this `TOKENS_FILE`.
    pub fn with_file(&self, file: &TokenList) -> TokenList {
        let all =
            self.merged(&Self::of(file.entries.iter().cloned(), file.revoked.iter().copied()));
        TokenList { entries: all.entries.into_values().collect(), revoked: Vec::new() }
    }

    /// Checks the limits of a list that a client has changed from `before`. Nodes do not check each other's lists:
    /// they must agree, also after changes at the same time.
    ///
    /// # Errors
    /// The limit that is exceeded.
    pub fn check(&self, before: &Self) -> Result<(), String> {
        let bytes: usize = self.entries().map(|entry| entry.line().len()).sum();
        let (tokens, revoked) = (self.entries.len(), self.revoked.len());
        if self.has_more_than(before) && (tokens > TOKENS_MAX || bytes > BYTES_MAX) {
            return Err(format!(
                "a cluster has at most {TOKENS_MAX} tokens, of {BYTES_MAX} bytes together: revoke \
                 some, such as expired ones"
            ));
        }
        // Each token keeps a place for its revocation.
        if tokens + revoked > REVOKED_MAX.max(before.entries.len() + before.revoked.len()) {
            return Err(format!(
                "a cluster has at most {REVOKED_MAX} tokens, including revoked ones: use TOKENS_FILE"
            ));
        }
        Ok(())
    }

    /// Whether it has a token that the other list lacks.
    pub fn has_more_than(&self, other: &Self) -> bool {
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
        numbers.into_iter().map(|number| entry(number, Right::Reader).revocation()).collect()
    }

    fn any_list() -> impl Strategy<Value = ClusterTokens> {
        let token =
            (0..6_u16, prop::sample::select(&Right::ALL[..])).prop_map(|(n, r)| entry(n, r));
        (prop::collection::vec(token, 0..5), prop::collection::vec(0..6_u16, 0..3))
            .prop_map(|(entries, revoked)| ClusterTokens::of(entries, revocations(revoked)))
    }

    proptest! {
        #[test]
        fn nodes_agree_in_any_order(a in any_list(), b in any_list(), c in any_list()) {
            let all = a.merged(&b).merged(&c);
            prop_assert_eq!(&c.merged(&a).merged(&b.merged(&a)), &all);
            prop_assert_eq!(&ClusterTokens::parse(&all.print()).unwrap(), &all);
            prop_assert!(all.entries().all(|one| !a.revoked.contains(&one.revocation())));
        }
    }

    #[test]
    fn an_old_file_brings_no_token_back() {
        let old = TokenList { entries: vec![entry(1, Right::Admin)], revoked: Vec::new() };
        assert_eq!(ClusterTokens::default().with_file(&old), old);
        assert_eq!(ClusterTokens::of([], revocations([1])).with_file(&old).entries, []);
    }

    #[test]
    fn the_revocations_of_a_list_end_tokens_and_bring_none() {
        let saved = ClusterTokens::of([entry(2, Right::Admin)], revocations([1]));
        let file = TokenList { entries: vec![entry(1, Right::Admin)], revoked: Vec::new() };
        assert_eq!(saved.only_revocations().with_file(&file).entries, []);
    }

    #[test]
    fn a_full_list_takes_no_token_but_the_revocation_of_each() {
        let tokens = |numbers: std::ops::Range<u16>| numbers.map(|n| entry(n, Right::Reader));
        for full in [
            ClusterTokens::of(tokens(0..1_000), []),
            ClusterTokens::of(tokens(0..1), revocations(1..10_000)),
        ] {
            let with = |more| full.merged(&more).check(&full);
            assert!(with(ClusterTokens::of(tokens(20_000..20_001), [])).is_err());
            assert_eq!(with(ClusterTokens::of([], revocations([0]))), Ok(()));
        }
    }
}
