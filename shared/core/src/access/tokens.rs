//! The format of `TOKENS_FILE`, which lists named client tokens.
//!
//! ```text
//! # right  name       sha-256 of the token, hexadecimal   ends (s since 1970)
//! writer   ci         9f86d081884c7d65…                   1830297600
//! monitor  prometheus 60303ae22b998861…                   never
//! ```
//! Tokens that are limited to name prefixes are stored in a second file ([`scoped_tokens_file`]).
//! The last field lists the prefixes:
//! ```text
//! writer   web        ef2d127de37b942b…                   never      web/,mails
//! ```
//! A revocation stores the first half of the token's hash, in a comment line:
//! ```text
//! # revoked 9f86d081884c7d659a2feaa0c55ad015
//! ```

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::Right;
use crate::text::{NotText, line_content};

/// Name of a reported setting: fingerprints of the named tokens that the node accepts.
pub const TOKENS_LISTED: &str = "TOKENS_FILE listed";
/// Name of a reported setting: the names of the tokens in [`TOKENS_LISTED`], in the same order.
pub const TOKENS_NAMED: &str = "TOKENS_FILE names";
/// Name of a reported setting: why the node could not read `TOKENS_FILE` last time, and still uses
/// the old list.
pub const TOKENS_FAILURE: &str = "TOKENS_FILE failure";

/// A named token. Only its hash is stored, so the token cannot be recovered from the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The permission level that the token grants.
    pub right: Right,
    /// Name of the token, for humans.
    pub name: String,
    /// The SHA-256 hash of the token.
    pub hash: [u8; 32],
    /// The expiry time in seconds since the Unix epoch, or `None` if the token never expires.
    pub ends_s: Option<u64>,
    /// The name prefixes that the token is limited to. If empty, the token applies to all names.
    pub prefixes: Vec<String>,
}

/// The tokens of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenList {
    /// The tokens, in the order in which the file lists them.
    pub entries: Vec<Entry>,
    /// The tokens that were revoked, oldest first.
    pub revoked: Vec<Revocation>,
}

/// The id by which a token is revoked: the first half of its hash.
pub type Revocation = u128;

/// The prefix of a revocation line.
const REVOKED: &str = "# revoked ";
/// Maximum number of revocations kept in a file. Older ones are dropped, on the assumption that the
/// nodes have stored them by then.
const REVOKED_IN_FILE: usize = 1_000;
/// Maximum number of tokens in a list: each is compared with the token of a caller.
pub(super) const TOKENS_MAX: usize = 1_000;
/// Maximum length of a token name, in bytes.
const NAME_MAX: usize = 64;
/// Length of the prefix of a hash that identifies a token in reports.
const MARK_BYTES: usize = 4;

/// The path of the file with the prefix-scoped tokens, next to the main token file.
pub fn scoped_tokens_file(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".limited");
    name.into()
}

impl TokenList {
    /// Parses the text of a file.
    ///
    /// # Errors
    /// Returns the number of the first invalid line and the reason, or reports too many tokens.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut list = Self::default();
        list.add(text)?;
        Ok(list)
    }

    /// Adds the tokens of another file.
    ///
    /// # Errors
    /// See [`Self::parse`].
    pub fn add(&mut self, text: &str) -> Result<(), String> {
        for (at, line) in text.lines().enumerate() {
            let line = line_content(line)
                .map_err(|cause| NotText { line: at + 1, cause }.to_string())?
                .trim();
            if line.is_empty() || line.starts_with('#') {
                self.revoked.extend(parse_revocation(line));
                continue;
            }
            let entry = Entry::parse(line).map_err(|why| format!("line {}: {why}", at + 1))?;
            if self.entries.iter().any(|other| other.name == entry.name) {
                return Err(format!("line {}: {} is listed twice", at + 1, entry.name));
            }
            self.entries.push(entry);
        }
        if self.entries.len() > TOKENS_MAX {
            return Err(format!("found {} tokens, the limit is {TOKENS_MAX}", self.entries.len()));
        }
        Ok(())
    }

    /// Removes and returns the token with this name, and records its revocation.
    pub fn revoke(&mut self, name: &str) -> Option<Entry> {
        let entry = self.entries.remove(self.entries.iter().position(|one| one.name == name)?);
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_IN_FILE - 1));
        self.revoked.push(entry.revocation_id());
        Some(entry)
    }

    /// Splits the list into unscoped and prefix-scoped tokens, which are stored in separate files.
    pub fn split_by_prefix_scope(&self) -> (Self, Self) {
        let (limited, all) =
            self.entries.iter().cloned().partition(|entry| !entry.prefixes.is_empty());
        let all = Self { entries: all, revoked: self.revoked.clone() };
        (all, Self { entries: limited, revoked: Vec::new() })
    }

    /// Formats the list as the text of a file.
    pub fn serialize_text(&self) -> String {
        let mut text = "# right  name  sha-256 of the token  ends (s since 1970)\n".to_owned();
        let revoked = self.revoked.iter().map(|one| format!("{REVOKED}{one:032x}"));
        for line in self.entries.iter().map(Entry::format_line).chain(revoked) {
            text.push_str(&line);
            text.push('\n');
        }
        text
    }

    /// Returns two space-separated lists: the sorted token fingerprints, and the token names in the
    /// same order. They show whether two token lists differ without revealing the tokens.
    pub fn fingerprints_and_names(&self) -> (String, String) {
        let mut all: Vec<_> =
            self.entries.iter().map(|one| (one.fingerprint(), &*one.name)).collect();
        all.sort();
        let (marks, names): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        (marks.join(" "), names.join(" "))
    }

    /// Returns the token with the given hash, unless it has expired. Every entry is compared in
    /// full, so that the timing does not reveal which one matched.
    pub fn find(&self, hash: &[u8; 32], now_s: u64) -> Option<&Entry> {
        let mut found = None;
        for entry in &self.entries {
            if constant_time_eq(&entry.hash, hash) {
                found = Some(entry);
            }
        }
        found.filter(|entry| entry.ends_s.is_none_or(|end| now_s < end))
    }
}

impl Entry {
    /// Fingerprint for [`TokenList::fingerprints_and_names`]: the right and the beginning of the hash.
    pub fn fingerprint(&self) -> String {
        let (beginning, _) = self.hash.split_at(MARK_BYTES);
        format!("{}:{}", self.right, hex(beginning))
    }

    /// Returns the id that identifies this token in a revocation.
    pub fn revocation_id(&self) -> Revocation {
        self.hash.first_chunk().map_or(0, |half| Revocation::from_be_bytes(*half))
    }

    pub(super) fn format_line(&self) -> String {
        let Self { right, name, hash, ends_s, prefixes } = self;
        let ends = ends_s.map_or_else(|| "never".to_owned(), |s| s.to_string());
        let limits = if prefixes.is_empty() { "" } else { " " };
        format!("{right} {name} {} {ends}{limits}{}", hex(hash), prefixes.join(","))
    }

    pub(super) fn parse(line: &str) -> Result<Self, String> {
        const FORM: &str = "a line must be: right name sha-256 end [prefix,prefix…]";
        let words: Vec<&str> = line.split_whitespace().collect();
        let [right, name, hash, ends, limits @ ..] = words.as_slice() else {
            return Err(FORM.to_owned());
        };
        let prefixes: Vec<String> = match limits {
            [] => Vec::new(),
            [limits] => limits.split(',').map(str::to_owned).collect(),
            [..] => return Err(FORM.to_owned()),
        };
        // An empty prefix would match every name.
        if prefixes.iter().any(String::is_empty) {
            return Err("one of the prefixes is empty".to_owned());
        }
        // The wrong word may be a token, so no message may contain it.
        let right =
            Right::parse(right).ok_or("the first word is not monitor, reader, writer or admin")?;
        check_name(name)?;
        let hash = parse_hex_hash(hash).ok_or("the hash is not 64 hexadecimal digits")?;
        let ends_s =
            match *ends {
                "never" => None,
                number => Some(number.parse().map_err(
                    |_| "the expiry is not a time: expected seconds since 1970, or never",
                )?),
            };
        Ok(Self { right, name: (*name).to_owned(), hash, ends_s, prefixes })
    }
}

pub(super) fn parse_revocation(line: &str) -> Option<Revocation> {
    let digits = line.strip_prefix(REVOKED).filter(|digits| digits.len() == 32)?;
    Revocation::from_str_radix(digits, 16).ok()
}

/// Checks the name of a token.
///
/// # Errors
/// Returns a message that states the naming rule.
pub fn check_name(name: &str) -> Result<(), String> {
    let letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'@');
    let good = !name.is_empty() && name.len() <= NAME_MAX && name.bytes().all(letter);
    let rule = "1 to 64 letters, digits, '.', '_', '-' and '@'";
    if good { Ok(()) } else { Err(format!("the name is not valid: {rule}")) }
}

fn constant_time_eq(a: &[u8; 32], b: &[u8; 32]) -> bool {
    a.iter().zip(b).fold(0, |differs, (x, y)| differs | (x ^ y)) == 0
}

/// Encodes bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        write!(text, "{byte:02x}").unwrap_or_default();
    }
    text
}

fn parse_hex_hash(text: &str) -> Option<[u8; 32]> {
    let digits: Vec<u8> = text
        .chars()
        .map(|c| c.to_digit(16).and_then(|d| u8::try_from(d).ok()))
        .collect::<Option<_>>()?;
    let bytes: Vec<u8> = digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect();
    if digits.len() == 64 { bytes.try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, byte: u8, ends_s: Option<u64>) -> Entry {
        let name = name.to_owned();
        let prefixes = Vec::new();
        Entry { right: Right::Writer, name, hash: [byte; 32], ends_s, prefixes }
    }

    #[test]
    fn token_list_round_trips_through_text() {
        let prefixes = vec!["web/".to_owned(), "mails".to_owned()];
        let limited = Entry { prefixes, ..entry("web", 1, None) };
        let entries = vec![entry("ci", 7, None), entry("bot@x", 255, Some(9)), limited];
        let list = TokenList { entries, revoked: vec![u128::MAX, 7] };
        assert_eq!(TokenList::parse(&list.serialize_text()), Ok(list));
    }

    #[test]
    fn token_is_found_by_exact_hash_until_it_expires() {
        let entries = vec![entry("a", 1, None), entry("b", 2, Some(100))];
        let list = TokenList { entries, revoked: Vec::new() };
        assert_eq!(list.find(&[1; 32], u64::MAX).map(|e| e.name.as_str()), Some("a"));
        assert!(list.find(&[2; 32], 99).is_some());
        assert!(list.find(&[2; 32], 100).is_none());
        let mut near = [1; 32];
        near[31] = 0;
        assert!(list.find(&near, 0).is_none());
    }

    #[test]
    fn invalid_lines_are_rejected_with_the_reason() {
        let hash = "0".repeat(64);
        for (text, words) in [
            ("writer ci".to_owned(), "line 1: a line must be"),
            (format!("\nboss ci {hash} never"), "line 2: the first word"),
            (format!("writer c/i {hash} never"), "the name is not valid"),
            (format!("writer ci {} never", "0".repeat(63)), "64 hexadecimal digits"),
            (format!("writer ci {}é never", "0".repeat(62)), "64 hexadecimal digits"),
            (format!("writer ci {hash} tomorrow"), "is not a time"),
            (format!("writer ci {hash} never a,,b"), "prefixes is empty"),
            (format!("writer ci {hash} never a b"), "a line must be"),
            (format!("writer ci {hash} never\nreader ci {hash} never"), "listed twice"),
        ] {
            let error = TokenList::parse(&text).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn lines_may_end_in_lf_or_crlf_but_not_in_a_bare_cr() {
        let hash = "0".repeat(64);
        let text = format!("# tokens\nwriter ci {hash} never\nreader web {hash} never\n");
        for ending in ["\n", "\r\n"] {
            let list = TokenList::parse(&text.replace('\n', ending)).unwrap();
            assert_eq!(list.entries.len(), 2, "{ending:?}");
        }
        let error = TokenList::parse(&text.replace('\n', "\r")).unwrap_err();
        assert!(error.starts_with("line 1: the line contains a carriage return"), "{error}");
    }

    #[test]
    fn parse_errors_never_quote_a_possible_token() {
        let token = "dsync-writer-aHVudGVyMg/";
        let hash = "0".repeat(64);
        for line in [
            format!("{token} ci {hash} never"),
            format!("writer {token} {hash} never"),
            format!("writer ci {token} never"),
            format!("writer ci {hash} {token}"),
        ] {
            let error = TokenList::parse(&line).unwrap_err();
            assert!(!error.contains("aHVudGVyMg"), "{error}");
        }
    }

    #[test]
    fn fingerprints_depend_on_rights_but_not_on_order() {
        let a = entry("a", 1, None);
        let b = entry("b", 2, Some(9));
        let list = |entries: Vec<Entry>| {
            TokenList { entries, revoked: Vec::new() }.fingerprints_and_names().0
        };
        assert_eq!(list(vec![a.clone(), b.clone()]), "writer:01010101 writer:02020202");
        assert_eq!(list(vec![b.clone(), a.clone()]), list(vec![a.clone(), b]));
        assert_ne!(list(vec![Entry { right: Right::Admin, ..a.clone() }]), list(vec![a]));
        assert_eq!(list(Vec::new()), "");
    }
}
