//! Names of locks, owners and nodes: validated when they are created, and valid from then on.

use std::fmt;
use std::sync::Arc;

use crate::protocol::fault::{Code, Fault};

/// Maximum length of a name in bytes.
pub const NAME_MAX: usize = 255;

/// A name of a lock, an owner or a node: 1 to 255 bytes of UTF-8 without control characters.
///
/// # Errors
/// Every way to create a name, including deserialisation, rejects invalid text, so a name received
/// from the network does not need to be checked again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>); // shared, as every grant, event and saved outcome has its names again

impl Name {
    /// Validates `text` and creates a name. `what` describes the value in the error message.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if `text` is empty, too long, or contains a control character.
    pub fn parse(what: &str, text: &str) -> Result<Self, Fault> {
        validate_text(what, text, "name", NAME_MAX).map(Self)
    }

    /// Creates a name from text that has passed all checks except the length. Returns `None` if it
    /// is too long.
    pub(crate) fn of_checked(text: &Arc<str>) -> Option<Self> {
        (text.len() <= NAME_MAX).then(|| Self(Arc::clone(text)))
    }

    pub(crate) fn into_text(self) -> Arc<str> {
        self.0
    }
}

/// Checks that `text` has 1 to `most` bytes and no control characters. `what` and `kind` describe
/// the value in the error.
pub(crate) fn validate_text(
    what: &str,
    text: &str,
    kind: &str,
    most: usize,
) -> Result<Arc<str>, Fault> {
    let bad = |why: &str| {
        Fault::new(Code::InvalidArgument, format!("{what} {:?} {why}", Shortened(text)))
            .hint(format!("a {kind} is 1 to {most} bytes of UTF-8 without control characters"))
    };
    if text.is_empty() {
        return Err(bad("is empty"));
    }
    if text.len() > most {
        return Err(bad(&format!("has {} bytes", text.len())));
    }
    if has_control_character(text) {
        return Err(bad("contains a control character"));
    }
    Ok(text.into())
}

pub(crate) fn has_control_character(text: &str) -> bool {
    // The fold has no branch, so that the compiler can vectorize it.
    let is_plain = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    !is_plain && text.chars().any(char::is_control)
}

/// A serde visitor that validates a borrowed string. Going through a `String` would copy the text
/// twice.
pub(crate) struct Parsed<F>(pub(crate) F);

impl<T, F: FnOnce(&str) -> Result<T, Fault>> serde::de::Visitor<'_> for Parsed<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        self.0(text).map_err(E::custom)
    }
}

/// Makes a type that wraps an `Arc<str>`, and has a function `parse`, behave like a string.
macro_rules! checked_text {
    ($type:ident, $what:literal) => {
        impl $type {
            /// Returns the value as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $type {
            type Error = Fault;
            fn try_from(text: String) -> Result<Self, Fault> {
                Self::parse($what, &text)
            }
        }

        impl From<$type> for String {
            fn from(text: $type) -> Self {
                text.as_str().to_owned()
            }
        }

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_string($crate::protocol::name::Parsed(|text: &str| {
                    $type::parse($what, text)
                }))
            }
        }

        impl AsRef<str> for $type {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}
pub(crate) use checked_text;

checked_text!(Name, "name");

/// Displays at most 64 characters of a text, which may be very long.
struct Shortened<'a>(&'a str);

impl fmt::Debug for Shortened<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(64) {
            Some((end, _)) => write!(f, "{:?}…", self.0.get(..end).unwrap_or_default()),
            None => write!(f, "{:?}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_have_1_to_255_bytes_and_no_control_characters() {
        assert!(Name::parse("lock", "deploy/prod é").is_ok());
        assert!(Name::parse("lock", &"x".repeat(255)).is_ok());
        for bad in ["", "a\0b", "a\nb", "\u{1b}[31m", &"x".repeat(256), &"x".repeat(1 << 20)] {
            let fault = Name::parse("lock", bad).unwrap_err();
            assert_eq!(fault.code, Code::InvalidArgument);
            assert!(fault.message.len() < 400, "{}", fault.message.len());
        }
    }

    #[test]
    fn deserialization_rejects_invalid_names() {
        let bytes = postcard::to_stdvec("a\nb").unwrap();
        assert!(postcard::from_bytes::<Name>(&bytes).is_err());
    }
}
