//! Protects scripts while a slot of a Redis Cluster is moved.

use crate::store::redis::cluster::hash_tag;

/// Returns the keys of a call, plus a key in the same slot that never exists.
///
/// While a slot moves to another server key by key, some keys of a script may be on the other
/// server, and undeclared ones would seem to be missing. Because one declared key does not exist,
/// Redis returns TRYAGAIN before it executes anything, until the whole slot has moved.
pub(in crate::store::redis) fn with_absent_key(keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let absent = keys.first().map(|first| [b"dsync:none:{", hash_tag(first), b"}"].concat());
    keys.iter().cloned().chain(absent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_key_has_the_same_slot_as_the_first_key() {
        let absent = |key: &str| {
            let keys = with_absent_key(&[key.as_bytes().to_vec()]);
            String::from_utf8(keys[1].clone()).unwrap()
        };
        assert_eq!(absent("dsync:{p063}:mail:c"), "dsync:none:{p063}");
        assert_eq!(absent("dsync:members"), "dsync:none:{dsync:members}");
        assert_eq!(absent("a{}b"), "dsync:none:{a{}b}");
        assert!(with_absent_key(&[]).is_empty());
    }
}
