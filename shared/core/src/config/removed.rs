//! Settings that earlier releases had. They only cause a warning, so that an upgraded node starts
//! with its old configuration.

const NO_WRITE_BACK: &str = "the cache stores every write before it answers";
const NO_COPIES: &str = "every cache node holds all keys, and CACHE_MEMORY_BYTES limits their size";

/// Each removed setting, and what applies instead.
const REMOVED: [(&str, &str); 5] = [
    ("WRITE_POLICY", NO_WRITE_BACK),
    ("CACHE_MAX_DIRTY_MS", NO_WRITE_BACK),
    ("CACHE_BYTES", NO_COPIES),
    ("CACHE_ENTRIES", NO_COPIES),
    ("CACHE_POLICY", NO_COPIES),
];

/// Returns the names of the removed settings.
pub fn removed_settings() -> impl Iterator<Item = &'static str> {
    REMOVED.into_iter().map(|(name, _)| name)
}

/// Returns the warning for `name`, if it is a removed setting.
pub(super) fn warning_for(name: &str) -> Option<String> {
    let (_, instead) = REMOVED.into_iter().find(|(removed, _)| *removed == name)?;
    Some(format!("{name} no longer has an effect: {instead}; remove the setting"))
}
