//! One Lua state: its sandbox, its compiled scripts and the steps of a run.

use std::collections::HashMap;
use std::time::Duration;

use dsync_core::resp::reply::Reply;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, RegistryKey, Result, StdLib, Table,
    Value, VmState,
};

use super::limits::Context;
use super::native::{Call, Native, excerpt, library, root_cause};
use super::{Host, Script, Stopped, api, bit, convert, json, msgpack, source, strings, structs};

/// The number of instructions between two checks of the deadline. It is small because one
/// instruction can compare or join strings of many megabytes.
const INSTRUCTIONS_PER_CHECK: u32 = 12;
/// The number of compiled scripts that are kept.
const CACHED_SCRIPTS_MAX: usize = 1_024;
/// The total size of the sources whose compiled scripts are kept.
const CACHED_BYTES_MAX: usize = 2 << 20;
/// How far the incremental collector may fall behind between runs. Garbage that is freed during a
/// run adds to that run's memory.
const GARBAGE_SLACK: usize = 1 << 20;
/// A state with a larger heap is replaced, because Lua shrinks its own buffers only slowly.
const IDLE_HEAP_MAX: usize = 24 << 20;
/// The name of a script in error messages.
const SCRIPT_NAME: &str = "@user_script";

/// The functions that only `sandbox.lua` uses.
const INTERNAL: &[(&str, Native)] = &[
    ("check", |_| Ok(MultiValue::new())),
    ("out_of_memory", |call| Err(call.meter.context.stop(Stopped::Memory))),
    ("out_of_stack", |call| Err(call.meter.context.stop(Stopped::Stack))),
    ("unwrap_error", unwrap_error),
    ("find_next", strings::find_next),
];

#[derive(Debug)]
struct Compiled {
    /// In the registry, because mlua can hold only a few thousand direct references.
    function: RegistryKey,
    source_bytes: usize,
    /// Whether the script may pass thousands of arguments to a command.
    unpacks: bool,
    last_used: u64,
}

#[derive(Debug)]
pub(super) struct State {
    lua: Lua,
    context: Context,
    /// The read-only table of globals that scripts see.
    environment: Table,
    /// The table behind `environment`.
    globals: Table,
    /// The function `run` of `sandbox.lua`.
    runner: Function,
    scripts: HashMap<String, Compiled>,
    uses: u64,
    /// The size of the heap after the last full collection between runs.
    live_heap: usize,
}

impl State {
    pub(super) fn new() -> Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let context = Context::new();
        let native = lua.create_table()?;
        for (name, functions) in [
            ("internal", INTERNAL),
            ("redis", api::FUNCTIONS),
            ("math", api::MATH),
            ("string", strings::FUNCTIONS),
            ("bit", bit::FUNCTIONS),
            ("cjson", json::FUNCTIONS),
            ("cmsgpack", msgpack::FUNCTIONS),
            ("struct", structs::FUNCTIONS),
        ] {
            native.raw_set(name, library(&lua, &context, functions)?)?;
        }
        native.raw_set("record_line", line_recorder(&lua, context.clone())?)?;
        let load = |source: &str| lua.load(source).set_name("=builtin").into_function();
        load(include_str!("bounded.lua"))?.call::<()>(&native)?;
        let (environment, globals, runner) =
            load(include_str!("sandbox.lua"))?.call((native, Value::NULL, api::packed_marker()))?;

        // Unlike the hook of a thread, the global hook also applies to coroutines.
        let hook_context = context.clone();
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK),
            move |lua, _| hook_context.on_hook(lua).map(|()| VmState::Continue),
        )?;
        let (scripts, live_heap) = (HashMap::new(), lua.used_memory());
        Ok(Self { lua, context, environment, globals, runner, scripts, uses: 0, live_heap })
    }

    pub(super) fn check(&mut self, script: Script<'_>) -> std::result::Result<(), Reply> {
        if self.scripts.contains_key(script.digest) {
            return Ok(());
        }
        source::validate(script.source)?;
        self.compile(script)
    }

    pub(super) fn run(
        &mut self,
        script: Script<'_>,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        seed: u64,
        time_limit: Duration,
        host: &mut dyn Host,
    ) -> std::result::Result<Reply, Stopped> {
        if !self.scripts.contains_key(script.digest) {
            let compiled = match source::validate(script.source) {
                Ok(estimate) if estimate > time_limit => return Err(Stopped::Time),
                Ok(_) => self.compile(script),
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = compiled {
                return Ok(refusal);
            }
        }
        let reply = self
            .context
            .begin(&self.lua, time_limit, seed)
            .and_then(|()| self.execute(script.digest, keys, arguments, host))
            .unwrap_or_else(|error| Reply::error(root_cause(&self.context, &error).to_string()));
        self.context.stopped().map_or(Ok(reply), Err)
    }

    /// Frees what the last run left behind. Returns `None` if a new state is the better way.
    pub(super) fn recycle(mut self) -> Option<Self> {
        self.lua.set_memory_limit(0).ok()?;
        let heap = self.lua.used_memory();
        if heap > IDLE_HEAP_MAX {
            return None;
        }
        if heap > 2 * self.live_heap + GARBAGE_SLACK {
            self.globals.raw_set("KEYS", false).ok()?;
            self.globals.raw_set("ARGV", false).ok()?;
            self.lua.gc_collect().ok()?;
            self.live_heap = self.lua.used_memory();
        }
        Some(self)
    }

    fn compile(&mut self, script: Script<'_>) -> std::result::Result<(), Reply> {
        let (_, body) = source::split_shebang(script.source);
        // Lua does not verify bytecode, so only text may be loaded.
        let chunk = self.lua.load(body).set_name(SCRIPT_NAME).set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.environment.clone()).into_function();
        let function = function.and_then(|function| self.lua.create_registry_value(function));
        let function = function.map_err(|error| {
            let why = if let Error::SyntaxError { message, .. } = error {
                message
            } else {
                error.to_string()
            };
            let why = excerpt(why.as_bytes());
            Reply::error(format!("Error compiling script (new function): {why}"))
        })?;
        self.make_room(body.len());
        self.uses += 1;
        let unpacks = memchr::memmem::find(body, b"unpack").is_some();
        let compiled =
            Compiled { function, source_bytes: body.len(), unpacks, last_used: self.uses };
        self.scripts.insert(script.digest.to_owned(), compiled);
        Ok(())
    }

    /// Evicts the least recently used scripts until one of this size fits.
    fn make_room(&mut self, mut bytes: usize) {
        bytes += self.scripts.values().map(|script| script.source_bytes).sum::<usize>();
        while (self.scripts.len() >= CACHED_SCRIPTS_MAX || bytes > CACHED_BYTES_MAX)
            && let Some(oldest) = self.scripts.values().min_by_key(|script| script.last_used)
        {
            bytes -= oldest.source_bytes;
            let last_used = oldest.last_used;
            self.scripts.retain(|_, script| script.last_used != last_used);
        }
        self.lua.expire_registry_values();
    }

    fn execute(
        &mut self,
        digest: &str,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        host: &mut dyn Host,
    ) -> Result<Reply> {
        let Self { lua, context, runner, scripts, uses, .. } = self;
        let script = scripts.get_mut(digest).ok_or_else(|| Error::runtime("unknown script"))?;
        *uses += 1;
        script.last_used = *uses;
        let function: Function = lua.registry_value(&script.function)?;
        let meter = context.meter()?;
        let list = |words: &[&[u8]]| {
            let table = lua.create_table_with_capacity(words.len(), 0)?;
            for (index, word) in (1..).zip(words) {
                meter.value()?;
                table.raw_seti(index, lua.create_string(word)?)?;
            }
            Ok::<_, Error>(table)
        };
        let (keys, arguments) = (list(keys)?, list(arguments)?);
        let (succeeded, value): (bool, Value) = lua.scope(|scope| {
            let ask_host =
                scope.create_function_mut(|lua, words| api::ask_host(lua, context, host, words))?;
            runner.call((function, keys, arguments, script.unpacks, ask_host))
        })?;
        if succeeded {
            return convert::to_reply(&meter, &value);
        }
        let line = context.run().error_line;
        convert::to_error_reply(&meter, &value, digest, line)
    }
}

/// Converts an error from Rust, which mlua raises as userdata, to the value that Redis raises.
fn unwrap_error(call: &Call<'_>) -> Result<MultiValue> {
    let Value::Error(error) = call.get(1) else { return call.returns(call.get(1)) };
    let cause = root_cause(call.meter.context, error);
    call.meter.context.check()?;
    if let Some(api::CommandError(message)) = cause.downcast_ref() {
        call.returns(convert::tagged(call.lua, "err", message.as_str())?)
    } else if let Error::RuntimeError(message) = cause {
        call.returns(message.as_str())
    } else {
        call.returns(cause.to_string())
    }
}

/// Creates the function that records and returns the line that the script is executing. It ignores
/// the deadline, because Lua calls an error handler that fails again and again.
fn line_recorder(lua: &Lua, context: Context) -> Result<Function> {
    lua.create_function(move |lua, ()| {
        // Built-in functions are never nested more deeply than this.
        let line = (1..12).find_map(|level| {
            lua.inspect_stack(level, |frame| {
                let is_script = frame.source().source.as_deref() == Some(SCRIPT_NAME);
                frame.current_line().filter(|_| is_script)
            })?
        });
        context.run().error_line = line;
        Ok(line)
    })
}
