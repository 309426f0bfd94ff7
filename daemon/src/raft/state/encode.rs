//! Streaming encoder, which writes or hashes a frozen state without holding a full copy in memory.

use std::io::{self, Write};

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3Default;

/// A function that writes the state as of its creation, even if the machine has changed since.
pub type Encode = Box<dyn Fn(&mut dyn Write) -> io::Result<()> + Send>;

/// Size of the write buffer. Writes are buffered because most fields are only a few bytes long.
const PIECE: usize = 256 << 10;

/// Returns a function that encodes `state` when it is called.
pub fn encode_later(state: impl Serialize + Send + 'static) -> Encode {
    Box::new(move |to| write(&state, to))
}

/// Writes a value in postcard's format.
pub(crate) fn write(value: &impl Serialize, to: &mut dyn Write) -> io::Result<()> {
    let mut failure = None;
    let pieces = Pieces { to, piece: Vec::new(), failure: &mut failure };
    postcard::serialize_with_flavor(value, pieces)
        .map_err(|error| failure.unwrap_or_else(|| io::Error::other(error)))
}

/// Encodes the whole state into one vector, for callers that cannot stream it.
pub(crate) fn to_vec(state: &Encode) -> io::Result<Vec<u8>> {
    // Allocate the exact size, because a growing vector needs up to three times as much memory.
    let mut bytes = Vec::with_capacity(usize::try_from(length(state)?).map_err(io::Error::other)?);
    state(&mut bytes)?;
    Ok(bytes)
}

/// Returns the encoded size of the state in bytes.
pub(crate) fn length(state: &Encode) -> io::Result<u64> {
    let mut bytes = 0;
    state(&mut FnWriter(|piece: &[u8]| {
        bytes += piece.len();
        Ok(())
    }))?;
    u64::try_from(bytes).map_err(io::Error::other)
}

/// Returns the xxh3 hash of the encoded state.
pub(crate) fn hash(state: &Encode) -> io::Result<u64> {
    let mut sum = Xxh3Default::new();
    state(&mut FnWriter(|piece: &[u8]| {
        sum.update(piece);
        Ok(())
    }))?;
    Ok(sum.digest())
}

/// A writer that passes each written slice to a closure.
pub(crate) struct FnWriter<F>(pub(crate) F);

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for FnWriter<F> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        (self.0)(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Pieces<'a> {
    to: &'a mut dyn Write,
    piece: Vec<u8>,
    /// The underlying I/O error, which postcard's error type cannot carry. It distinguishes a full
    /// disk from a broken one.
    failure: &'a mut Option<io::Error>,
}

impl Pieces<'_> {
    fn flush_buffer(&mut self) -> postcard::Result<()> {
        let written = self.to.write_all(&self.piece);
        self.piece.clear();
        written.map_err(|error| {
            *self.failure = Some(error);
            postcard::Error::SerializeBufferFull
        })
    }
}

impl Flavor for Pieces<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE { self.flush_buffer() } else { Ok(()) }
    }

    fn finalize(mut self) -> postcard::Result<()> {
        self.flush_buffer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(records: u32) -> Vec<(u32, String)> {
        (0..records).map(|number| (number, "some text".repeat(3))).collect()
    }

    #[test]
    fn streamed_encoding_matches_postcard_and_writes_small_pieces() {
        for records in [0, 1, 50_000] {
            let whole = postcard::to_stdvec(&state(records)).unwrap();
            let later = encode_later(state(records));
            assert_eq!(to_vec(&later).unwrap(), whole);
            assert_eq!(length(&later).unwrap(), u64::try_from(whole.len()).unwrap());
            assert_eq!(hash(&later).unwrap(), xxhash_rust::xxh3::xxh3_64(&whole));
            let mut small = FnWriter(|piece: &[u8]| {
                assert!(piece.len() < PIECE + 100);
                Ok(())
            });
            later(&mut small).unwrap();
        }
    }

    #[test]
    fn a_full_disk_keeps_its_error_kind_through_the_encoder() {
        for records in [1, 50_000] {
            let mut full = FnWriter(|_: &[u8]| Err(io::ErrorKind::StorageFull.into()));
            let error = encode_later(state(records))(&mut full).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }
}
