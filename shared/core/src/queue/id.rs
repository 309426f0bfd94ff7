//! Ids of jobs and of their deliveries.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::settle::truncate_at_char_boundary;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Parsed;

/// Maximum length of an id in bytes.
pub const ID_MAX: usize = 128;

/// The text between the original id and the number in the id of a renamed dead letter.
pub(super) const RENAMED: &str = "~dead-";
/// The moduli of [`hash_renamed`]: the four largest primes below 2^32.
pub(super) const PRIMES: [u32; 4] = [4_294_967_291, 4_294_967_279, 4_294_967_231, 4_294_967_197];

/// Hashes the id of a renamed dead letter. The Redis scripts create such ids, and Lua has no 64-bit
/// integers for XXH3, so the hash is the text as one number, modulo each of four primes.
fn hash_renamed(text: &str) -> u128 {
    PRIMES.into_iter().map(u64::from).fold(0, |bits, prime| {
        let rest = text.bytes().fold(1, |rest, byte| (rest * 256 + u64::from(byte)) % prime);
        bits << 32 | u128::from(rest)
    })
}

fn strip_renamed_suffix(text: &str) -> Option<&str> {
    let start = text.trim_end_matches(|c: char| c.is_ascii_digit());
    start.strip_suffix(RENAMED).filter(|_| start.len() < text.len())
}

/// Id of a job: 1 to 128 bytes of UTF-8 without control characters or white space.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// The first eight bytes of the id, padded with zeros so that they sort like its text. A search
    /// among a million ids compares these, and avoids loading each text from memory.
    head: u64,
    /// The text is shared, because a queue stores each id in several indexes.
    text: Arc<str>,
}

/// Returns the number in the id of an awaited job's renamed dead letter. It depends only on the
/// generation, so that a waiter can find the dead letter. It is above all job numbers, and small
/// enough to be exact in Lua.
pub(super) const fn awaited_number(generation: u64) -> u64 {
    (1 << 48) + generation % (1 << 48)
}

impl JobId {
    /// Checks `text` and returns it as an id.
    ///
    /// # Errors
    /// `InvalidArgument` with the violated rule.
    pub fn parse(text: &str) -> Result<Self, Fault> {
        Self::check(text).map(|()| Self::from_text(text.into()))
    }

    fn from_text(text: Arc<str>) -> Self {
        let mut head = [0; 8];
        for (place, byte) in head.iter_mut().zip(text.bytes()) {
            *place = byte;
        }
        Self { head: u64::from_be_bytes(head), text }
    }

    fn check(text: &str) -> Result<(), Fault> {
        let bad = |why: &str| {
            let shown: String = text.chars().take(40).collect();
            Fault::new(Code::InvalidArgument, format!("job id {shown:?} {why}"))
                .hint("an id is 1 to 128 bytes of UTF-8 without control characters or spaces")
        };
        if text.is_empty() {
            return Err(bad("is empty"));
        }
        if text.len() > ID_MAX {
            return Err(bad(&format!("is {} bytes long", text.len())));
        }
        let is_plain = text.bytes().fold(true, |all, byte| all & byte.is_ascii_graphic());
        if !is_plain && text.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return Err(bad("contains a control character or a space"));
        }
        Ok(())
    }

    /// Creates an id from 128 random bits, formatted as 32 hexadecimal digits.
    pub fn random(bits: u128) -> Self {
        Self::from_text(format!("{bits:032x}").into())
    }

    /// Returns the id as a string.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the 16 bytes that represent the id in a store: the bits of a random id, or a hash of
    /// any other id.
    pub fn bits(&self) -> u128 {
        match self.random_bits() {
            Some(bits) => bits,
            None if self.is_renamed() => hash_renamed(&self.text),
            None => xxhash_rust::xxh3::xxh3_128(self.text.as_bytes()),
        }
    }

    /// Returns `ID~dead-NUMBER`, with the id shortened if the result would be too long.
    #[must_use]
    #[doc(hidden)]
    pub fn renamed(&self, number: u64) -> Self {
        let suffix = format!("{RENAMED}{number}");
        let start = truncate_at_char_boundary(&self.text, ID_MAX - suffix.len());
        Self::from_text(format!("{start}{suffix}").into())
    }

    /// Returns the id that the dead letter of an awaited job gets when it is renamed.
    pub(super) fn renamed_for_generation(&self, generation: u64) -> Self {
        self.renamed(awaited_number(generation))
    }

    /// Returns whether the id has the form that [`Self::renamed`] produces.
    #[doc(hidden)]
    pub fn is_renamed(&self) -> bool {
        strip_renamed_suffix(&self.text).is_some()
    }

    /// Returns the id without the suffixes that [`Self::renamed`] has added.
    #[doc(hidden)]
    pub fn original(&self) -> &str {
        let mut text = self.as_str();
        while let Some(start) = strip_renamed_suffix(text) {
            text = start;
        }
        text
    }

    /// Returns the bits that [`Self::random`] would format as this id, if there are any.
    pub(super) fn random_bits(&self) -> Option<u128> {
        let digits = <&[u8; 32]>::try_from(self.text.as_bytes()).ok()?;
        // Avoid branching on each digit, because the CPU cannot predict random digits.
        let mut bits = 0;
        let mut is_hex = true;
        for digit in digits {
            is_hex &= (digit.wrapping_sub(b'0') < 10) | (digit.wrapping_sub(b'a') < 6);
            bits = bits << 4 | u128::from(((digit & 15) + 9 * (digit >> 6)) & 15);
        }
        is_hex.then_some(bits)
    }
}

impl TryFrom<String> for JobId {
    type Error = Fault;
    fn try_from(text: String) -> Result<Self, Fault> {
        Self::parse(&text)
    }
}

impl From<JobId> for String {
    fn from(id: JobId) -> Self {
        id.as_str().to_owned()
    }
}

impl Serialize for JobId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_string(Parsed(Self::parse))
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JobId").field(&self.text).finish()
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Identifies one delivery of a job, written as `ID:TOKEN`. Once its lease is lost, a receipt stays
/// stale, because the tokens of a queue increase and are never reused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Receipt {
    /// The id of the delivered job.
    pub id: JobId,
    /// The fencing token of the delivery.
    pub token: u64,
}

impl Receipt {
    /// Parses `ID:TOKEN`.
    ///
    /// # Errors
    /// `InvalidArgument` with the violated rule.
    pub fn parse(text: &str) -> Result<Self, Fault> {
        let bad = || {
            let shown: String = text.chars().take(60).collect();
            Fault::new(Code::InvalidArgument, format!("{shown:?} is not a receipt"))
                .hint("a receipt is ID:TOKEN as `queue pop` printed it")
        };
        let (id, token) = text.rsplit_once(':').ok_or_else(bad)?;
        let token = token.parse().map_err(|_| bad())?;
        Ok(Self { id: JobId::parse(id).map_err(|_| bad())?, token })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.id, self.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_of_32_lowercase_hex_digits_count_as_random() {
        for bits in [0, 0x0123_4567_89ab_cdef_fedc_ba98_7654_3210, u128::MAX] {
            assert_eq!(JobId::random(bits).bits(), bits);
        }
        for last in ["", "00", "/", ":", "`", "g", "A", "+"] {
            let id = JobId::parse(&format!("{}{last}", "0".repeat(31))).unwrap();
            assert_eq!(id.random_bits(), None, "{id}");
        }
    }

    #[test]
    fn receipts_round_trip_as_text_and_invalid_ones_are_rejected() {
        for text in ["a", "order:17", "übung", &"x".repeat(128)] {
            let receipt = Receipt { id: JobId::parse(text).unwrap(), token: u64::MAX };
            assert_eq!(Receipt::parse(&receipt.to_string()), Ok(receipt));
        }
        for text in ["", ":1", "a:", "a:x", "a", "a b:1", "a:-1", "a:18446744073709551616"] {
            assert!(Receipt::parse(text).is_err(), "{text}");
        }
        assert!(JobId::parse(&"x".repeat(129)).is_err());
    }

    #[test]
    fn ids_are_ordered_as_their_texts() {
        let texts = ["!", "a", "a!", "abcdefg", "abcdefgh", "abcdefgha", "abcdefgi", "b", "über"];
        assert!(texts.is_sorted());
        assert!(texts.map(|text| JobId::parse(text).unwrap()).is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn bits_returns_the_value_of_random_ids_and_hashes_other_ids() {
        let bits = 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef;
        assert_eq!(JobId::random(bits).bits(), bits);
        let upper = JobId::parse(&format!("{bits:032X}")).unwrap();
        assert_ne!(upper.bits(), bits, "another text is another id");
        assert_ne!(JobId::parse("1").unwrap().bits(), 1);
    }
}
