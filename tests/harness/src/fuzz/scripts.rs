//! The fuzz target for the libraries of Lua scripts, which parse what clients and keys hold.

use std::sync::LazyLock;

use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::scripts::Interpreter;
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::Reply;

/// Each script parses `ARGV[2]`, by the pattern or format in `ARGV[1]` if it needs one. It returns
/// `violated` if the result is inconsistent. Errors are expected, because most inputs are invalid.
const SCRIPTS: [&str; 7] = [
    "local text = cjson.encode(cjson.decode(ARGV[2]))
     if not pcall(cjson.decode, text) then return 'violated' end",
    // `pcall` must not get the results: Lua 5.1 then uses a spare slot, which its debug checks forbid.
    // As in Redis, a table that is nested too deeply is packed as nil, even if it is a key.
    "local bytes = cmsgpack.pack(cmsgpack.unpack(ARGV[2]))
     local _, why = pcall(function() cmsgpack.unpack(bytes) end)
     if bytes ~= '' and why and not tostring(why):find('index is nil') then return 'violated' end",
    "local values = {struct.unpack(ARGV[1], ARGV[2])}
     if table.remove(values) > #ARGV[2] + 1 then return 'violated' end
     return struct.size(ARGV[1]) + #struct.pack(ARGV[1], unpack(values))",
    // In Lua 5.1, a zero byte ends a pattern for `match`, but not for `find`.
    "if ARGV[1]:find('%z') then return end
     local first, last = ARGV[2]:find(ARGV[1])
     if first and (first < 1 or last > #ARGV[2]) then return 'violated' end
     if (first == nil) ~= (ARGV[2]:match(ARGV[1]) == nil) then return 'violated' end
     for _ in ARGV[2]:gmatch(ARGV[1]) do end",
    "return {#ARGV[2]:gsub(ARGV[1], ARGV[2]), #ARGV[1]:format(ARGV[2], tonumber(ARGV[2]))}",
    "local number = tonumber(ARGV[2], tonumber(ARGV[1]))
     redis.call('zadd', 'key', number, bit.tohex(number, tonumber(ARGV[1])))
     return {number, {double = number}}",
    "redis.setresp(3) return {redis.pcall(unpack(cjson.decode(ARGV[2]))), cjson.decode(ARGV[1])}",
];

/// Fuzzes JSON, `MessagePack`, `struct` formats, patterns and numbers in scripts. The first byte
/// selects the script, and the first line break separates its two arguments.
pub fn script_libraries(bytes: &[u8]) {
    static INTERPRETER: LazyLock<Box<dyn Interpreter + Send + Sync>> =
        LazyLock::new(|| Box::new(dsd::script_interpreter()));
    let Some((first, rest)) = bytes.split_first() else { return };
    let Some(source) = SCRIPTS.get(usize::from(*first)) else { return };
    let mut words = vec![&b"EVAL"[..], source.as_bytes(), b"0"];
    words.extend(rest.splitn(2, |byte| *byte == b'\n'));
    let call = Call::new(0, &words);
    let reply = super::resp::execute(&mut BackingMachine::new(), &call, Some(&**INTERPRETER));
    // A script that exceeds its limits is refused, and has no reply.
    assert_ne!(reply, Some(Reply::bulk("violated")));
}
