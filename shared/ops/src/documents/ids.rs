//! Formats ids and lock modes as strings. In JSON, 64-bit numbers are strings.

use dsync_core::lock::Mode;

/// Formats a request id as 32 hexadecimal digits.
pub fn hex_id(id: u128) -> String {
    format!("{id:032x}")
}

/// Formats a 64-bit number as a string for JSON.
pub fn format_u64(number: u64) -> String {
    number.to_string()
}

/// Formats a lock mode: `exclusive`, `shared` or, for example, `permits 2/5`.
pub fn format_mode(mode: Mode) -> String {
    match mode {
        Mode::Exclusive => "exclusive".to_owned(),
        Mode::Shared => "shared".to_owned(),
        Mode::Permits { take, of } => format!("permits {take}/{of}"),
    }
}
