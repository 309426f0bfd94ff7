//! Identities and modes as texts: 64-bit numbers are strings in JSON.

use dsync_core::lock::Mode;

/// A request id: 32 hexadecimal digits.
pub fn hex_id(id: u128) -> String {
    format!("{id:032x}")
}

/// A 64-bit number in JSON.
pub fn long(number: u64) -> String {
    number.to_string()
}

/// A mode: `exclusive`, `shared`, `permits 2/5`.
pub fn mode(mode: Mode) -> String {
    match mode {
        Mode::Exclusive => "exclusive".to_owned(),
        Mode::Shared => "shared".to_owned(),
        Mode::Permits { take, of } => format!("permits {take}/{of}"),
    }
}
