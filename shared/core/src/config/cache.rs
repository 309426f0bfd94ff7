//! Configuration of the cache role.

use super::Key;
use super::problem::quote_value;
use super::tuning::read_milliseconds;
use super::values::Values;
use crate::cache::readers::DEFAULT_LEASE_MS;
use crate::text::scale_decimal;

const MIB: u64 = 1024 * 1024;

/// Settings of the cache role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheConfig {
    /// `CACHE_MEMORY_BYTES`: the memory that all keys may take.
    pub memory_bytes: u64,
    /// `CACHE_LEASE_MS`: how long a disconnected node may still read its replica.
    pub lease_ms: u64,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { memory_bytes: 256 * MIB, lease_ms: DEFAULT_LEASE_MS }
    }
}

pub(super) fn read_cache_config(values: &mut Values) -> CacheConfig {
    let default = CacheConfig::default();
    CacheConfig {
        memory_bytes: read_byte_size(values, Key::CacheMemoryBytes, default.memory_bytes),
        lease_ms: read_milliseconds(values, Key::CacheLeaseMs, default.lease_ms, 100, 60_000),
    }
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
