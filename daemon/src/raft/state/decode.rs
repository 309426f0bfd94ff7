//! Streaming decoder, which reads a snapshot or backup without holding a full copy in memory.

use std::{fmt, io};

use bytes::Bytes;
use postcard::de_flavors::Flavor;
use serde::de::DeserializeOwned;

/// A stream of postcard-encoded bytes. Each piece is dropped once it has been read.
pub struct Source {
    /// Returns the next piece, or an empty piece at the end of the stream.
    next: Box<dyn FnMut() -> io::Result<Bytes> + Send>,
    piece: Bytes,
    at: usize,
    /// Buffer for a value that spans several pieces.
    joined: Vec<u8>,
    /// The underlying I/O error, which postcard's error type cannot carry. It distinguishes a
    /// broken disk from data written by a later version.
    failure: Option<io::Error>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").finish_non_exhaustive()
    }
}

impl From<Bytes> for Source {
    fn from(mut whole: Bytes) -> Self {
        Self::new(move || Ok(std::mem::take(&mut whole)))
    }
}

impl Source {
    pub(crate) fn new(next: impl FnMut() -> io::Result<Bytes> + Send + 'static) -> Self {
        Self { next: Box::new(next), piece: Bytes::new(), at: 0, joined: Vec::new(), failure: None }
    }

    /// Decodes the next value. `what` is the prefix for the message of a decoding error.
    ///
    /// # Errors
    /// `InvalidData` if the value cannot be decoded, or the underlying I/O error.
    pub fn decode<T: DeserializeOwned>(&mut self, what: &str) -> io::Result<T> {
        let read = T::deserialize(&mut postcard::Deserializer::from_flavor(&mut *self));
        let invalid =
            |error| io::Error::new(io::ErrorKind::InvalidData, format!("{what}: {error}"));
        read.map_err(|error| self.failure.take().unwrap_or_else(|| invalid(error)))
    }

    /// Consumes and returns up to `most` bytes. The result is empty only at the end of the stream.
    pub(crate) fn take(&mut self, most: usize) -> io::Result<&[u8]> {
        if self.at == self.piece.len() {
            (self.piece, self.at) = ((self.next)()?, 0);
        }
        let start = self.at;
        self.at += most.min(self.piece.len() - start);
        Ok(self.piece.get(start..self.at).unwrap_or_default())
    }

    /// Reads the rest of the stream, because a file's checksum is verified only at its end.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        while !self.take(usize::MAX)?.is_empty() {}
        Ok(())
    }

    /// Reads `length` bytes that span several pieces. The buffer is not preallocated, because a
    /// length read from a backup cannot be trusted.
    #[cold]
    fn read_across_pieces(&mut self, length: usize) -> postcard::Result<&[u8]> {
        let mut joined = Vec::new();
        while joined.len() < length {
            match self.take(length - joined.len()) {
                Ok([]) => return Err(postcard::Error::DeserializeUnexpectedEnd),
                Ok(part) => joined.extend_from_slice(part),
                Err(error) => {
                    self.failure = Some(error);
                    return Err(postcard::Error::DeserializeUnexpectedEnd);
                }
            }
        }
        self.joined = joined;
        Ok(&self.joined)
    }
}

impl<'de> Flavor<'de> for &'de mut Source {
    type Remainder = ();
    type Source = ();

    fn pop(&mut self) -> postcard::Result<u8> {
        self.try_take_n_temp(1)?.first().copied().ok_or(postcard::Error::DeserializeUnexpectedEnd)
    }

    /// Always fails, because decoded values cannot borrow from a stream. Owned values such as
    /// `String` and `Vec<u8>` are decoded through `try_take_n_temp` instead.
    fn try_take_n(&mut self, _: usize) -> postcard::Result<&'de [u8]> {
        Err(postcard::Error::WontImplement)
    }

    fn try_take_n_temp<'a>(&'a mut self, length: usize) -> postcard::Result<&'a [u8]>
    where
        'de: 'a,
    {
        if length > self.piece.len() - self.at {
            return self.read_across_pieces(length);
        }
        self.at += length;
        Ok(self.piece.get(self.at - length..self.at).unwrap_or_default())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Value = (u64, String, Bytes, Vec<Option<i32>>);

    fn value() -> Value {
        (u64::MAX, "übung".repeat(9), Bytes::from(vec![7; 40]), vec![Some(-300), None])
    }

    fn in_pieces(mut bytes: Bytes, size: usize) -> Source {
        Source::new(move || Ok(bytes.split_to(size.min(bytes.len()))))
    }

    #[test]
    fn values_decode_across_pieces_and_truncated_values_fail() {
        let bytes = Bytes::from(postcard::to_stdvec(&(value(), 9_u8)).unwrap());
        for size in 1..=bytes.len() {
            let mut source = in_pieces(bytes.clone(), size);
            assert_eq!(source.decode::<Value>("it").unwrap(), value());
            assert_eq!(source.decode::<u8>("it").unwrap(), 9);
            let cut = in_pieces(bytes.slice(..size - 1), 7).decode::<(Value, u8)>("it");
            assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn decoding_preserves_the_io_error_kind() {
        let mut source = Source::new(|| Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(source.decode::<Value>("it").unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
