//! Binary encoding of numbers and texts in Redis values.

use super::reply::Read;

/// Appends the low `width` bytes of a number, most significant first. A number that does not fit
/// saturates at the maximum.
pub(crate) fn put_big_endian(into: &mut Vec<u8>, width: usize, number: u64) {
    let bytes = number.to_be_bytes();
    let (above, kept) = bytes.split_at(8 - width.min(8));
    if above.iter().all(|byte| *byte == 0) {
        into.extend(kept);
    } else {
        into.extend(std::iter::repeat_n(u8::MAX, width));
    }
}

/// Appends a length prefix of `width` bytes.
pub(crate) fn put_length_prefix(into: &mut Vec<u8>, width: usize, length: usize) {
    put_big_endian(into, width, u64::try_from(length).unwrap_or(u64::MAX));
}

/// A cursor for decoding a binary Redis value.
pub(crate) struct Bytes<'a>(pub(crate) &'a [u8]);

impl<'a> Bytes<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Read<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or_else(|| {
            format!("a value in Redis is truncated: cannot read the next {length} bytes")
        })?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn read_u64(&mut self, width: usize) -> Read<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
    }

    pub(crate) fn read_integer<T: TryFrom<u64>>(&mut self, width: usize) -> Read<T> {
        let number = self.read_u64(width)?;
        T::try_from(number).map_err(|_| format!("the number {number} stored in Redis is too large"))
    }

    /// Reads bytes that are preceded by their length.
    pub(crate) fn read_length_prefixed(&mut self, width: usize) -> Read<Self> {
        let length = self.read_integer(width)?;
        Ok(Self(self.take(length)?))
    }

    pub(crate) fn text(&mut self, width: usize) -> Read<String> {
        let bytes = self.read_length_prefixed(width)?.0.to_vec();
        String::from_utf8(bytes).map_err(|_| "a string in Redis is not UTF-8".to_owned())
    }
}
