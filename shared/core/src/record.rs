//! Records that can gain fields, for the wire and the disk.
//!
//! postcard writes the fields of a struct one after the other, without names, so a plain struct can
//! never change. A record ends with a list of its optional fields, each as a tag and bytes, like the
//! tagged fields of Kafka's protocol. A field with its default value is left out, so adding one
//! changes no byte of a record that does not use it.
//!
//! ```
//! use dsync_core::format::Format;
//! use dsync_core::record::Record;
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
//! | `reply` | struct | a reader skips the optional fields that it cannot read |
//!
//! In a command or a stored record an unknown field is an error: replicas would differ if one of
//! them ignored it.

pub use dsync_derive::Record;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, de, ser};

use crate::format::Format;

/// The first format that has records.
pub const WITH_RECORDS: Format = Format(4);

/// A struct that can gain optional fields; see [the module](self).
pub trait Record {
    /// The first format that has all optional fields that are set.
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

/// What one optional field adds to [`Record::since`].
#[doc(hidden)]
pub fn since_if_set<T: Default + PartialEq>(value: &T, since: u16) -> Format {
    if *value == T::default() { Format::FIRST } else { Format(since) }
}

/// The encoded optional fields of a record, for the code of the derive macro.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaggedFields(Vec<(u8, Vec<u8>)>);

impl TaggedFields {
    /// Adds a field, unless it has its default value.
    ///
    /// # Errors
    /// The value cannot be encoded.
    pub fn with<T, E>(mut self, tag: u8, value: &T) -> Result<Self, E>
    where
        T: Serialize + Default + PartialEq,
        E: ser::Error,
    {
        if *value != T::default() {
            self.0.push((tag, postcard::to_allocvec(value).map_err(E::custom)?));
        }
        Ok(self)
    }

    /// Removes a field and decodes it; an absent one has its default value.
    ///
    /// # Errors
    /// The bytes are not those of a `T`, and the record is not a reply.
    pub fn take<T, E>(&mut self, tag: u8, is_reply: bool) -> Result<T, E>
    where
        T: DeserializeOwned + Default,
        E: de::Error,
    {
        let Some(index) = self.0.iter().position(|(found, _)| *found == tag) else {
            return Ok(T::default());
        };
        match postcard::take_from_bytes(&self.0.swap_remove(index).1) {
            Ok((value, [])) => Ok(value),
            // Such as an enum with a variant of a later version.
            _ if is_reply => Ok(T::default()),
            _ => Err(E::custom(format_args!("field {tag} of a record cannot be decoded"))),
        }
    }

    /// Checks that all fields were taken.
    ///
    /// # Errors
    /// One is unknown or repeated, and the record is not a reply.
    pub fn finish<E: de::Error>(&mut self, is_reply: bool) -> Result<(), E> {
        match self.0.pop() {
            Some((tag, _)) if !is_reply => {
                Err(E::custom(format_args!("a record has the unknown field {tag}")))
            }
            _ => Ok(()),
        }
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
        // What follows a record must not be disturbed by it.
        let bytes = postcard::to_allocvec(&(record, 9_u8)).unwrap();
        let (read, next): (T, u8) = postcard::from_bytes(&bytes).ok()?;
        assert_eq!(next, 9);
        Some(read)
    }

    fn with_note() -> After {
        After { amount: 3, note: "ab".to_owned(), parts: Vec::new() }
    }

    #[test]
    fn an_unset_field_changes_no_byte() {
        let unset = After { amount: 3, ..After::default() };
        assert_eq!(postcard::to_allocvec(&unset).unwrap(), [3, 0]);
        assert_eq!(read_as(&unset), Some(Before { amount: 3 }));
        assert_eq!(read_as(&Before { amount: 3 }), Some(unset));
    }

    #[test]
    fn a_set_field_is_its_tag_and_its_bytes() {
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
    fn a_reply_skips_what_its_reader_does_not_know() {
        let later = After { parts: vec![Part { weight: 1 }], ..with_note() };
        assert_eq!(read_as(&later), Some(Reply { amount: 3, flag: false }));
    }
}
