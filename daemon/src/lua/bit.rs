//! The `bit` library: operations on signed 32-bit integers.

use mlua::{MultiValue, Result};

use super::native::{Call, Native};
use super::number::low_bits;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("tobit", |call| result(call, bits(call, 1)?)),
    ("bnot", |call| result(call, !bits(call, 1)?)),
    ("bswap", |call| result(call, bits(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| shift(call, |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned())),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
    ("tohex", tohex),
];

fn bits(call: &Call<'_>, position: usize) -> Result<u32> {
    // Adding 2^52 + 2^51 rounds the number, and leaves it in the low bits of the mantissa.
    let shifted = call.number(position)? + 6_755_399_441_055_744.0;
    Ok(low_bits(shifted.to_bits().cast_signed()))
}

fn result(call: &Call<'_>, bits: u32) -> Result<MultiValue> {
    call.returns(bits.cast_signed())
}

fn fold(call: &Call<'_>, combine: fn(u32, u32) -> u32) -> Result<MultiValue> {
    let mut all = bits(call, 1)?;
    for position in 2..=call.arguments.len() {
        all = combine(all, bits(call, position)?);
    }
    result(call, all)
}

fn shift(call: &Call<'_>, apply: fn(u32, u32) -> u32) -> Result<MultiValue> {
    result(call, apply(bits(call, 1)?, bits(call, 2)?))
}

/// A negative number of digits selects upper case.
fn tohex(call: &Call<'_>) -> Result<MultiValue> {
    let value = bits(call, 1)?;
    let digits = if call.arguments.len() < 2 { 8 } else { bits(call, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let skipped = 8_usize.saturating_sub(digits.unsigned_abs().try_into().unwrap_or(8));
    call.returns(text.split_at(skipped).1)
}
