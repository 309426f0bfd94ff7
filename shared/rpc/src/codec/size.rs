//! Estimates the memory that a decoded message uses, which can be thirty times its encoded length.

use postcard::de_flavors::{self, Slice};
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The estimated memory overhead of each number, string length and string body, in addition to its
/// encoded bytes.
const FIELD_BYTES: usize = 16;

/// The size of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// The encoded length of the message.
    pub bytes: usize,
    /// The estimated memory that the message uses in addition to `bytes`.
    pub overhead: usize,
}

impl Size {
    /// Measures a message without encoding it.
    pub fn of(message: &impl Serialize) -> Self {
        postcard::serialize_with_flavor(message, Self::default()).unwrap_or_default()
    }

    /// Returns the estimated size of the message in memory.
    pub const fn memory_bytes(self) -> usize {
        self.bytes + self.overhead
    }
}

impl Flavor for Size {
    type Output = Self;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.bytes = self.bytes.wrapping_add(data.len());
        self.overhead = self.overhead.wrapping_add(FIELD_BYTES);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, _: u8) -> postcard::Result<()> {
        self.bytes = self.bytes.wrapping_add(1);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Self> {
        Ok(self)
    }
}

/// Decodes a message that contains at most `max_strings` strings, and returns it with the remaining
/// bytes.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    max_strings: usize,
) -> postcard::Result<(T, &[u8])> {
    let mut from = postcard::Deserializer::from_flavor(StringLimitedInput {
        from: Slice::new(bytes),
        strings_left: max_strings,
    });
    let message = T::deserialize(&mut from)?;
    Ok((message, from.finalize()?))
}

/// A deserializer input that limits the number of strings in a message. The limit is enforced here
/// because the lists in requests have public types, which cannot be given a maximum length.
struct StringLimitedInput<'de> {
    from: Slice<'de>,
    strings_left: usize,
}

impl<'de> de_flavors::Flavor<'de> for StringLimitedInput<'de> {
    type Remainder = &'de [u8];
    type Source = &'de [u8];

    #[inline]
    fn pop(&mut self) -> postcard::Result<u8> {
        self.from.pop()
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.from.size_hint()
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> postcard::Result<&'de [u8]> {
        self.strings_left =
            self.strings_left.checked_sub(1).ok_or(postcard::Error::SerializeBufferFull)?;
        self.from.try_take_n(count)
    }

    fn finalize(self) -> postcard::Result<&'de [u8]> {
        self.from.finalize()
    }
}
