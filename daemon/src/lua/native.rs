//! Built-in functions that are written in Rust: their arguments, errors and registration.

use mlua::{BorrowedBytes, Error, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};

use super::Stopped;
use super::limits::{Context, Meter};
use super::number::{number_of, truncate};

/// The number of values that a function may return. mlua can hold fewer than 8 000 at a time.
const RESULTS_MAX: usize = 7_000;

/// A built-in function. Its `Error::RuntimeError` reaches the script as a string.
pub(super) type Native = fn(&Call<'_>) -> Result<MultiValue>;

/// Creates a table of built-in functions.
pub(super) fn library(
    lua: &Lua,
    context: &Context,
    functions: &[(&'static str, Native)],
) -> Result<Table> {
    let table = lua.create_table()?;
    for &(name, native) in functions {
        let context = context.clone();
        let function = lua.create_function(move |lua, arguments| {
            let call = Call { lua, name, arguments, meter: context.meter()? };
            native(&call).map_err(|error| add_position(lua, error))
        })?;
        table.raw_set(name, function)?;
    }
    Ok(table)
}

/// Prefixes a message with the caller's line, as Lua's own functions do.
fn add_position(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(message) = &error else { return error };
    let position = lua.inspect_stack(1, |frame| {
        Some(format!("{}:{}: ", frame.source().short_src?, frame.current_line()?))
    });
    Error::RuntimeError(position.flatten().unwrap_or_default() + message)
}

/// Returns the error that a chain of callbacks began with, and stops the script if that error is
/// an exceeded limit.
pub(super) fn root_cause<'a>(context: &Context, mut error: &'a Error) -> &'a Error {
    while let Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    if matches!(error, Error::MemoryError(_)) {
        context.stop(Stopped::Memory);
    } else if matches!(error, Error::StackError) {
        context.stop(Stopped::Stack);
    }
    error
}

/// Returns the start of a script's string as text, for a message.
pub(super) fn excerpt(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..1_024).unwrap_or(bytes)).into_owned()
}

/// Returns what Lua's `type` returns.
pub(super) fn type_name(value: &Value) -> &'static str {
    if value.is_integer() {
        "number"
    } else if value.is_light_userdata() {
        "userdata"
    } else {
        value.type_name()
    }
}

/// Adds a value to the results of a function.
pub(super) fn push_result(results: &mut MultiValue, value: Value) -> Result<()> {
    if results.len() >= RESULTS_MAX {
        return Err(Error::runtime("too many results"));
    }
    results.push_back(value);
    Ok(())
}

/// One call of a built-in function. Arguments are numbered from 1, and coerced as in Lua.
#[derive(Debug)]
pub(super) struct Call<'a> {
    pub(super) lua: &'a Lua,
    pub(super) name: &'static str,
    pub(super) arguments: MultiValue,
    pub(super) meter: Meter<'a>,
}

impl Call<'_> {
    pub(super) fn get(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub(super) fn is_true(&self, position: usize) -> bool {
        !matches!(self.get(position), Value::Nil | Value::Boolean(false))
    }

    pub(super) fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        if let Value::String(text) = self.get(position) {
            return Ok(text.as_bytes());
        }
        let text = self.lua.coerce_string(self.get(position).clone())?;
        text.map(|text| text.as_bytes()).ok_or_else(|| self.wrong_type(position, "string"))
    }

    pub(super) fn number(&self, position: usize) -> Result<f64> {
        if let Some(number) = number_of(self.get(position)) {
            return Ok(number);
        }
        // Parsing a long string is slow, and a call can have thousands of them.
        self.meter.context.check()?;
        let number = self.lua.coerce_number(self.get(position).clone())?;
        number.ok_or_else(|| self.wrong_type(position, "number"))
    }

    pub(super) fn integer(&self, position: usize) -> Result<i64> {
        self.number(position).map(truncate)
    }

    pub(super) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.get(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    pub(super) fn bad_argument(&self, position: usize, why: &str) -> Error {
        Error::runtime(format!("bad argument #{position} to '{}' ({why})", self.name))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Error {
        let given = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, &format!("{expected} expected, got {given}"))
    }

    pub(super) fn string(&self, bytes: &[u8]) -> Result<Value> {
        self.meter.value()?;
        self.meter.work(bytes.len())?;
        self.lua.create_string(bytes).map(Value::String)
    }

    pub(super) fn returns(&self, values: impl IntoLuaMulti) -> Result<MultiValue> {
        values.into_lua_multi(self.lua)
    }

    /// Returns the number of a table's entries and its largest key, unless some key is not a
    /// positive integer.
    pub(super) fn array_shape(&self, table: &Table) -> Result<Option<(i64, i64)>> {
        let (mut count, mut largest) = (0, 0);
        for entry in table.pairs::<Value, Value>() {
            self.meter.value()?;
            let (Value::Integer(key @ 1..), _) = entry? else { return Ok(None) };
            count += 1;
            largest = largest.max(key);
        }
        Ok(Some((count, largest)))
    }
}
