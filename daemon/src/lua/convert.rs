//! Conversions between replies and Lua values.

use dsync_core::resp::reply::{Double, Reply, Version};
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::Stopped;
use super::limits::{DEPTH_MAX, Meter};
use super::number::{float, number_of, truncate};

/// The maximum size of a script's reply, as `Reply::bytes` counts it.
const REPLY_MAX: usize = 8 << 20;

/// Creates a table with one field, such as `{ok = "OK"}`.
pub(super) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts a command's reply for a script.
pub(super) fn to_lua(lua: &Lua, meter: &Meter<'_>, reply: &Reply, resp3: bool) -> Result<Value> {
    meter.value()?;
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let convert = |reply| to_lua(lua, meter, reply, resp3);
    match reply {
        Reply::Ok => tagged(lua, "ok", "OK"),
        Reply::Status(text) => tagged(lua, "ok", &**text),
        Reply::Error(text) => tagged(lua, "err", text.as_str()),
        Reply::Integer(integer) => Ok(Value::Number(float(*integer))),
        Reply::Bulk(bytes) => string(bytes.as_slice()),
        Reply::Nil | Reply::NilArray => Ok(if resp3 { Value::Nil } else { Value::Boolean(false) }),
        Reply::Boolean(truth) if resp3 => Ok(Value::Boolean(*truth)),
        Reply::Boolean(truth) => Ok(Value::Integer((*truth).into())),
        Reply::Double(number) if resp3 => tagged(lua, "double", number.get()),
        Reply::Double(_) => {
            // The script must see the same digits as a client.
            let mut encoded = Vec::new();
            reply.write(Version::Resp2, &mut encoded);
            string(encoded.split(|byte| *byte == b'\n').nth(1).unwrap_or_default().trim_ascii())
        }
        Reply::BigNumber(digits) if resp3 => tagged(lua, "big_number", digits.as_str()),
        Reply::Text(text) if resp3 => {
            let fields = lua.create_table_from([("format", "txt"), ("string", text)])?;
            tagged(lua, "verbatim_string", fields)
        }
        Reply::BigNumber(text) | Reply::Text(text) => string(text.as_bytes()),
        Reply::Map(all) if resp3 => {
            let map = lua.create_table()?;
            for (name, value) in all.iter().zip(all.iter().skip(1)).step_by(2) {
                map.raw_set(convert(name)?, convert(value)?)?;
            }
            tagged(lua, "map", map)
        }
        Reply::Set(all) if resp3 => {
            let set = lua.create_table()?;
            for member in all {
                set.raw_set(convert(member)?, true)?;
            }
            tagged(lua, "set", set)
        }
        Reply::Pairs(all) if resp3 => {
            list(lua, all.chunks(2).map(|pair| list(lua, pair.iter().map(convert))))
        }
        Reply::Array(all)
        | Reply::Map(all)
        | Reply::Set(all)
        | Reply::Push(all)
        | Reply::Pairs(all) => list(lua, all.iter().map(convert)),
    }
}

fn list(lua: &Lua, values: impl ExactSizeIterator<Item = Result<Value>>) -> Result<Value> {
    let table = lua.create_table_with_capacity(values.len(), 0)?;
    for (index, value) in (1..).zip(values) {
        table.raw_seti(index, value?)?;
    }
    Ok(Value::Table(table))
}

/// Converts the value that a script returned. Metatables are ignored, so no Lua code runs.
pub(super) fn to_reply(meter: &Meter<'_>, value: &Value) -> Result<Reply> {
    let resp3 = meter.context.run().resp3;
    Builder { meter, resp3, size: 0 }.value(value, 0)
}

/// Converts an uncaught error, which is a string or a table.
pub(super) fn to_error_reply(
    meter: &Meter<'_>,
    error: &Value,
    digest: &str,
    line: Option<usize>,
) -> Result<Reply> {
    let mut builder = Builder { meter, resp3: false, size: 0 };
    let message = if let Value::String(text) = error {
        format!("ERR {}", builder.line(text)?)
    } else if let Value::Table(table) = error
        && let Value::String(text) = table.raw_get("err")?
    {
        builder.line(&text)?
    } else {
        "ERR unknown error".to_owned()
    };
    let line = line.map_or_else(|| "?".to_owned(), |line| line.to_string());
    Ok(Reply::Error(format!("{message} script: {digest}, on @user_script:{line}.")))
}

/// Builds a reply within its limits. A small table can describe a huge reply by repeating values.
struct Builder<'a> {
    meter: &'a Meter<'a>,
    resp3: bool,
    size: usize,
}

impl Builder<'_> {
    fn grow(&mut self, bytes: usize) -> Result<()> {
        self.size += bytes;
        if self.size > REPLY_MAX {
            return Err(self.meter.context.stop(Stopped::ReplySize));
        }
        self.meter.work(bytes)
    }

    fn text(&mut self, text: &LuaString) -> Result<String> {
        self.grow(text.as_bytes().len())?;
        Ok(text.to_string_lossy())
    }

    fn line(&mut self, text: &LuaString) -> Result<String> {
        Ok(self.text(text)?.replace(['\r', '\n'], " "))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.meter.value()?;
        self.grow(size_of::<Reply>())?;
        if let Value::String(text) = value {
            let bytes = text.as_bytes();
            self.grow(bytes.len())?;
            return Ok(Reply::Bulk((*bytes).into()));
        }
        Ok(match (value, number_of(value)) {
            (_, Some(number)) => Reply::Integer(truncate(number)),
            (Value::Boolean(truth), _) if self.resp3 => Reply::Boolean(*truth),
            (Value::Boolean(true), _) => Reply::Integer(1),
            (Value::Table(_), _) if depth >= DEPTH_MAX => Reply::error("reached lua stack limit"),
            (Value::Table(table), _) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        if let Some(reply) = self.scalar(table)? {
            return Ok(reply);
        }
        let mut all = Vec::new();
        for tag in ["map", "set"] {
            let Value::Table(entries) = table.raw_get(tag)? else { continue };
            for entry in entries.pairs::<Value, Value>() {
                let (name, value) = entry?;
                all.push(self.value(&name, depth)?);
                if tag == "map" {
                    all.push(self.value(&value, depth)?);
                }
            }
            return Ok(if tag == "map" { Reply::Map(all) } else { Reply::Set(all) });
        }
        for element in table.sequence_values::<Value>() {
            all.push(self.value(&element?, depth)?);
        }
        Ok(Reply::Array(all))
    }

    /// Returns the reply if the table stands for a single value.
    fn scalar(&mut self, table: &Table) -> Result<Option<Reply>> {
        Ok(Some(if let Value::String(text) = table.raw_get("err")? {
            Reply::Error(self.line(&text)?)
        } else if let Value::String(text) = table.raw_get("ok")? {
            let text = self.line(&text)?;
            if text == "OK" { Reply::Ok } else { Reply::Status(text.into()) }
        } else if let Some(number) = number_of(&table.raw_get("double")?) {
            Reply::Double(Double::new(number))
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            Reply::BigNumber(self.line(&digits)?)
        } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (fields.raw_get("format")?, fields.raw_get("string")?)
        {
            Reply::Text(self.text(&text)?)
        } else {
            return Ok(None);
        }))
    }
}
