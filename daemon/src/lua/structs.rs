//! The `struct` library, with the sizes and byte order of a 64-bit little-endian machine.

use mlua::{Error, IntoLua, MultiValue, Result, Value};

use super::native::{Call, Native, push_result};
use super::number::{float_from_unsigned, number_of, read_float, read_integer, single, truncate};

pub(super) const FUNCTIONS: &[(&str, Native)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. With size 0, the data gives the size.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

#[derive(Debug, Clone, Copy)]
struct Field {
    kind: Kind,
    size: usize,
    /// The number of bytes before the field that align it.
    padding: usize,
}

/// Reads a format string.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    const fn new(call: &'a Call<'a>, rest: &'a [u8]) -> Self {
        Self { call, rest, is_big_endian: false, alignment: 1 }
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.call.meter.work(1)?;
            let next = number.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if i32::try_from(next).is_err() {
                return Err(Error::runtime("integral size overflow"));
            }
            (number, self.rest) = (Some(next), rest);
        }
        Ok(number.unwrap_or(default))
    }

    /// Returns the next field, which follows `offset` bytes.
    fn next(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first().filter(|letter| **letter != 0) {
            self.call.meter.value()?;
            let integer = if letter.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=32 => (integer, size),
                    size => {
                        let why = format!("integral size {size} is larger than limit of 32");
                        return Err(Error::runtime(why));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.number(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.control(letter)?;
                    continue;
                }
            };
            let mask = if kind == Kind::Characters { 0 } else { size.clamp(1, self.alignment) - 1 };
            return Ok(Some(Field { kind, size, padding: (mask + 1 - (offset & mask)) & mask }));
        }
        Ok(None)
    }

    fn control(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => {
                self.alignment = self.number(8)?;
                if !self.alignment.is_power_of_two() {
                    let why = format!("alignment {} is not a power of 2", self.alignment);
                    return Err(Error::runtime(why));
                }
            }
            _ => {
                let why = format!("invalid format option '{}'", char::from(letter));
                return Err(self.call.bad_argument(1, &why));
            }
        }
        Ok(())
    }
}

fn pack(call: &Call<'_>) -> Result<MultiValue> {
    let format = call.bytes(1)?;
    let (mut format, mut out, mut position) = (Format::new(call, &format), Vec::new(), 1);
    while let Some(Field { kind, size, padding }) = format.next(out.len())? {
        out.resize(out.len() + padding, 0);
        position += usize::from(kind != Kind::Padding);
        let mut bytes = match kind {
            Kind::Padding => vec![0],
            Kind::Float if size == 4 => single(call.number(position)?).to_le_bytes().to_vec(),
            Kind::Float => call.number(position)?.to_le_bytes().to_vec(),
            Kind::Signed | Kind::Unsigned => {
                // A number of 2^63 or more has the same low bits as this negative one.
                let number = call.number(position)?;
                let wrap = float_from_unsigned(u64::MAX);
                let number = if number >= wrap / 2.0 { number - wrap } else { number };
                truncate(number).to_le_bytes().to_vec()
            }
            Kind::Characters | Kind::Terminated => {
                let text = call.bytes(position)?;
                let part = if size == 0 { Some(&*text) } else { text.get(..size) };
                let part = part.ok_or_else(|| call.bad_argument(position, "string too short"))?;
                call.meter.append(&mut out, part)?;
                out.extend((kind == Kind::Terminated).then_some(0));
                continue;
            }
        };
        bytes.resize(size, 0);
        if format.is_big_endian {
            bytes.reverse();
        }
        call.meter.append(&mut out, &bytes)?;
    }
    call.returns(call.string(&out)?)
}

fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let (format, data) = (call.bytes(1)?, call.bytes(2)?);
    let mut offset = usize::try_from(call.integer_or(3, 1)?.saturating_sub(1))
        .map_err(|_| call.bad_argument(3, "offset must be 1 or greater"))?;
    let (mut format, mut results) = (Format::new(call, &format), MultiValue::new());
    let too_short = || call.bad_argument(2, "data string too short");
    while let Some(Field { kind, mut size, padding }) = format.next(offset)? {
        offset += padding;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = memchr::memchr(0, rest)
                .ok_or_else(|| Error::runtime("unfinished string in data"))?;
            offset += 1;
        } else if kind == Kind::Characters && size == 0 {
            let previous = results.pop_back().as_ref().and_then(number_of);
            let previous =
                previous.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?;
            size = usize::try_from(truncate(previous)).map_err(|_| too_short())?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size;
        let value = match kind {
            Kind::Padding => continue,
            Kind::Characters | Kind::Terminated => call.string(bytes)?,
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                Value::Number(read_number(kind, bytes, format.is_big_endian))
            }
        };
        push_result(&mut results, value)?;
    }
    results.push_back((offset + 1).into_lua(call.lua)?);
    Ok(results)
}

fn read_number(kind: Kind, bytes: &[u8], is_big_endian: bool) -> f64 {
    let mut bytes = bytes.to_vec();
    if !is_big_endian {
        bytes.reverse();
    }
    if kind == Kind::Float {
        read_float(&bytes)
    } else {
        read_integer(&bytes, kind == Kind::Signed)
    }
}

fn size(call: &Call<'_>) -> Result<MultiValue> {
    let format = call.bytes(1)?;
    let (mut format, mut total) = (Format::new(call, &format), 0);
    while let Some(Field { kind, size, padding }) = format.next(total)? {
        if kind == Kind::Terminated {
            return Err(call.bad_argument(1, "option 's' has no fixed size"));
        } else if kind == Kind::Characters && size == 0 {
            return Err(call.bad_argument(1, "option 'c0' has no fixed size"));
        }
        total += padding + size;
    }
    call.returns(total)
}
