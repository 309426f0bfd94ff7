//! Recognises the scripts of well-known lock, cache and rate limiter libraries. No Lua is run: the
//! effect of a known script is applied to its key as one atomic change. Any other script is refused.

mod known;
#[cfg(test)]
mod tests;
mod words;

pub use self::known::{find_by_digest, recognise};
use crate::migrate::cache::ordered::script::Meaning;

/// What a known script does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Script {
    /// The script operates on a single key.
    OnKey(Meaning),
    /// The script deletes the keys that match this pattern.
    Clear(Vec<u8>),
}
