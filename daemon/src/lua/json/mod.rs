//! The `cjson` library: its settings and its encoder.
//!
//! `serde_json` does not fit: Lua's strings need not be UTF-8, and scripts compare the exact text
//! of encoded numbers.

mod decode;

use std::ops::RangeInclusive;

use mlua::{Error, MultiValue, Result, Table, Value};

use super::limits::DEPTH_MAX;
use super::native::{Call, Native, type_name};
use super::number::{self, number_of};

const POSITIVE: RangeInclusive<i64> = 1..=0x7fff_ffff;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode::decode),
    ("encode_max_depth", |call| {
        call.returns(integer(call, 1, POSITIVE, |all| &mut all.encode_depth)?)
    }),
    ("decode_max_depth", |call| {
        call.returns(integer(call, 1, POSITIVE, |all| &mut all.decode_depth)?)
    }),
    ("encode_number_precision", |call| {
        call.returns(integer(call, 1, 1..=14, |all| &mut all.digits)?)
    }),
    ("encode_keep_buffer", |call| call.returns(switch(call, |all| &mut all.keep_buffer)?)),
    ("encode_invalid_numbers", |call| call.returns(switch(call, |all| &mut all.encode_invalid)?)),
    ("decode_invalid_numbers", |call| call.returns(switch(call, |all| &mut all.decode_invalid)?)),
    ("encode_sparse_array", |call| {
        call.returns((
            switch(call, |all| &mut all.sparse_as_object)?,
            integer(call, 2, 0..=*POSITIVE.end(), |all| &mut all.sparse_ratio)?,
            integer(call, 3, 0..=*POSITIVE.end(), |all| &mut all.sparse_safe)?,
        ))
    }),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`: write them as `null`.
    Null,
}

/// The settings that a script can change for the rest of its run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    encode_depth: i64,
    decode_depth: i64,
    digits: i64,
    keep_buffer: Switch,
    encode_invalid: Switch,
    decode_invalid: Switch,
    sparse_as_object: Switch,
    sparse_ratio: i64,
    sparse_safe: i64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            encode_depth: 1_000,
            decode_depth: 1_000,
            digits: 14,
            keep_buffer: Switch::On,
            encode_invalid: Switch::Off,
            decode_invalid: Switch::On,
            sparse_as_object: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}

/// Sets a numeric setting if its argument is given, and returns its value.
fn integer(
    call: &Call<'_>,
    position: usize,
    range: RangeInclusive<i64>,
    field: fn(&mut Settings) -> &mut i64,
) -> Result<i64> {
    let current = *field(&mut call.meter.context.run().json);
    let value = call.integer_or(position, current)?;
    if !range.contains(&value) {
        let why = format!("expected integer between {} and {}", range.start(), range.end());
        return Err(call.bad_argument(position, &why));
    }
    *field(&mut call.meter.context.run().json) = value;
    Ok(value)
}

/// Sets a switch if the first argument is given, and returns its value.
fn switch(call: &Call<'_>, field: fn(&mut Settings) -> &mut Switch) -> Result<Value> {
    let value = if call.get(1).is_nil() {
        *field(&mut call.meter.context.run().json)
    } else if let Some(on) = call.get(1).as_boolean() {
        if on { Switch::On } else { Switch::Off }
    } else {
        match &*call.bytes(1)? {
            b"on" => Switch::On,
            b"off" => Switch::Off,
            b"null" if call.name == "encode_invalid_numbers" => Switch::Null,
            _ => return Err(call.bad_argument(1, "invalid option")),
        }
    };
    *field(&mut call.meter.context.run().json) = value;
    if value == Switch::Null {
        call.string(b"null")
    } else {
        Ok(Value::Boolean(value == Switch::On))
    }
}

fn is_too_deep(depth: usize, setting: i64) -> bool {
    depth > DEPTH_MAX.min(setting.try_into().unwrap_or(DEPTH_MAX))
}

fn encode(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(call.bad_argument(1, "expected 1 argument"));
    }
    let settings = call.meter.context.run().json;
    let mut encoder = Encoder { call, settings, out: Vec::new() };
    encoder.value(call.get(1), 0)?;
    call.returns(call.string(&encoder.out)?)
}

fn refuse(value: &Value, why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {}: {why}", type_name(value)))
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.call.meter.append(&mut self.out, bytes)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.call.meter.value()?;
        match (value, number_of(value)) {
            (_, Some(number)) => self.number(number),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Boolean(truth), _) => self.write(if *truth { b"true" } else { b"false" }),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ if value.is_nil() || value.is_null() => self.write(b"null"),
            _ => Err(refuse(value, "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid {
            Switch::Off if !number.is_finite() => {
                Err(refuse(&Value::Number(number), "must not be NaN or Inf"))
            }
            Switch::Null if !number.is_finite() => self.write(b"null"),
            Switch::On if number.is_nan() => self.write(b"nan"),
            Switch::Off | Switch::On | Switch::Null => self
                .write(number::format(number, number::low_bits(self.settings.digits)).as_bytes()),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        let needs_escape = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7f);
        self.write(b"\"")?;
        for run in text.split_inclusive(needs_escape) {
            let Some((last, plain)) = run.split_last().filter(|(last, _)| needs_escape(last))
            else {
                self.write(run)?;
                continue;
            };
            self.write(plain)?;
            match decode::ESCAPES.iter().find(|(_, byte)| byte == last) {
                Some((letter, _)) => self.write(&[b'\\', *letter])?,
                None => self.write(format!("\\u{last:04x}").as_bytes())?,
            }
        }
        self.write(b"\"")
    }

    /// Returns the length of a table that is encoded as an array.
    fn array_length(&self, table: &Table) -> Result<Option<i64>> {
        let Some((count @ 1.., largest)) = self.call.array_shape(table)? else { return Ok(None) };
        let Settings { sparse_as_object, sparse_ratio, sparse_safe, .. } = self.settings;
        if sparse_ratio == 0 || largest <= sparse_safe.max(count * sparse_ratio) {
            Ok(Some(largest))
        } else if sparse_as_object == Switch::On {
            Ok(None)
        } else {
            Err(Error::runtime("Cannot serialise table: excessively sparse array"))
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if is_too_deep(depth, self.settings.encode_depth) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(length) = self.array_length(table)? {
            for index in 1..=length {
                self.write(if index == 1 { b"[" } else { b"," })?;
                self.value(&table.raw_get(index)?, depth)?;
            }
            return self.write(b"]");
        }
        self.write(b"{")?;
        for (index, entry) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = entry?;
            self.write(if index == 0 { b"" } else { b"," })?;
            self.name(&name)?;
            self.value(&value, depth)?;
        }
        self.write(b"}")
    }

    fn name(&mut self, name: &Value) -> Result<()> {
        if let Value::String(text) = name {
            self.string(&text.as_bytes())?;
            return self.write(b":");
        }
        let number =
            number_of(name).ok_or_else(|| refuse(name, "table key must be a number or string"))?;
        self.write(b"\"")?;
        self.number(number)?;
        self.write(b"\":")
    }
}
