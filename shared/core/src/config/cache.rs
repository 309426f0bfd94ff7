//! Configuration of the cache role.

use super::Key;
use super::problem::quote_value;
use super::tuning::read_milliseconds;
use super::values::Values;
use crate::cache::places::Places;
use crate::cache::readers::DEFAULT_LEASE_MS;
use crate::limits::memory::CACHED_BYTES;
use crate::text::scale_decimal;

const MIB: u64 = 1024 * 1024;

/// Settings of the cache role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheConfig {
    /// `CACHE_MEMORY_BYTES`: the memory that all keys may take, if it is set.
    pub memory_bytes: Option<u64>,
    /// `CACHE_LEASE_MS`: how long a disconnected node may still read its replica.
    pub lease_ms: u64,
    /// `CACHE_EVICT`: the places that hold only cached values.
    pub evict: Places,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { memory_bytes: None, lease_ms: DEFAULT_LEASE_MS, evict: Places::default() }
    }
}

pub(super) fn read_cache_config(values: &mut Values) -> CacheConfig {
    let is_limited = values.get(Key::CacheMemoryBytes).is_some();
    let bytes = read_byte_size(values, Key::CacheMemoryBytes, CACHED_BYTES);
    let lease_ms = read_milliseconds(values, Key::CacheLeaseMs, DEFAULT_LEASE_MS, 100, 60_000);
    let fix = "Redis databases and prefixes, such as CACHE_EVICT=1,pages/";
    let evict = values.read(Key::CacheEvict, Places::default(), fix, Places::parse);
    values.record_effective(Key::CacheEvict, evict.to_string());
    CacheConfig { memory_bytes: is_limited.then_some(bytes), lease_ms, evict }
}

/// Reads a setting that has two possible values. The first one is the default.
pub(super) fn read_choice<T: Copy>(
    values: &mut Values,
    key: Key,
    names: [(&'static str, T); 2],
) -> T {
    let [first, second] = names;
    let fix = format!("{}={} or {}={}", key.name(), first.0, key.name(), second.0);
    let (name, value) = values.read(key, first, &fix, |text| {
        let lower = text.to_ascii_lowercase();
        let found = names.into_iter().find(|(name, _)| *name == lower);
        found.ok_or_else(|| format!("{} is not a supported value", quote_value(text)))
    });
    values.record_effective(key, name);
    value
}

/// Parses a size as Docker, Kubernetes and Redis spell it: `2g`, `512Mi`, `1.5GB`, or a number of
/// bytes. Every unit is a power of 1024.
pub(super) fn parse_byte_size(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let (number, unit) = lower.split_at(lower.find(char::is_alphabetic).unwrap_or(lower.len()));
    let factor = match unit.strip_suffix('b').unwrap_or(unit) {
        "" if !number.contains('.') => Some(1),
        "k" | "ki" => Some(1 << 10),
        "m" | "mi" => Some(1 << 20),
        "g" | "gi" => Some(1 << 30),
        "t" | "ti" => Some(1 << 40),
        _ => None,
    };
    let bytes = factor.and_then(|factor| scale_decimal(number.trim_end(), factor));
    bytes.ok_or_else(|| format!("{} is not a number of bytes", quote_value(text)))
}

/// Reads a size of at least 1 MiB.
pub(super) fn read_byte_size(values: &mut Values, key: Key, default: u64) -> u64 {
    // For `MAX_MEMORY_BYTES`, suggest the minimum that the manual gives for a whole node.
    let example = if key == Key::MaxMemoryBytes { "512MiB" } else { "256MiB" };
    let fix = format!("{}={example}, or a number of bytes, at least 1MiB", key.name());
    let value = values.read(key, default, &fix, |text| {
        let bytes = parse_byte_size(text)?;
        if bytes < MIB {
            Err(format!("{} is less than 1MiB", quote_value(text)))
        } else {
            Ok(bytes)
        }
    });
    values.record_effective(key, value.to_string());
    value
}
