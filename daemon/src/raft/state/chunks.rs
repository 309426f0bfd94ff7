//! A byte buffer that keeps data in the pieces in which it arrived. Collecting a gigabyte in one
//! vector would copy it repeatedly while other tasks wait, and would need twice the memory.

use std::collections::VecDeque;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

use super::decode::Source;

/// A sequence of byte pieces. Clones share the underlying bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Chunks {
    list: VecDeque<Bytes>,
    bytes: usize,
}

impl Chunks {
    /// Adds a piece at the end.
    pub(crate) fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.list.push_back(piece);
    }

    /// Returns the total length in bytes.
    pub(crate) const fn len(&self) -> usize {
        self.bytes
    }

    /// Iterates over the pieces in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.list.iter()
    }

    /// Removes and returns up to `most` bytes from the first non-empty piece. The result is empty
    /// only if no bytes are left.
    pub(crate) fn take(&mut self, most: usize) -> Bytes {
        while let Some(first) = self.list.front_mut() {
            let taken = first.split_to(most.min(first.len()));
            if first.is_empty() {
                self.list.pop_front();
            }
            if !taken.is_empty() {
                self.bytes -= taken.len();
                return taken;
            }
        }
        Bytes::new()
    }

    /// Removes and returns the last `N` bytes, or returns `None` if there are fewer than `N`.
    pub(crate) fn take_end<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut left = self.bytes.checked_sub(N)?;
        let mut kept = Self::default();
        while left > 0 {
            let piece = self.take(left);
            left -= piece.len();
            kept.push(piece);
        }
        let end = std::mem::replace(self, kept).concatenate();
        end.try_into().ok()
    }

    /// Returns the xxh3 hash of all bytes.
    pub(crate) fn checksum(&self) -> u64 {
        let mut hash = Xxh3Default::new();
        self.list.iter().for_each(|piece| hash.update(piece));
        hash.digest()
    }

    /// Converts the chunks into a source for decoding. Unshared chunks are freed as they are read.
    pub(crate) fn into_source(mut self) -> Source {
        Source::new(move || Ok(self.take(usize::MAX)))
    }

    /// Returns the last `N` bytes, or `None` if there are fewer than `N`.
    pub(crate) fn last_bytes<const N: usize>(&self) -> Option<[u8; N]> {
        self.clone().take_end()
    }

    /// Concatenates all pieces into one vector. Chunks that are not shared are freed as they are
    /// copied.
    pub(crate) fn concatenate(self) -> Vec<u8> {
        let mut whole = Vec::with_capacity(self.bytes);
        self.list.into_iter().for_each(|piece| whole.extend_from_slice(&piece));
        whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks_from(of: &[&'static str]) -> Chunks {
        let mut chunks = Chunks::default();
        for piece in of {
            chunks.push(Bytes::from_static(piece.as_bytes()));
        }
        chunks
    }

    #[test]
    fn bytes_can_be_taken_from_both_ends_across_piece_boundaries() {
        for cut in [&["abcdefgh"][..], &["ab", "", "cdefg", "h"], &["a", "bcd", "ef", "gh", ""]] {
            let mut all = chunks_from(cut);
            assert_eq!((all.len(), all.checksum()), (8, chunks_from(&["abcdefgh"]).checksum()));
            assert_eq!(all.take_end::<3>().as_ref(), Some(b"fgh"), "{cut:?}");
            assert_eq!(all.take_end::<6>(), None, "{cut:?}");
            let mut taken = Vec::new();
            while all.len() > 0 {
                let next = all.take(2);
                assert!((1..=2).contains(&next.len()), "{cut:?}");
                taken.extend(next);
            }
            assert_eq!((taken.as_slice(), all.take(2).len()), (&b"abcde"[..], 0));
        }
    }
}
