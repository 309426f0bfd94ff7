//! Storage for the receipts of acknowledged jobs whose ids are not remembered, and for the ids that
//! were acknowledged before format 7. `recent.rs` has the later ones.

use std::cmp::Ordering;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::id::JobId;
use crate::collections::tree::Slot;
use crate::limits::memory::{SHARED, allocation_size};

/// Estimated bytes that one id uses in the tree and in the expiry index.
const BASE_BYTES: u64 = 100;

/// The data that is stored with the id of an acknowledged job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AckedId {
    /// The token of the receipt. `ends.rs` uses the highest bit as a flag.
    pub(super) token: u64,
    pub(super) until_ms: u64,
}

impl Slot<Self> for AckedId {
    fn make_mut(&mut self) -> &mut Self {
        self
    }

    fn into_value(self) -> Self {
        self
    }
}

/// A compact [`JobId`] that stores random ids as bits instead of text. It sorts and serializes
/// exactly like a `JobId`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DoneId {
    /// The upper and lower 64 bits. A single `u128` would double the alignment.
    Random(u64, u64),
    Chosen(JobId),
}

impl From<&JobId> for DoneId {
    fn from(id: &JobId) -> Self {
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
        let random = |bits: u128| Self::Random(half(bits >> 64), half(bits));
        id.random_bits().map_or_else(|| Self::Chosen(id.clone()), random)
    }
}

/// Formats a random id as 32 hexadecimal digits.
fn hex_digits(upper: u64, lower: u64) -> [u8; 32] {
    let bits = u128::from(upper) << 64 | u128::from(lower);
    std::array::from_fn(|at| {
        let digit = (bits >> (124 - 4 * at)).to_le_bytes()[0] & 15;
        digit + if digit < 10 { b'0' } else { b'a' - 10 }
    })
}

impl DoneId {
    /// Returns the bytes of memory needed to remember this id.
    pub(super) fn memory(&self) -> u64 {
        match self {
            Self::Random(..) => BASE_BYTES,
            Self::Chosen(id) => BASE_BYTES + allocation_size(SHARED + id.as_str().len()),
        }
    }
}

impl Ord for DoneId {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Random(a, b), Self::Random(c, d)) => (a, b).cmp(&(c, d)),
            (Self::Chosen(one), Self::Chosen(other)) => one.cmp(other),
            (Self::Random(a, b), Self::Chosen(id)) => {
                hex_digits(*a, *b).as_slice().cmp(id.as_str().as_bytes())
            }
            (Self::Chosen(_), Self::Random(..)) => other.cmp(self).reverse(),
        }
    }
}

impl PartialOrd for DoneId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for DoneId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Random(a, b) => to.serialize_str(&String::from_utf8_lossy(&hex_digits(*a, *b))),
            Self::Chosen(id) => id.serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for DoneId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        JobId::deserialize(from).map(|id| Self::from(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn done_id_sorts_and_serializes_like_job_id() {
        let random = [0, 9, 10, 1 << 64, 0xa << 124, 0x0123_4567_89ab_cdef << 60, u128::MAX];
        let chosen = ["!", "0", "00000000000000000000000000000009x", "9", "A", "a", "a1", "ü"];
        let all = random.map(JobId::random).into_iter();
        let all: Vec<_> = all.chain(chosen.map(|text| JobId::parse(text).unwrap())).collect();
        for one in &all {
            let bytes = postcard::to_allocvec(one).unwrap();
            assert_eq!(postcard::to_allocvec(&DoneId::from(one)).unwrap(), bytes);
            assert_eq!(postcard::from_bytes(&bytes), Ok(DoneId::from(one)));
            for other in &all {
                assert_eq!(DoneId::from(one).cmp(&other.into()), one.cmp(other), "{one} {other}");
            }
        }
        assert_eq!(size_of::<DoneId>(), size_of::<JobId>());
    }
}
