//! The `cmsgpack` library.

use mlua::{Error, IntoLua, MultiValue, Result, Table, Value};

use super::limits::DEPTH_MAX;
use super::native::{Call, Native, push_result};
use super::number::{number_of, read_float, read_integer, single, whole};

/// Tables that are nested more deeply are packed as nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?)),
];

fn pack(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { call, out: Vec::new() };
    call.arguments.iter().try_for_each(|value| packer.value(value, 0))?;
    call.returns(call.string(&packer.out)?)
}

struct Packer<'a> {
    call: &'a Call<'a>,
    out: Vec<u8>,
}

impl Packer<'_> {
    fn write(&mut self, marker: u8, bytes: &[u8]) -> Result<()> {
        self.out.push(marker);
        self.call.meter.append(&mut self.out, bytes)
    }

    /// Writes a marker and the low `size` bytes of an integer.
    fn sized(&mut self, marker: u8, integer: i64, size: usize) -> Result<()> {
        self.write(marker, integer.to_be_bytes().split_at(8 - size).1)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.call.meter.value()?;
        match (value, number_of(value)) {
            (_, Some(number)) => self.number(number),
            (Value::Boolean(truth), _) => self.write(0xc2 + u8::from(*truth), &[]),
            (Value::String(text), _) => {
                let text = text.as_bytes();
                match i64::try_from(text.len()).unwrap_or(i64::MAX) {
                    length @ 32..0x100 => self.sized(0xd9, length, 1)?,
                    length => self.header(length, 0xa0, 32, 0xda)?,
                }
                self.call.meter.append(&mut self.out, &text)
            }
            (Value::Table(table), _) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.write(0xc0, &[]),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let Some(integer) = whole(number) else {
            let short = single(number);
            return if f64::from(short).to_bits() == number.to_bits() && !number.is_nan() {
                self.write(0xca, &short.to_be_bytes())
            } else {
                self.write(0xcb, &number.to_be_bytes())
            };
        };
        let (marker, size) = match integer {
            -32..0x80 => (integer.to_le_bytes()[0], 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.sized(marker, integer, size)
    }

    /// Writes a length: inside the marker `short` if it is below `limit`, and otherwise after the
    /// marker `long` or its successor.
    fn header(&mut self, length: i64, short: u8, limit: u8, long: u8) -> Result<()> {
        match u8::try_from(length) {
            Ok(length) if length < limit => self.write(short + length, &[]),
            _ if length < 0x1_0000 => self.sized(long, length, 2),
            _ => self.sized(long + 1, length, 4),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Some((count, largest)) = self.call.array_shape(table)?
            && count == largest
        {
            self.header(count, 0x90, 16, 0xdc)?;
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        let mut entries = table.pairs::<Value, Value>();
        let count = entries.try_fold(0, |count, _| self.call.meter.value().map(|()| count + 1))?;
        self.header(count, 0x80, 16, 0xde)?;
        for entry in table.pairs::<Value, Value>() {
            let (name, value) = entry?;
            self.value(&name, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }
}

/// Without a limit and an offset, returns all values. Otherwise returns the next offset, or -1 at
/// the end, and up to `limit` values.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let length = text.len();
    let (Ok(limit), Ok(offset)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let rest = text.get(offset..).ok_or_else(|| {
        Error::runtime(format!("Start offset {offset} greater than input length {length}."))
    })?;
    let wants_all = limit == 0 && offset == 0;
    let (mut unpacker, mut results) = (Unpacker { call, rest }, MultiValue::new());
    while !unpacker.rest.is_empty() && (wants_all || results.len() < limit) {
        push_result(&mut results, unpacker.value(0)?)?;
    }
    if !wants_all {
        results.push_front(match unpacker.rest.len() {
            0 => Value::Integer(-1),
            left => (length - left).into_lua(call.lua)?,
        });
    }
    Ok(results)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn length(&mut self, size: usize) -> Result<usize> {
        Ok(self.take(size)?.iter().fold(0, |sum, byte| (sum << 8) | usize::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.call.meter.value()?;
        if depth > DEPTH_MAX {
            return Err(Error::runtime("Too many nested data structures in input."));
        }
        let first = self.take(1)?;
        let marker = first.first().copied().unwrap_or_default();
        let length = match marker {
            0x80..0xa0 => usize::from(marker & 0x0f),
            0xa0..0xc0 => usize::from(marker & 0x1f),
            0xd9 => self.length(1)?,
            0xda | 0xdc | 0xde => self.length(2)?,
            0xdb | 0xdd | 0xdf => self.length(4)?,
            0xca..=0xd3 => 1 << (marker & 3),
            _ => 0,
        };
        match marker {
            ..0x80 | 0xe0.. => Ok(Value::Number(read_integer(first, true))),
            0xc0 => Ok(Value::Nil),
            0xc2 | 0xc3 => Ok(Value::Boolean(marker == 0xc3)),
            0xca | 0xcb => Ok(Value::Number(read_float(self.take(length)?))),
            0xcc..=0xd3 => Ok(Value::Number(read_integer(self.take(length)?, marker >= 0xd0))),
            0xa0..0xc0 | 0xd9..=0xdb => self.call.string(self.take(length)?),
            0x90..0xa0 | 0xdc | 0xdd => self.table(length, false, depth + 1),
            0x80..0x90 | 0xde | 0xdf => self.table(length, true, depth + 1),
            _ => Err(Error::runtime("Bad data format in input.")),
        }
    }

    fn table(&mut self, length: usize, is_map: bool, depth: usize) -> Result<Value> {
        let table = self.call.lua.create_table()?;
        for index in 1..=length {
            let name = if is_map { self.value(depth)? } else { index.into_lua(self.call.lua)? };
            if name.is_nil() || name.as_number().is_some_and(f64::is_nan) {
                let what = if name.is_nil() { "nil" } else { "NaN" };
                return Err(Error::runtime(format!("table index is {what}")));
            }
            table.raw_set(name, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }
}
