//! Size limits for untrusted JSON. A list of small values takes about 40 times as much memory once
//! it is decoded.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Maximum number of values in one parameter, and of fields in a request body. A verb may apply a
/// lower limit to its own lists.
pub(super) const VALUES_MAX: usize = 10_000;

/// A list of at most `MAX` items. Deserialization fails as soon as the limit is exceeded.
#[derive(Debug)]
pub struct AtMost<T, const MAX: usize>(Vec<T>);

impl<T, const MAX: usize> Default for AtMost<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T, const MAX: usize> Deref for AtMost<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T, const MAX: usize> From<AtMost<T, MAX>> for Vec<T> {
    fn from(list: AtMost<T, MAX>) -> Self {
        list.0
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for AtMost<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(AtMostVisitor::<T, MAX>(PhantomData))
    }
}

struct AtMostVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for AtMostVisitor<T, MAX> {
    type Value = AtMost<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(item) = items.next_element()? {
            if all.len() == MAX {
                return Err(A::Error::custom(format!("a list has more than {MAX} items")));
            }
            all.push(item);
        }
        Ok(AtMost(all))
    }
}

/// Returns whether `json` contains more than roughly `limit` values across all nesting levels,
/// without decoding it.
pub fn exceeds_value_count(json: &[u8], limit: usize) -> bool {
    if json.len() <= limit {
        return false;
    }
    let mut values = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    json.iter().any(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => values += 1,
            _ => {}
        }
        values > limit
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_values_are_counted_at_every_depth_but_not_inside_strings() {
        let json = br#"{"a": [1, [2, 3]], "b,,,,": "\",,,,[\\"}"#;
        assert!(exceeds_value_count(json, 5) && !exceeds_value_count(json, 6));
    }

    #[test]
    fn list_longer_than_the_maximum_is_rejected() {
        let read = |json| serde_json::from_str::<AtMost<u8, 2>>(json).map(Vec::from);
        assert_eq!(read("[1, 2]").unwrap(), [1, 2]);
        assert!(read("[1, 2, 3]").unwrap_err().to_string().contains("more than 2 items"));
    }
}
