//! Numbers as Redis' C code converts, prints and generates them.

use mlua::Value;

/// Rounds toward zero. A number out of range becomes `i64::MIN`, as it does in Redis on x86-64.
#[expect(clippy::as_conversions, clippy::cast_possible_truncation, reason = "it should truncate")]
pub(super) fn truncate(number: f64) -> i64 {
    if number.abs() < float(i64::MAX) { number as i64 } else { i64::MIN }
}

/// Returns the nearest Lua number.
#[expect(clippy::as_conversions, clippy::cast_precision_loss, reason = "Lua has only doubles")]
pub(super) fn float(integer: i64) -> f64 {
    integer as f64
}

/// Returns the nearest Lua number.
#[expect(clippy::as_conversions, clippy::cast_precision_loss, reason = "Lua has only doubles")]
pub(super) fn float_from_unsigned(integer: u64) -> f64 {
    integer as f64
}

/// Returns the nearest number in single precision.
#[expect(clippy::as_conversions, clippy::cast_possible_truncation, reason = "it should round")]
pub(super) fn single(number: f64) -> f32 {
    number as f32
}

/// Returns the number if it is whole and in range.
#[expect(clippy::float_cmp, reason = "only an exact conversion counts")]
pub(super) fn whole(number: f64) -> Option<i64> {
    Some(truncate(number)).filter(|integer| float(*integer) == number)
}

/// Returns the value if its Lua type is `number`, which mlua splits into two variants.
pub(super) fn number_of(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(float))
}

/// Returns the low 32 bits.
pub(super) fn low_bits(integer: i64) -> u32 {
    u32::try_from(integer & 0xffff_ffff).unwrap_or(0)
}

/// Reads up to eight bytes, the most significant first, as a Lua number.
pub(super) fn read_integer(bytes: &[u8], is_signed: bool) -> f64 {
    let is_negative = is_signed && bytes.first().is_some_and(|byte| *byte >= 0x80);
    let sign = if is_negative { u64::MAX } else { 0 };
    let bits = bytes.iter().fold(sign, |bits, byte| (bits << 8) | u64::from(*byte));
    if is_signed { float(bits.cast_signed()) } else { float_from_unsigned(bits) }
}

/// Reads a float of four or eight bytes, the most significant first.
pub(super) fn read_float(bytes: &[u8]) -> f64 {
    match bytes.try_into() {
        Ok(bytes) => f32::from_be_bytes(bytes).into(),
        Err(_) => bytes.try_into().map_or(f64::NAN, f64::from_be_bytes),
    }
}

/// Formats a number like C's `%.{digits}g`, for 1 to 17 digits.
pub(super) fn format(number: f64, digits: u32) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    if let Some(integer) = whole(number)
        && (1..10_u64.pow(digits)).contains(&integer.unsigned_abs())
    {
        return integer.to_string();
    }
    let decimals = |exponent| usize::try_from(i64::from(digits) - 1 - exponent).ok();
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
            .to_owned()
    };
    let scientific = format!("{number:.*e}", decimals(0).unwrap_or(0));
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i64 = exponent.parse().unwrap_or(0);
    match decimals(exponent) {
        Some(decimals) if exponent >= -4 => trim(&format!("{number:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

/// POSIX's `lrand48`, so that `math.randomseed` gives the same sequence as in Redis.
#[derive(Debug)]
pub(super) struct Random(u64);

impl Random {
    /// Uses all bits of the seed.
    pub(super) const fn new(seed: u64) -> Self {
        // Neighboring seeds would otherwise start with almost the same number.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16)
    }

    /// Seeds like `srand48`.
    pub(super) fn from_script(seed: u32) -> Self {
        Self((u64::from(seed) << 16) | 0x330e)
    }

    /// Returns the next number in `[0, 1)`.
    pub(super) fn fraction(&mut self) -> f64 {
        const MAX: u64 = (1 << 31) - 1;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
        float_from_unsigned((self.0 >> 17) % MAX) / float_from_unsigned(MAX)
    }
}
