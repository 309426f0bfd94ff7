//! Keys of the cache. They may be longer than other names, because URLs and queries are keys.

use std::sync::Arc;

use crate::protocol::fault::Fault;
use crate::protocol::name::{NAME_MAX, Name, checked_text, validate_text};

/// Maximum length of a key in bytes.
pub const KEY_MAX: usize = 1_024;

/// A key of the cache: 1 to 1 024 bytes of UTF-8 without control characters.
///
/// A key is encoded like a [`Name`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

checked_text!(Key, "key");

impl Key {
    /// Parses a key. `what` names the argument in the error message.
    ///
    /// # Errors
    /// Returns `InvalidArgument`, naming the rule that `text` violates.
    pub fn parse(what: &str, text: &str) -> Result<Self, Fault> {
        validate_text(what, text, "key", KEY_MAX).map(Self)
    }

    /// Converts the key to a name. Returns `None` if it is longer than 255 bytes.
    pub fn as_name(&self) -> Option<Name> {
        Name::of_checked(&self.0)
    }

    /// Returns whether the key is longer than 255 bytes.
    pub fn is_long(&self) -> bool {
        self.0.len() > NAME_MAX
    }

    /// Returns the key as a name for use in messages. A long key is truncated and ends with an
    /// ellipsis.
    #[doc(hidden)]
    pub fn shortened(&self) -> Name {
        let mut text = Arc::clone(&self.0);
        let mut end = NAME_MAX;
        loop {
            if let Some(name) = Name::of_checked(&text) {
                return name;
            }
            if let Some(begin) = self.0.get(..end) {
                text = format!("{begin}…").into();
            }
            end -= 1;
        }
    }
}

impl From<Name> for Key {
    fn from(name: Name) -> Self {
        Self(name.into_text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_keys_convert_to_names() {
        let key = |text: &str| Key::parse("key", text);
        let short = key(&"x".repeat(NAME_MAX)).unwrap();
        assert_eq!(short.as_name().map(Key::from), Some(short.clone()));
        assert_eq!(short.shortened().as_str(), short.as_str());
        let long = key(&"ü".repeat(KEY_MAX / 2)).unwrap();
        assert!(long.is_long() && long.as_name().is_none());
        assert_eq!(long.shortened().as_str(), format!("{}…", "ü".repeat(126)));
        let hint = key(&"x".repeat(KEY_MAX + 1)).unwrap_err().hint.unwrap();
        assert!(hint.starts_with("a key is 1 to 1024 bytes"), "{hint}");
        let bytes = postcard::to_stdvec(&"x".repeat(KEY_MAX + 1)).unwrap();
        assert!(postcard::from_bytes::<Key>(&bytes).is_err());
    }
}
