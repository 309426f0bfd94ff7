//! A frozen state becomes bytes piece by piece, so that a file or a hash of it needs no copy in memory.

use std::io::{self, Write};

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3Default;

/// Writes the state as it was when this was created, even if the machine has changed since.
pub type Encode = Box<dyn Fn(&mut dyn Write) -> io::Result<()> + Send>;

/// Bytes that are collected before they are written, because most fields have only a few.
const PIECE: usize = 256 << 10;

/// Creates a function that encodes that state later.
pub fn encode_later(state: impl Serialize + Send + 'static) -> Encode {
    Box::new(move |to| write(&state, to))
}

/// Writes a value in postcard's format.
pub(super) fn write(value: &impl Serialize, to: &mut dyn Write) -> io::Result<()> {
    let mut failure = None;
    let pieces = Pieces { to, piece: Vec::new(), failure: &mut failure };
    postcard::serialize_with_flavor(value, pieces)
        .map_err(|error| failure.unwrap_or_else(|| io::Error::other(error)))
}

/// All bytes of a state, for what needs them at once.
pub(super) fn to_vec(state: &Encode) -> io::Result<Vec<u8>> {
    // A vector that grows step by step needs up to three times as much.
    let mut bytes = Vec::with_capacity(usize::try_from(length(state)?).map_err(io::Error::other)?);
    state(&mut bytes)?;
    Ok(bytes)
}

/// The number of its bytes.
pub(super) fn length(state: &Encode) -> io::Result<u64> {
    let mut bytes = 0;
    state(&mut Each(|piece: &[u8]| {
        bytes += piece.len();
        Ok(())
    }))?;
    u64::try_from(bytes).map_err(io::Error::other)
}

/// The xxh3 of its bytes.
pub(super) fn hash(state: &Encode) -> io::Result<u64> {
    let mut sum = Xxh3Default::new();
    state(&mut Each(|piece: &[u8]| {
        sum.update(piece);
        Ok(())
    }))?;
    Ok(sum.digest())
}

/// Gives each piece that is written to a function.
pub(super) struct Each<F>(pub(super) F);

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Each<F> {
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
    /// postcard's errors cannot carry it, and a full disk must be told from a broken one.
    failure: &'a mut Option<io::Error>,
}

impl Pieces<'_> {
    fn pass_on(&mut self) -> postcard::Result<()> {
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
        if self.piece.len() >= PIECE { self.pass_on() } else { Ok(()) }
    }

    fn finalize(mut self) -> postcard::Result<()> {
        self.pass_on()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(records: u32) -> Vec<(u32, String)> {
        (0..records).map(|number| (number, "some text".repeat(3))).collect()
    }

    #[test]
    fn the_pieces_are_small_and_are_the_bytes_of_the_whole() {
        for records in [0, 1, 50_000] {
            let (whole, later) =
                (postcard::to_stdvec(&state(records)).unwrap(), encode_later(state(records)));
            assert_eq!(to_vec(&later).unwrap(), whole);
            assert_eq!(length(&later).unwrap(), u64::try_from(whole.len()).unwrap());
            assert_eq!(hash(&later).unwrap(), xxhash_rust::xxh3::xxh3_64(&whole));
            let mut small = Each(|piece: &[u8]| {
                assert!(piece.len() < PIECE + 100);
                Ok(())
            });
            later(&mut small).unwrap();
        }
    }

    #[test]
    fn a_full_disk_is_still_known_as_such() {
        for records in [1, 50_000] {
            let mut full = Each(|_: &[u8]| Err(io::ErrorKind::StorageFull.into()));
            let error = encode_later(state(records))(&mut full).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }
}
