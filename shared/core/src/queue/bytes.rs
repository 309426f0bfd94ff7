//! Serializes a byte vector as bytes and not as a sequence of numbers.

use std::fmt;

use serde::de::Visitor;
use serde::{Deserializer, Serializer};

pub(crate) fn serialize<S: Serializer>(data: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(data)
}

pub(crate) fn deserialize<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: From<Vec<u8>>,
{
    deserialize_as(from, |data| data.to_vec().into())
}

/// Converts the borrowed bytes, so that a target other than a vector copies them only once.
pub(crate) fn deserialize_as<'de, D, T>(from: D, convert: fn(&[u8]) -> T) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: From<Vec<u8>>,
{
    struct Bytes<T>(fn(&[u8]) -> T);
    impl<T: From<Vec<u8>>> Visitor<'_> for Bytes<T> {
        type Value = T;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }
        fn visit_bytes<E>(self, data: &[u8]) -> Result<T, E> {
            Ok(self.0(data))
        }
        fn visit_byte_buf<E>(self, data: Vec<u8>) -> Result<T, E> {
            Ok(data.into())
        }
    }
    from.deserialize_byte_buf(Bytes(convert))
}
