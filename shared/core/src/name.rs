//! Names of locks, owners and nodes: validated when they are created, and valid from then on.

use std::fmt;
use std::sync::Arc;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::fault::{Code, Fault};

/// Maximum length of a name in bytes.
pub const NAME_MAX: usize = 255;

/// A name of a lock, an owner or a node: 1 to 255 bytes of UTF-8 without control characters.
///
/// # Errors
/// All ways to create a name, including deserialisation, refuse an invalid text, so a name from the
/// network need not be checked again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>); // shared, as every grant, event and saved outcome has its names again

impl Name {
    /// Creates a name from a text; `what` describes it in the error.
    ///
    /// # Errors
    /// `InvalidArgument` with the broken rule.
    pub fn parse(what: &str, text: &str) -> Result<Self, Fault> {
        let bad = |why: &str| {
            Fault::new(Code::InvalidArgument, format!("{what} {:?} {why}", Shortened(text)))
                .hint("a name is 1 to 255 bytes of UTF-8 without control characters")
        };
        if text.is_empty() {
            return Err(bad("is empty"));
        }
        if text.len() > NAME_MAX {
            return Err(bad(&format!("has {} bytes", text.len())));
        }
        if text.chars().any(char::is_control) {
            return Err(bad("contains a control character"));
        }
        Ok(Self(text.into()))
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = Fault;
    fn try_from(text: String) -> Result<Self, Fault> {
        Self::parse("name", &text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.as_str().to_owned()
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// Reads from a borrowed string: through a `String`, each name would be copied twice.
impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = Name;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Name, E> {
                Name::parse("name", text).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Text)
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl std::borrow::Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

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
    fn the_rule_holds_at_its_borders() {
        assert!(Name::parse("lock", "deploy/prod é").is_ok());
        assert!(Name::parse("lock", &"x".repeat(255)).is_ok());
        for bad in ["", "a\0b", "a\nb", "\u{1b}[31m", &"x".repeat(256), &"x".repeat(1 << 20)] {
            let fault = Name::parse("lock", bad).unwrap_err();
            assert_eq!(fault.code, Code::InvalidArgument);
            assert!(fault.message.len() < 400, "{}", fault.message.len());
        }
    }

    #[test]
    fn a_bad_name_is_refused_on_the_wire_too() {
        let bytes = postcard::to_stdvec("a\nb").unwrap();
        assert!(postcard::from_bytes::<Name>(&bytes).is_err());
    }
}
