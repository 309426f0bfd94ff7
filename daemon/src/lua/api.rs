//! The `redis` table of scripts, and their random numbers.

use std::ptr;

use dsync_core::resp::reply::Reply;
use mlua::{Error, LightUserData, Lua, MultiValue, Result, Table, Value};

use super::convert::{tagged, to_lua};
use super::limits::{Context, Meter};
use super::native::{Call, Native, excerpt};
use super::number::{self, Random, float, low_bits, number_of};
use super::{Host, HostStop, Stopped, source};

/// The functions that do not need the host. `sandbox.lua` adds the others, and the constants.
pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("log", log),
    ("setresp", setresp),
    ("set_repl", set_repl),
    ("replicate_commands", |call| call.returns(true)),
    // Redis does the same outside its debugger.
    ("breakpoint", |call| call.returns(false)),
    ("debug", |call| call.returns(())),
];

/// The replacements for the functions of `math` that have global state in C.
pub(super) const MATH: &[(&str, Native)] = &[("random", random), ("randomseed", randomseed)];

/// An error reply that a script receives as `{err = …}`. It begins with its code.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CommandError(pub(super) String);

fn raise(message: &str) -> Error {
    Error::external(CommandError(format!("ERR {message}")))
}

/// What a script wants from the host. `sandbox.lua` uses the same numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    /// 1: `redis.call`
    Call,
    /// 2: `redis.pcall`
    ProtectedCall,
    /// 3: `redis.acl_check_cmd`
    Permission,
}

/// Returns the first argument of a packed request, which continues with the number of a
/// [`Request`], a table of words and their count. Scripts cannot create this value.
pub(super) fn packed_marker() -> Value {
    Value::LightUserData(LightUserData(ptr::dangling_mut()))
}

/// Passes a script's command to the host, and converts the answer. The arguments are a packed
/// request, or else the words for `redis.call`.
pub(super) fn ask_host(
    lua: &Lua,
    context: &Context,
    host: &mut dyn Host,
    arguments: MultiValue,
) -> Result<Value> {
    let meter = context.meter()?;
    let mut words = Words::default();
    let (request, is_valid) = if arguments.front() == Some(&packed_marker()) {
        let (_, request, packed, count): (Value, u8, Table, usize) = lua.unpack_multi(arguments)?;
        let request = match request {
            1 => Request::Call,
            2 => Request::ProtectedCall,
            _ => Request::Permission,
        };
        (request, words.extend(&meter, (1..=count).map(|index| packed.raw_get(index)))?)
    } else {
        (Request::Call, words.extend(&meter, arguments.into_iter().map(Ok))?)
    };
    let reply = if !is_valid {
        Reply::error("Lua redis lib command arguments must be strings or integers")
    } else if words.ends.is_empty() {
        Reply::error("Please specify at least one argument for this redis lib call")
    } else if request == Request::Permission {
        let permitted = host.permits(&words.slices()).map(Value::Boolean);
        return permitted.ok_or_else(|| raise("Invalid command passed to redis.acl_check_cmd()"));
    } else {
        host.call(&words.slices()).map_err(|HostStop| context.stop(Stopped::Host))?
    };
    if let Reply::Error(text) = &reply
        && request != Request::ProtectedCall
    {
        return Err(Error::external(CommandError(text.clone())));
    }
    let resp3 = context.run().resp3;
    to_lua(lua, &meter, &reply, resp3)
}

/// The words of a command, in one buffer.
#[derive(Debug, Default)]
struct Words {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Words {
    /// Returns false if a word is neither a string nor a number.
    fn extend(
        &mut self,
        meter: &Meter<'_>,
        words: impl Iterator<Item = Result<Value>>,
    ) -> Result<bool> {
        self.bytes.reserve(128);
        self.ends.reserve(words.size_hint().0);
        for word in words {
            meter.value()?;
            let word = word?;
            if let Value::String(text) = &word {
                meter.append(&mut self.bytes, &text.as_bytes())?;
            } else if let Some(number) = number_of(&word) {
                meter.append(&mut self.bytes, number::format(number, 17).as_bytes())?;
            } else {
                return Ok(false);
            }
            self.ends.push(self.bytes.len());
        }
        Ok(true)
    }

    fn slices(&self) -> Vec<&[u8]> {
        let mut start = 0;
        let word = |end: &usize| self.bytes.get(std::mem::replace(&mut start, *end)..*end);
        self.ends.iter().map(word).map(Option::unwrap_or_default).collect()
    }
}

fn error_reply(call: &Call<'_>) -> Result<MultiValue> {
    let (Value::String(text), 1) = (call.get(1), call.arguments.len()) else {
        return wrong_reply_arguments(call);
    };
    let text = text.as_bytes();
    let mut text = text.strip_prefix(b"-").unwrap_or(&text);
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    // A single word is a message, not a code.
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    call.returns(tagged(call.lua, "err", call.string(&[code, text].concat())?)?)
}

fn status_reply(call: &Call<'_>) -> Result<MultiValue> {
    let (Value::String(text), 1) = (call.get(1), call.arguments.len()) else {
        return wrong_reply_arguments(call);
    };
    call.returns(tagged(call.lua, "ok", text)?)
}

fn wrong_reply_arguments(call: &Call<'_>) -> Result<MultiValue> {
    call.returns(tagged(call.lua, "err", "ERR wrong number or type of arguments")?)
}

fn sha1hex(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(raise("wrong number of arguments"));
    }
    let text = call.lua.coerce_string(call.get(1).clone())?.map(|text| text.as_bytes());
    call.returns(source::digest(text.as_deref().unwrap_or_default()))
}

fn log(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() < 2 {
        return Err(raise("redis.log() requires two arguments or more."));
    }
    let level =
        call.integer(1).map_err(|_| raise("First argument must be a number (log level)."))?;
    if !(0..=3).contains(&level) {
        return Err(raise("Invalid debug level."));
    }
    let parts = (2..=call.arguments.len()).take(16).filter_map(|index| call.bytes(index).ok());
    // Every level is logged as debug, because a script in a loop could otherwise fill the disk.
    tracing::debug!(
        level,
        text = parts.map(|part| excerpt(&part)).collect::<Vec<_>>().join(" "),
        "message from a script"
    );
    call.returns(())
}

fn setresp(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(raise("redis.setresp() requires one argument."));
    }
    let Ok(version @ (2 | 3)) = call.integer(1) else {
        return Err(raise("RESP version must be 2 or 3."));
    };
    call.meter.context.run().resp3 = version == 3;
    call.returns(())
}

/// Only validates its argument: all replicas must hold the same data.
fn set_repl(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(raise("redis.set_repl() requires two arguments."));
    }
    if !(0..=3).contains(&call.integer(1).unwrap_or(0)) {
        return Err(raise(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    call.returns(())
}

fn random(call: &Call<'_>) -> Result<MultiValue> {
    let fraction = call.meter.context.run().random.fraction();
    let (low, high) = match call.arguments.len() {
        0 => return call.returns(fraction),
        1 => (1, call.integer(1)?),
        2 => (call.integer(1)?, call.integer(2)?),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument(call.arguments.len(), "interval is empty"));
    }
    call.returns((fraction * (float(high) - float(low) + 1.0)).floor() + float(low))
}

fn randomseed(call: &Call<'_>) -> Result<MultiValue> {
    let seed = low_bits(call.integer(1)?);
    call.meter.context.run().random = Random::from_script(seed);
    call.returns(())
}
