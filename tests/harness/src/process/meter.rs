//! Counts the Redis commands and bytes that each call of a Lua script uses.

use redis::Connection;

/// The most commands that one call may issue. Each takes a microsecond or two.
pub const COMMANDS_MAX: u64 = 4_500;
/// Bytes that one call may read and write: each megabyte takes a millisecond or two.
pub const BYTES_MAX: u64 = 4 << 20;

/// Lua code that wraps a script's `redis` object to count its commands and bytes.
const COUNTING: &str = "
local real, commands, bytes = redis, 0, 0
local function weigh(value)
  if type(value) == 'string' then bytes = bytes + #value end
  if type(value) == 'table' then for _, part in ipairs(value) do weigh(part) end end
  return value
end
local function counted(call)
  return function(...)
    commands = commands + 1
    weigh({ ... })
    return weigh(call(...))
  end
end
local redis = { call = counted(real.call), pcall = counted(real.pcall), error_reply = real.error_reply }
";

/// Returns whether `DSYNC_SLOWLOG` is set, in which case the duration of the longest script call is
/// printed instead of counting commands and bytes.
fn is_timed() -> bool {
    std::env::var_os("DSYNC_SLOWLOG").is_some()
}

/// Wraps a script so that it records the most commands and bytes used by any call.
pub fn instrument_script(script: &str) -> String {
    if is_timed() {
        return script.to_owned();
    }
    format!(
        "{COUNTING} local answer = (function() {script} end)()
        real.call('ZADD', 'meter', 'GT', commands, 'commands', bytes, 'bytes')
        return answer"
    )
}

/// Asserts that no script call since the last check has exceeded the limits.
pub fn check(connection: &mut Connection, what: &str) {
    let mut ask = |words: &str| -> redis::Value {
        let mut command = redis::Cmd::new();
        command.arg(words.split(' ').collect::<Vec<_>>()).query(connection).expect("Redis is there")
    };
    if is_timed() {
        let log: Vec<Vec<redis::Value>> =
            redis::from_redis_value(ask("SLOWLOG GET -1")).expect("entries");
        let micros =
            log.iter().filter_map(|entry| redis::from_redis_value_ref::<u64>(entry.get(2)?).ok());
        println!("{what}: {} µs", micros.max().unwrap_or(0));
        ask("CONFIG SET slowlog-log-slower-than 200");
        ask("CONFIG SET slowlog-max-len 10000");
        ask("SLOWLOG RESET");
        return;
    }
    let most = redis::from_redis_value(ask("ZMSCORE meter commands bytes"));
    let (commands, bytes): (u64, u64) =
        most.unwrap_or_else(|_| panic!("{what}: no script was called"));
    ask("DEL meter");
    println!("{what}: {commands} commands, {bytes} bytes");
    assert!(
        commands <= COMMANDS_MAX && bytes <= BYTES_MAX,
        "{what}: {commands} commands, {bytes} bytes"
    );
}
