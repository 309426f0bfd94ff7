//! Parses and formats numbers as format 6 did.

use crate::resp::reply::Reply;

/// Maximum number of decimal places that Redis writes.
const DECIMALS_MAX: usize = 17;
/// A longer text is not parsed as a float, as in Redis.
const FLOAT_BYTES_MAX: usize = 5 * 1024;

/// Parses a decimal integer without a plus sign, spaces or leading zeros.
pub(super) fn parse_strict_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    if digits.is_empty() || (digits.starts_with(b"0") && text.len() > 1) {
        return None;
    }
    digits.iter().try_fold(0_i64, |sum, byte| {
        let digit = byte.is_ascii_digit().then(|| i64::from(byte - b'0'))?;
        sum.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// Parses an integer argument. Fails with the error reply that Redis would send.
pub(super) fn parse_integer_argument(text: &[u8]) -> Result<i64, Reply> {
    parse_strict_integer(text).ok_or_else(Reply::not_an_integer)
}

pub(super) fn parse_float_argument(text: &[u8]) -> Result<f64, Reply> {
    let text = Some(text).filter(|text| text.len() < FLOAT_BYTES_MAX);
    let number = text.and_then(|text| std::str::from_utf8(text).ok()?.parse::<f64>().ok());
    number.filter(|it| !it.is_nan()).ok_or_else(|| Reply::error("value is not a valid float"))
}

/// Adds two floats, and formats the sum. Redis adds with 80 bits, so its 0.1 + 0.2 is 0.3. To match
/// that, the sum is rounded to the decimal places of its operands.
pub(super) fn format_float_sum(one: f64, other: f64) -> Result<String, Reply> {
    let sum = one + other;
    if !sum.is_finite() {
        return Err(Reply::error("increment would produce NaN or Infinity"));
    }
    let decimals = |it: f64| it.to_string().split_once('.').map_or(0, |(_, rest)| rest.len());
    let decimals = decimals(one).max(decimals(other)).min(DECIMALS_MAX);
    let rounded: f64 = format!("{sum:.decimals$}").parse().unwrap_or(sum);
    // Adding zero turns -0 into 0.
    Ok((rounded + 0.0).to_string())
}

/// Converts a length or a count to the integer of a reply, saturating at the maximum.
pub(super) fn saturating_i64(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
