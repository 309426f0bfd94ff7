//! Records that can gain fields, for the wire and the disk.
//!
//! postcard writes the fields of a struct one after the other, without names, so a plain struct can
//! never change. A record ends with a list of its optional fields, each as a tag and bytes, like the
//! tagged fields of Kafka's protocol. A field with its default value is left out, so adding one
//! changes no byte of a record that does not use it.
//!
//! ```
//! use dsync_core::compat::format::Format;
//! use dsync_core::compat::record::Record;
//!
//! #[derive(Record)]
//! struct Order {
//!     amount: u64,
//!     #[record(tag = 1, since = 5)]
//!     note: String,
//! }
//!
//! assert_eq!(Order { amount: 3, note: String::new() }.since(), Format::FIRST);
//! assert_eq!(Order { amount: 3, note: "urgent".into() }.since(), Format(5));
//! ```
//!
//! | attribute | on | meaning |
//! |---|---|---|
//! | none | field | required; these are fixed once the record is released |
//! | `tag = N, since = F` | field | optional, from format `F` on. Tags ascend, and are never reused |
//! | `nested` | field | its value has records, whose fields count for [`Record::since`] |
//! | `with = "module"` | required field | the module encodes it, as with `#[serde(with)]` |
//! | `reply` | struct | a reader skips the optional fields that it cannot read |
//! | `stored` | struct | it is part of released snapshots, so serde's derives write its required fields, and an [`Appendix`] the optional ones |
//!
//! In a command or a stored record an unknown field is an error: replicas would differ if one of
//! them ignored it.

pub use dsync_derive::Record;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::compat::format::Format;

/// A struct that can gain optional fields; see [the module](self).
pub trait Record {
    /// Returns the oldest format that supports all optional fields that are set.
    fn since(&self) -> Format;
}

impl<R: Record> Record for Vec<R> {
    fn since(&self) -> Format {
        self.iter().map(R::since).fold(Format::FIRST, Format::max)
    }
}

impl<R: Record> Record for Option<R> {
    fn since(&self) -> Format {
        self.as_ref().map_or(Format::FIRST, R::since)
    }
}

/// Returns the format that an optional field requires: [`Format::FIRST`] if the field has its
/// default value, and `since` otherwise.
#[doc(hidden)]
pub fn format_required_by_field<T: Default + PartialEq>(value: &T, since: u16) -> Format {
    if *value == T::default() { Format::FIRST } else { Format(since) }
}

/// An error in encoding or decoding the optional fields of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The value of the field with this tag does not fit its type.
    #[error("field {0} of a record is malformed")]
    Malformed(u8),
    /// The record has no field with this tag, or the tag occurs twice.
    #[error("a record has the unknown field {0}")]
    Unknown(u8),
    /// An [`Appendix`] has fields for this position, where there is no record.
    #[error("the snapshot has optional fields for record {0}, which does not exist")]
    NoRecord(usize),
}

/// The result of encoding or decoding optional fields.
pub type Result<T> = std::result::Result<T, Error>;

/// Encodes and decodes all optional fields of a record. Implemented by `#[derive(Record)]`.
pub trait OptionalFields {
    /// Encodes the optional fields that are set.
    ///
    /// # Errors
    /// Fails if postcard cannot encode a field.
    fn optional_fields(&self) -> Result<TaggedFields>;

    /// Sets all optional fields from `tagged`. Absent fields get their default values.
    ///
    /// # Errors
    /// Fails if a field is unknown or malformed, unless the record is a reply.
    fn set_optional_fields(&mut self, tagged: TaggedFields) -> Result<()>;

    /// Returns the approximate encoded size of the optional fields, in bytes.
    fn optional_fields_size(&self) -> usize {
        let size = |tagged: TaggedFields| tagged.0.iter().map(|field| field.bytes.len() + 4).sum();
        self.optional_fields().map_or(0, size)
    }

    /// Feeds the optional fields into the hash that distinguishes a retry from a different request.
    fn hash_optional_fields(&self, part: &mut impl FnMut(&[u8])) {
        for field in self.optional_fields().unwrap_or_default().0 {
            part(&[field.tag]);
            part(&field.bytes);
        }
    }
}

/// The encoded optional fields of one record.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaggedFields(Vec<TaggedField>);

#[derive(Debug, Serialize, Deserialize)]
struct TaggedField {
    tag: u8,
    #[serde(with = "crate::queue::bytes")]
    bytes: Vec<u8>,
}

impl TaggedFields {
    /// Adds a field, unless it has its default value.
    #[doc(hidden)]
    pub fn with<T: Serialize + Default + PartialEq>(mut self, tag: u8, value: &T) -> Result<Self> {
        if *value != T::default() {
            let bytes = postcard::to_allocvec(value).map_err(|_| Error::Malformed(tag))?;
            self.0.push(TaggedField { tag, bytes });
        }
        Ok(self)
    }

    /// Removes and decodes a field. Returns the default value if the field is absent.
    #[doc(hidden)]
    pub fn take<T: DeserializeOwned + Default>(&mut self, tag: u8, is_reply: bool) -> Result<T> {
        let Some(index) = self.0.iter().position(|field| field.tag == tag) else {
            return Ok(T::default());
        };
        match postcard::take_from_bytes(&self.0.swap_remove(index).bytes) {
            Ok((value, [])) => Ok(value),
            // Replies skip unreadable fields, such as an enum variant added in a later version.
            _ if is_reply => Ok(T::default()),
            _ => Err(Error::Malformed(tag)),
        }
    }

    /// Checks that no unknown fields remain. Replies are allowed to have unknown fields.
    #[doc(hidden)]
    pub fn finish(&mut self, is_reply: bool) -> Result<()> {
        self.0.pop().filter(|_| !is_reply).map_or(Ok(()), |field| Err(Error::Unknown(field.tag)))
    }
}

/// The optional fields of a sequence of stored records, indexed by record position. Since format 4,
/// snapshots store these at the end, so that the records keep the encoding of earlier formats.
#[derive(Debug, Serialize, Deserialize)]
pub struct Appendix(Vec<(usize, TaggedFields)>);

impl Appendix {
    /// Collects the optional fields of `records`.
    ///
    /// # Errors
    /// See [`OptionalFields::optional_fields`].
    pub fn from_records<'a, R: OptionalFields + 'a>(
        records: impl IntoIterator<Item = &'a R>,
    ) -> Result<Self> {
        let mut all = Vec::new();
        for (position, record) in records.into_iter().enumerate() {
            let tagged = record.optional_fields()?;
            if !tagged.0.is_empty() {
                all.push((position, tagged));
            }
        }
        Ok(Self(all))
    }

    /// Restores the optional fields of `records`, which must be in their original order.
    ///
    /// # Errors
    /// A field or a record is unknown, or a field is malformed.
    pub fn restore_into<'a, R: OptionalFields + 'a>(
        self,
        records: impl IntoIterator<Item = &'a mut R>,
    ) -> Result<()> {
        let mut records = records.into_iter().enumerate();
        self.0.into_iter().try_for_each(|(position, tagged)| {
            let found = records.find(|(at, _)| *at == position);
            found.ok_or(Error::NoRecord(position))?.1.set_optional_fields(tagged)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Record)]
    struct Before {
        amount: u64,
    }

    #[derive(Debug, PartialEq, Default, Record)]
    struct After {
        amount: u64,
        #[record(tag = 1, since = 5)]
        note: String,
        #[record(tag = 2, since = 6, nested)]
        parts: Vec<Part>,
    }

    #[derive(Debug, PartialEq, Record)]
    struct Part {
        #[record(tag = 1, since = 7)]
        weight: u32,
    }

    #[derive(Debug, PartialEq, Record)]
    #[record(reply)]
    struct Reply {
        amount: u64,
        #[record(tag = 1, since = 5)]
        flag: bool,
    }

    fn read_as<T: DeserializeOwned>(record: &impl Serialize) -> Option<T> {
        // The trailing byte checks that decoding consumes exactly the bytes of the record.
        let bytes = postcard::to_allocvec(&(record, 9_u8)).unwrap();
        let (read, next): (T, u8) = postcard::from_bytes(&bytes).ok()?;
        assert_eq!(next, 9);
        Some(read)
    }

    fn with_note() -> After {
        After { amount: 3, note: "ab".to_owned(), parts: Vec::new() }
    }

    #[test]
    fn unset_optional_field_does_not_change_the_encoding() {
        let unset = After { amount: 3, ..After::default() };
        assert_eq!(postcard::to_allocvec(&unset).unwrap(), [3, 0]);
        assert_eq!(read_as(&unset), Some(Before { amount: 3 }));
        assert_eq!(read_as(&Before { amount: 3 }), Some(unset));
    }

    #[test]
    fn set_optional_field_is_encoded_as_tag_and_bytes() {
        assert_eq!(postcard::to_allocvec(&with_note()).unwrap(), [3, 1, 1, 3, 2, b'a', b'b']);
        assert_eq!(read_as(&with_note()), Some(with_note()));
    }

    #[test]
    fn since_is_the_latest_format_of_the_fields_that_are_set() {
        assert_eq!(After::default().since(), Format::FIRST);
        assert_eq!(with_note().since(), Format(5));
        assert_eq!(After { parts: vec![Part { weight: 0 }], ..with_note() }.since(), Format(6));
        assert_eq!(After { parts: vec![Part { weight: 1 }], ..with_note() }.since(), Format(7));
    }

    #[test]
    fn a_command_with_an_unknown_repeated_or_malformed_field_is_refused() {
        assert_eq!(read_as::<Before>(&with_note()), None);
        let fields = |all: &[(u8, &[u8])]| read_as::<After>(&(3_u64, all));
        assert!(fields(&[(1, &[1, b'a'])]).is_some());
        assert_eq!(fields(&[(1, &[1, b'a']), (1, &[1, b'b'])]), None);
        assert_eq!(fields(&[(1, &[1, b'a', 0])]), None);
    }

    #[test]
    fn reply_skips_unknown_and_unreadable_fields() {
        let later = After { parts: vec![Part { weight: 1 }], ..with_note() };
        assert_eq!(read_as(&later), Some(Reply { amount: 3, flag: false }));
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Record)]
    #[record(stored)]
    struct Stored {
        amount: u64,
        #[serde(skip)]
        #[record(tag = 1, since = 5)]
        weight: u32,
    }

    #[test]
    fn a_stored_record_keeps_its_bytes_and_gets_its_fields_from_the_appendix() {
        let all = [0, 7, 0, 8].map(|weight| Stored { amount: 3, weight });
        assert_eq!(postcard::to_allocvec(&all).unwrap(), [3; 4]);
        let mut read: [Stored; 4] = read_as(&all).unwrap();
        let appendix = || read_as::<Appendix>(&Appendix::from_records(&all).unwrap()).unwrap();
        assert_eq!(appendix().restore_into(&mut read[..3]), Err(Error::NoRecord(3)));
        assert_eq!(appendix().restore_into(&mut read), Ok(()));
        assert_eq!(read, all);
        let mut earlier = [0; 4].map(|amount| Before { amount });
        assert_eq!(appendix().restore_into(&mut earlier), Err(Error::Unknown(1)));
    }
}
