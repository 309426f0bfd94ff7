//! Parses and formats numbers as Redis does.

use std::time::Duration;

use super::reply::Reply;

/// Maximum number of decimal places that Redis writes.
const DECIMALS_MAX: usize = 17;
/// A longer text is not parsed as a float, as in Redis.
const FLOAT_BYTES_MAX: usize = 5 * 1024;

/// Parses a decimal integer without a plus sign, spaces or leading zeros.
pub(crate) fn parse_strict_integer(text: &[u8]) -> Option<i64> {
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
pub(crate) fn parse_integer_argument(text: &[u8]) -> Result<i64, Reply> {
    parse_strict_integer(text).ok_or_else(Reply::not_an_integer)
}

/// Parses a number from `least` to `most`.
pub(crate) fn parse_within(text: &[u8], least: i64, most: i64) -> Result<i64, Reply> {
    let number = Some(parse_integer_argument(text)?).filter(|it| (least..=most).contains(it));
    number.ok_or_else(|| {
        Reply::error(format!("value is out of range, value must between {least} and {most}"))
    })
}

pub(crate) fn parse_float_argument(text: &[u8]) -> Result<f64, Reply> {
    let text = Some(text).filter(|text| text.len() < FLOAT_BYTES_MAX);
    let text = text.and_then(|text| std::str::from_utf8(text).ok());
    let number = text.and_then(|text| text.parse::<f64>().ok().or_else(|| parse_hexadecimal(text)));
    number.filter(|it| !it.is_nan()).ok_or_else(|| Reply::error("value is not a valid float"))
}

/// Returns whether a text became `number` only because it is too large or too small for a float.
pub(crate) fn is_out_of_range(text: &[u8], number: f64) -> bool {
    let mut digits = text.iter().take_while(|byte| !b"eE".contains(byte));
    (number.is_infinite() || number == 0.0) && digits.any(|digit| (b'1'..=b'9').contains(digit))
}

/// Parses an integer such as `0x1f`, which Redis accepts as a float.
fn parse_hexadecimal(text: &str) -> Option<f64> {
    let digits = text.strip_prefix("0x").filter(|digits| !digits.is_empty())?;
    digits
        .chars()
        .try_fold(0.0_f64, |sum, digit| Some(sum.mul_add(16.0, digit.to_digit(16)?.into())))
}

/// Parses a float as Redis does for ranges and `SORT`: spaces may precede it, and an empty text is 0.
pub(crate) fn parse_lenient_float(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_float_argument(text.trim_ascii_start()).ok() }
}

/// Adds two floats, and formats the sum. Redis adds with 80 bits, so its 0.1 + 0.2 is 0.3. To match
/// that, the sum is rounded to the decimal places of its operands.
pub(crate) fn format_float_sum(one: f64, other: f64) -> Result<String, Reply> {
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
pub(crate) fn saturating_i64(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Formats a score with the fewest digits that identify it, and with an exponent where `%.17g` has
/// one.
pub fn format_double(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number == 0.0 || number.is_infinite() || (1e-4..1e17).contains(&number.abs()) {
        return number.to_string();
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
}

/// Parses the timeout of a blocking command, in seconds. `None` means for ever.
///
/// # Errors
/// Fails with the error reply that Redis would send.
pub fn parse_timeout(text: &[u8]) -> Result<Option<Duration>, Reply> {
    let seconds = parse_float_argument(text)
        .map_err(|_| Reply::error("timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(Reply::error("timeout is negative"));
    }
    let timeout = Duration::try_from_secs_f64(seconds).ok();
    let timeout = timeout
        .filter(|timeout| i64::try_from(timeout.as_millis()).is_ok_and(|ms| ms < i64::MAX / 2));
    let timeout = timeout.ok_or_else(|| Reply::error("timeout is out of range"))?;
    Ok((seconds > 0.0).then_some(timeout))
}
