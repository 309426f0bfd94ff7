//! What a message takes in memory, which may be thirty times its length.

use postcard::de_flavors::{self, Slice};
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// About what a number, or the length or the text of a string, takes besides its bytes.
const FIELD_BYTES: usize = 16;

/// The size of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Its length on the wire.
    pub bytes: usize,
    /// About what it takes in memory besides that.
    pub overhead: usize,
}

impl Size {
    /// Measures a message without encoding it.
    pub fn of(message: &impl Serialize) -> Self {
        postcard::serialize_with_flavor(message, Self::default()).unwrap_or_default()
    }

    /// About what it takes in memory.
    pub const fn in_memory(self) -> usize {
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

/// Decodes a message with at most so many texts; the rest of the bytes follows it.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    texts: usize,
) -> postcard::Result<(T, &[u8])> {
    let mut from = postcard::Deserializer::from_flavor(Limited { from: Slice::new(bytes), texts });
    let message = T::deserialize(&mut from)?;
    Ok((message, from.finalize()?))
}

/// The lists in requests have the types that the library exports, which cannot get a maximum.
struct Limited<'de> {
    from: Slice<'de>,
    texts: usize,
}

impl<'de> de_flavors::Flavor<'de> for Limited<'de> {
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
        self.texts = self.texts.checked_sub(1).ok_or(postcard::Error::SerializeBufferFull)?;
        self.from.try_take_n(count)
    }

    fn finalize(self) -> postcard::Result<&'de [u8]> {
        self.from.finalize()
    }
}
