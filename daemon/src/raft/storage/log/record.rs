//! Format, validation and decoding of records.

use dsync::peer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::LogError;

/// Size of the header of a record: `length u32 | crc32c u32 | kind u8 | format u8 | synced u32`.
pub(super) const HEADER: usize = 14;
/// The current format; later ones are refused.
pub(super) const FORMAT: u8 = 1;
/// Initial buffer capacity for encoding any payload other than entries.
pub(super) const SMALL: usize = 64;
/// Maximum size of a payload: the limit of a frame between nodes.
pub const RECORD_MAX: usize = 16 << 20;

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The header of a segment.
    Head,
    /// A record that holds log entries.
    Entries,
    /// A record that holds the node's Raft vote.
    Vote,
    /// A record that removes all entries after a log position.
    Truncate,
    /// A record that removes all entries up to a log position.
    Purge,
    /// A record that holds the committed log position.
    Committed,
}

impl Kind {
    const fn code(self) -> u8 {
        match self {
            Self::Head => 1,
            Self::Entries => 2,
            Self::Vote => 3,
            Self::Truncate => 4,
            Self::Purge => 5,
            Self::Committed => 6,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        let all =
            [Self::Head, Self::Entries, Self::Vote, Self::Truncate, Self::Purge, Self::Committed];
        all.into_iter().find(|kind| kind.code() == code)
    }
}

/// The header of a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentHeader {
    /// Sequence number of the segment.
    pub(super) sequence: u64,
    /// The node's Raft vote, if it has saved one.
    pub(super) vote: Option<peer::Vote>,
    /// The committed position.
    pub(super) committed: Option<peer::LogId>,
    /// The purged position.
    pub(super) purged: Option<peer::LogId>,
    /// The last entry, or the last purged one.
    pub(super) last: Option<peer::LogId>,
}

impl SegmentHeader {
    /// Updates the header for a truncation that removes all entries after `place`.
    pub(super) fn truncate_after(&mut self, place: Option<peer::LogId>) {
        let index = |id: Option<peer::LogId>| id.map(|id| id.index);
        let place = if index(place) < index(self.purged) { self.purged } else { place };
        if index(self.last) > index(place) {
            self.last = place;
        }
    }

    /// Updates the header for a purge that removes all entries up to `place`.
    pub(super) fn purge(&mut self, place: peer::LogId) {
        let before = |id: Option<peer::LogId>| id.is_none_or(|id| id.index < place.index);
        if before(self.purged) {
            self.purged = Some(place);
        }
        if before(self.last) {
            self.last = Some(place);
        }
    }
}

/// Why the bytes at an offset are not a valid record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordError {
    /// The record is longer than the file.
    Short,
    /// The checksum does not match.
    Checksum,
    /// The checksum matches, but the kind is unknown.
    Kind(u8),
    /// The checksum matches, but the format is a later one.
    Format(u8),
}

impl RecordError {
    pub(super) fn describe(self) -> String {
        match self {
            Self::Short => "a record extends beyond the end of the file".to_owned(),
            Self::Checksum => "the checksum of a record does not match".to_owned(),
            Self::Kind(kind) => format!("a record has the unknown kind {kind}"),
            Self::Format(format) => format!("a record has format {format}"),
        }
    }
}

/// A record found in a segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct ParsedRecord<'a> {
    pub(super) kind: Kind,
    pub(super) payload: &'a [u8],
    /// Offset after the record.
    pub(super) end: usize,
}

/// Encodes a payload, preallocating `size` bytes.
pub(super) fn encode<T: Serialize>(value: &T, size: usize) -> Result<Vec<u8>, LogError> {
    postcard::to_extend(value, Vec::with_capacity(size)).map_err(LogError::Encode)
}

/// Decodes a complete payload.
pub(super) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(payload) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(format!("a record has {} extra bytes", rest.len())),
        Err(error) => Err(format!("a record cannot be decoded: {error}")),
    }
}

/// Appends a record to `out` that will be written at `offset`.
pub(super) fn append_record(
    out: &mut Vec<u8>,
    place: (u64, usize),
    synced: usize,
    kind: Kind,
    payload: &[u8],
) -> Result<(), LogError> {
    let too_large = |_| LogError::Encode(postcard::Error::SerializeBufferFull);
    let length = u32::try_from(payload.len()).map_err(too_large)?.to_le_bytes();
    let synced = u32::try_from(synced).map_err(too_large)?.to_le_bytes();
    let (sequence, offset) = place;
    let rest = [kind.code(), FORMAT, synced[0], synced[1], synced[2], synced[3]];
    let crc = checksum(sequence, offset, length, rest, payload);
    out.extend_from_slice(&length);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&rest);
    out.extend_from_slice(payload);
    Ok(())
}

fn checksum(sequence: u64, offset: usize, length: [u8; 4], rest: [u8; 6], payload: &[u8]) -> u32 {
    let offset = u64::try_from(offset).unwrap_or(u64::MAX);
    let mut crc = crc32c::crc32c(&sequence.to_le_bytes());
    crc = crc32c::crc32c_append(crc, &offset.to_le_bytes());
    crc = crc32c::crc32c_append(crc, &length);
    crc = crc32c::crc32c_append(crc, &rest);
    crc32c::crc32c_append(crc, payload)
}

/// The unverified header fields at an offset.
struct Header {
    length: [u8; 4],
    crc: u32,
    rest: [u8; 6],
}

impl Header {
    fn at(bytes: &[u8], offset: usize) -> Option<Self> {
        let (length, tail) = bytes.get(offset..)?.split_first_chunk::<4>()?;
        let (crc, tail) = tail.split_first_chunk::<4>()?;
        let (rest, _) = tail.split_first_chunk::<6>()?;
        Some(Self { length: *length, crc: u32::from_le_bytes(*crc), rest: *rest })
    }

    fn synced_offset(&self) -> usize {
        let [_, _, synced @ ..] = self.rest;
        usize::try_from(u32::from_le_bytes(synced)).unwrap_or(usize::MAX)
    }

    fn payload<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let length = usize::try_from(u32::from_le_bytes(self.length)).ok()?;
        bytes.get(HEADER..)?.get(..length)
    }
}

/// Reads the record at an offset of a segment.
pub(super) fn read(
    bytes: &[u8],
    sequence: u64,
    offset: usize,
) -> Result<ParsedRecord<'_>, RecordError> {
    parse_leading_record(bytes.get(offset..).unwrap_or_default(), sequence, offset)
}

/// Like [`read`], but `bytes` starts at `offset` instead of at the start of the segment.
pub(super) fn parse_leading_record(
    bytes: &[u8],
    sequence: u64,
    offset: usize,
) -> Result<ParsedRecord<'_>, RecordError> {
    let header = Header::at(bytes, 0).ok_or(RecordError::Short)?;
    let payload = header.payload(bytes).ok_or(RecordError::Short)?;
    let crc = checksum(sequence, offset, header.length, header.rest, payload);
    if crc != header.crc {
        return Err(RecordError::Checksum);
    }
    let [kind, format, ..] = header.rest;
    if format != FORMAT {
        return Err(RecordError::Format(format));
    }
    let kind = Kind::from_code(kind).ok_or(RecordError::Kind(kind))?;
    let end = offset + HEADER + payload.len();
    Ok(ParsedRecord { kind, payload, end })
}

/// Searches after an invalid position for a valid record that was written when the position was
/// already on disk, and returns its offset. This proves that the position was damaged later.
pub(super) fn proof_of_damage(bytes: &[u8], sequence: u64, bad: usize) -> Option<usize> {
    (bad + 1..bytes.len()).find(|&offset| {
        let Some(header) = Header::at(bytes, offset) else { return false };
        let synced = header.synced_offset();
        let [kind, format, ..] = header.rest;
        // Test the cheap conditions before the checksum, because they rarely hold except at the
        // start of a record.
        Kind::from_code(kind).is_some()
            && format == FORMAT
            && synced > bad
            && synced <= offset
            && read(bytes, sequence, offset).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        let mut bytes = Vec::new();
        append_record(&mut bytes, (7, 0), 0, Kind::Vote, b"abc").unwrap();
        let next = bytes.len();
        append_record(&mut bytes, (7, next), next, Kind::Purge, b"").unwrap();
        bytes
    }

    #[test]
    fn records_round_trip() {
        let bytes = sample();
        let first = read(&bytes, 7, 0).unwrap();
        assert_eq!((first.kind, first.payload), (Kind::Vote, &b"abc"[..]));
        let second = read(&bytes, 7, first.end).unwrap();
        assert_eq!((second.kind, second.end), (Kind::Purge, bytes.len()));
        assert_eq!(Header::at(&bytes, 17).unwrap().synced_offset(), 17);
    }

    #[test]
    fn every_flipped_bit_in_a_record_is_detected() {
        let good = sample();
        for position in 0..17 {
            for bit in 0..8 {
                let mut bytes = good.clone();
                bytes[position] ^= 1 << bit;
                assert!(read(&bytes, 7, 0).is_err(), "byte {position} bit {bit}");
                assert_eq!(proof_of_damage(&bytes, 7, 0), Some(17), "byte {position} bit {bit}");
            }
        }
    }

    #[test]
    fn record_is_valid_only_at_its_original_segment_and_offset() {
        let bytes = sample();
        assert_eq!(read(&bytes, 8, 0).unwrap_err(), RecordError::Checksum);
        let moved = [&[0; 3], &bytes[..]].concat();
        assert_eq!(read(&moved, 7, 3).unwrap_err(), RecordError::Checksum);
        assert_eq!(read(&bytes[..16], 7, 0).unwrap_err(), RecordError::Short);
    }

    #[test]
    fn later_record_in_the_same_batch_is_not_proof_of_damage() {
        let mut bytes = Vec::new();
        append_record(&mut bytes, (1, 0), 0, Kind::Vote, b"abc").unwrap();
        let next = bytes.len();
        append_record(&mut bytes, (1, next), 0, Kind::Vote, b"def").unwrap();
        bytes[15] ^= 1;
        assert_eq!(proof_of_damage(&bytes, 1, 0), None);
    }
}
