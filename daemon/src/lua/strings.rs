//! The functions of `string` whose originals can run long. `bounded.lua` adds the others.

use std::ops::Range;

use mlua::{Error, IntoLua, MultiValue, Result, Value};

use super::native::{Call, Native};
use super::pattern::{Capture, Matcher};

pub(super) const FUNCTIONS: &[(&str, Native)] =
    &[("find", find), ("match", first_match), ("gsub", gsub), ("rep", rep)];

/// Returns the offset that the third argument names. A negative one counts from the end.
fn start_offset(call: &Call<'_>, length: usize) -> Result<usize> {
    let position = call.integer_or(3, 1)?;
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    Ok(if position < 0 {
        length.saturating_sub(distance)
    } else {
        distance.saturating_sub(1).min(length)
    })
}

/// Appends the captures of a match to `results`, or `whole` if the pattern has none.
fn with_captures(
    call: &Call<'_>,
    mut results: MultiValue,
    text: &[u8],
    matcher: &Matcher<'_>,
    whole: Option<Range<usize>>,
) -> Result<MultiValue> {
    let whole = whole.filter(|_| matcher.captures.is_empty()).map(Capture::Text);
    for capture in matcher.captures.iter().chain(&whole) {
        results.push_back(match capture {
            Capture::Position(offset) => (offset + 1).into_lua(call.lua)?,
            Capture::Text(range) => call.string(text.get(range.clone()).unwrap_or_default())?,
            Capture::Open(_) => return Err(Error::runtime("unfinished capture")),
        });
    }
    Ok(results)
}

fn find(call: &Call<'_>) -> Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let from = start_offset(call, text.len())?;
    let mut characters = pattern.iter().take_while(|byte| **byte != 0);
    if call.is_true(4) || !characters.any(|byte| b"^$*+?.([%-".contains(byte)) {
        return match memchr::memmem::find(text.split_at(from).1, &pattern) {
            Some(offset) => call.returns((from + offset + 1, from + offset + pattern.len())),
            None => call.returns(Value::Nil),
        };
    }
    let mut matcher = Matcher::new(&call.meter, &text, &pattern, true);
    let Some(found) = matcher.find(from)? else { return call.returns(Value::Nil) };
    with_captures(call, call.returns((found.start + 1, found.end))?, &text, &matcher, None)
}

fn first_match(call: &Call<'_>) -> Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let mut matcher = Matcher::new(&call.meter, &text, &pattern, true);
    let Some(found) = matcher.find(start_offset(call, text.len())?)? else {
        return call.returns(Value::Nil);
    };
    with_captures(call, MultiValue::new(), &text, &matcher, Some(found))
}

/// Takes a text, a pattern, an offset and whether `^` anchors. Returns the offsets of the next
/// match and its captures.
pub(super) fn find_next(call: &Call<'_>) -> Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let from = usize::try_from(call.integer(3)?).unwrap_or(usize::MAX);
    let mut matcher = Matcher::new(&call.meter, &text, &pattern, call.is_true(4));
    let Some(found) = matcher.find(from)? else { return call.returns(()) };
    with_captures(call, call.returns((found.start, found.end))?, &text, &matcher, Some(found))
}

/// Implements `gsub` for a replacement that is a string.
fn gsub(call: &Call<'_>) -> Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let limit = call.integer_or(4, i64::MAX)?;
    if !(call.get(3).is_string() || call.get(3).is_integer() || call.get(3).is_number()) {
        return Err(call.bad_argument(3, "string/function/table expected"));
    }
    let template = call.bytes(3)?;
    let mut matcher = Matcher::new(&call.meter, &text, &pattern, true);
    let (mut out, mut count, mut from, mut copied) = (Vec::new(), 0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(from)?
    {
        call.meter.append(&mut out, text.get(copied..found.start).unwrap_or_default())?;
        expand(call, &template, &text, &found, &matcher.captures, &mut out)?;
        (count, copied, from) = (count + 1, found.end, found.end.max(found.start + 1));
        if matcher.is_anchored {
            break;
        }
    }
    call.meter.append(&mut out, text.split_at(copied).1)?;
    call.returns((call.string(&out)?, count))
}

/// Appends the replacement for one match, in which `%0` to `%9` stand for captures.
fn expand(
    call: &Call<'_>,
    template: &[u8],
    text: &[u8],
    found: &Range<usize>,
    captures: &[Capture],
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        let literal = if byte == b'%' { bytes.next().unwrap_or(0) } else { byte };
        if byte != b'%' || !literal.is_ascii_digit() {
            call.meter.append(out, &[literal])?;
            continue;
        }
        let index = usize::from(literal - b'0').checked_sub(1);
        let range = match (index, index.and_then(|index| captures.get(index))) {
            (None | Some(0), None) => found,
            (_, Some(Capture::Text(range))) => range,
            (_, Some(Capture::Position(offset))) => {
                call.meter.append(out, (offset + 1).to_string().as_bytes())?;
                continue;
            }
            (_, Some(Capture::Open(_))) => return Err(Error::runtime("unfinished capture")),
            (Some(_), None) => return Err(Error::runtime("invalid capture index")),
        };
        call.meter.append(out, text.get(range.clone()).unwrap_or_default())?;
    }
    Ok(())
}

fn rep(call: &Call<'_>) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    call.meter.admit(text.len().saturating_mul(count))?;
    call.returns(call.string(&text.repeat(count))?)
}
