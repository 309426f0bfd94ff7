use std::sync::mpsc;
use std::thread;

use dsync_core::cache::scripts::Flags;
use dsync_core::resp::reply::Double;

use super::*;

/// Long enough that no script reaches it by accident on a busy machine.
const AMPLE: Duration = Duration::from_secs(60);
/// The shortest limit that gives a script all of its memory.
const SHORT: Duration = Duration::from_millis(256);

/// Answers `fail` with an error and `stop` with a stop, and other commands with their words.
#[derive(Default)]
struct Echo {
    commands: usize,
    reply: Option<Reply>,
}

impl Host for Echo {
    fn call(&mut self, words: &[&[u8]]) -> Result<Reply, HostStop> {
        self.commands += 1;
        match words[0] {
            b"fail" => Ok(Reply::Error("WRONGTYPE no".to_owned())),
            b"stop" => Err(HostStop),
            b"panic" => panic!("the host failed"),
            _ => Ok(self
                .reply
                .clone()
                .unwrap_or_else(|| Reply::Array(words.iter().map(Reply::bulk).collect()))),
        }
    }

    fn permits(&mut self, words: &[&[u8]]) -> Option<bool> {
        (words[0] != b"unknown").then_some(words[0] == b"get")
    }
}

fn run_in(
    interpreter: &mut Interpreter,
    source: &str,
    limit: Duration,
    host: &mut Echo,
) -> Result<Reply, Stopped> {
    let script = Script { digest: &digest(source.as_bytes()), source: source.as_bytes() };
    interpreter.run(script, &[b"key"], &[b"10", b"\xff"], 7, limit, host)
}

fn run(source: &str) -> Reply {
    run_in(&mut Interpreter::default(), source, AMPLE, &mut Echo::default()).unwrap()
}

fn bulks(words: &[&str]) -> Reply {
    Reply::Array(words.iter().map(Reply::bulk).collect())
}

/// Compares Lua expressions with the text of their values, which are joined by spaces.
#[track_caller]
fn assert_values(cases: &[(&str, &str)]) {
    for (expression, expected) in cases {
        let source = format!(
            "local all = {{{expression}}} for i, v in ipairs(all) do all[i] = tostring(v) end \
             return table.concat(all, ' ')"
        );
        let Reply::Bulk(text) = run(&source) else { panic!("{expression}: {:?}", run(&source)) };
        assert_eq!(String::from_utf8_lossy(text.as_slice()), *expected, "{expression}");
    }
}

#[track_caller]
fn assert_error(source: &str, expected: &str) {
    let suffix = format!("script: {}, on @user_script:1.", digest(source.as_bytes()));
    assert_eq!(run(source), Reply::Error(format!("{expected} {suffix}")), "{source}");
}

/// Asserts that a script is stopped however it catches errors, that it sends no command
/// afterwards, and that the interpreter still works. The thread has half the default stack.
#[track_caller]
fn assert_stopped(body: &str, limit: Duration, expected: Stopped) {
    for guard in ["f()", "pcall(f)", "xpcall(f, f)", "coroutine.resume(coroutine.create(f))"] {
        let source = format!("local function f() {body} end {guard} redis.call('after')");
        let (sender, receiver) = mpsc::sync_channel(1);
        let work = move || {
            let (mut interpreter, mut host) = (Interpreter::default(), Echo::default());
            let stopped = run_in(&mut interpreter, &source, limit, &mut host);
            let next = run_in(&mut interpreter, "return #('x'):rep(2^24)", AMPLE, &mut host);
            sender.send((stopped, host.commands, next)).unwrap();
        };
        thread::Builder::new().stack_size(1 << 20).spawn(work).unwrap();
        let outcome = receiver.recv_timeout(2 * AMPLE).expect(body);
        let commands = usize::from(expected == Stopped::Host);
        assert_eq!(
            outcome,
            (Err(expected), commands, Ok(Reply::Integer(1 << 24))),
            "{guard}: {body}"
        );
    }
}

#[test]
fn endless_scripts_are_stopped() {
    // The length of this table is 2^29.
    let sparse = (0..30).map(|bit| format!("[2^{bit}]=1")).collect::<Vec<_>>().join(",");
    for body in [
        "while true do end",
        "return f()",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(error, function() while true do end end) end",
        "local function g(n) if n > 0 then coroutine.wrap(g)(n-1) coroutine.wrap(g)(n-1) end end g(60)",
        "string.find(('a'):rep(99), ('a*'):rep(40) .. 'b')",
        "string.gsub(('a'):rep(99), ('a-'):rep(40) .. 'b', f)",
        "for _ in ('('):rep(1e6):gmatch('%b()') do end",
        "table.insert({}, -2^31 + 2, 1)",
        &format!("table.remove({{{sparse}}}, 1)"),
        &format!("table.foreachi({{{sparse}}}, math.randomseed)"),
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 1e5 do t[i] = s end table.sort(t)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^50] = 1})",
    ] {
        assert_stopped(body, SHORT, Stopped::Time);
    }
}

#[test]
fn allocations_are_limited_in_lua_and_in_rust() {
    for body in [
        "local s = 'x' while true do s = s .. s end",
        "local t = {} for i = 1, 1e9 do t[i] = big .. i end",
        "string.rep('x', 2^40)",
        "big:gsub('', big)",
        "table.concat(many)",
        "redis.call(unpack(many))",
        "cmsgpack.pack(many)",
        "struct.pack(('s'):rep(5000), unpack(many))",
        "cjson.encode(many)",
    ] {
        let setup = "local big, many = ('x'):rep(2^20), {} for i = 1, 5000 do many[i] = big end";
        assert_stopped(&format!("{setup} {body}"), AMPLE, Stopped::Memory);
    }
}

#[test]
fn garbage_does_not_count_against_the_memory_limit() {
    let source = "local s = ('x'):rep(2^20) for i = 1, 300 do local _ = s .. i end return 1";
    assert_eq!(run(source), Reply::Integer(1));
}

#[test]
fn a_short_try_that_needs_much_memory_or_compiling_asks_for_more_time() {
    let limit = Duration::from_millis(2);
    assert_stopped("string.rep('x', 2^20)", limit, Stopped::Time);
    let source = format!("--{}", "x".repeat(200_000));
    assert_eq!(
        run_in(&mut Interpreter::default(), &source, limit, &mut Echo::default()),
        Err(Stopped::Time)
    );
}

#[test]
fn endless_recursion_is_stopped() {
    for body in [
        "return 1 + f()",
        "pcall(f)",
        "coroutine.wrap(f)()",
        "string.gsub('a', '.', f)",
        "table.sort({1, 2}, f)",
        "return tostring(setmetatable({}, {__tostring = f})) .. ''",
    ] {
        assert_stopped(body, AMPLE, Stopped::Stack);
    }
}

#[test]
fn the_host_can_stop_a_script() {
    assert_stopped("redis.call('stop')", AMPLE, Stopped::Host);
    assert_stopped("redis.pcall('stop')", AMPLE, Stopped::Host);
}

#[test]
fn a_script_cannot_catch_a_panic_of_the_host() {
    let (mut interpreter, mut host) = (Interpreter::default(), Echo::default());
    let source = "pcall(redis.call, 'panic') redis.call('after')";
    let work = std::panic::AssertUnwindSafe(|| run_in(&mut interpreter, source, AMPLE, &mut host));
    assert!(std::panic::catch_unwind(work).is_err());
    assert_eq!(host.commands, 1);
    assert_eq!(run_in(&mut interpreter, "return 1", AMPLE, &mut host), Ok(Reply::Integer(1)));
}

#[test]
fn replies_and_encoded_values_are_limited_in_size_and_depth() {
    let source = "local t = {('x'):rep(999)} for i = 1, 60 do t = {t, t} end return t";
    let reply = run_in(&mut Interpreter::default(), source, AMPLE, &mut Echo::default());
    assert_eq!(reply, Err(Stopped::ReplySize));
    let innermost = Reply::error("reached lua stack limit");
    let nested = (0..limits::DEPTH_MAX).fold(innermost, |inner, _| Reply::Array(vec![inner]));
    assert_eq!(run("local t = {} t[1] = t return t"), nested);
    for (source, message) in [
        ("local t = {} t.t = t cjson.encode(t)", "Cannot serialise, excessive nesting (201)"),
        (
            "cjson.decode(('['):rep(1e5))",
            "Found too many nested data structures (201) at character 201",
        ),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested data structures in input."),
        ("cmsgpack.unpack(('\\160'):rep(1e5))", "too many results"),
        ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
        ("unpack({}, -2^31 + 2, 2^31 - 2)", "too many results to unpack"),
        ("unpack({}, 0, 2^31 - 1)", "bad argument #3 to 'unpack' (index out of range)"),
    ] {
        assert_error(source, &format!("ERR user_script:1: {message}"));
    }
}

#[test]
fn bad_sources_are_refused() {
    let check = |source: &str| Interpreter::default().check(source.as_bytes());
    assert_eq!(check("error('not run')"), Ok(()));
    for (source, message) in [
        (
            "return (",
            "Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'",
        ),
        ("#!lua", "Invalid script shebang"),
        ("#!js\n", "Unexpected engine in script shebang: #!js"),
        ("#!lua a=b\n", "Unknown lua shebang option: a=b"),
        ("#!lua flags=allow-oom,x\n", "Unexpected flag in script shebang: x"),
    ] {
        assert_eq!(check(source), Err(Reply::error(message)));
        assert_eq!(run(source), Reply::error(message));
    }
    let too_long = Reply::refusal("script is 300000 bytes long: at most 262144 are allowed");
    assert_eq!(check(&" ".repeat(300_000)), Err(too_long));
    assert!(check(&format!("return a{}", " or a".repeat(9_000))).is_err());
    let bytecode = mlua::Lua::new().load("return 1").into_function().unwrap().dump(false);
    assert!(Interpreter::default().check(&bytecode).is_err());
}

#[test]
fn the_first_line_gives_the_flags() {
    assert_eq!(source::parse_flags(b"return 1"), Ok(None));
    assert_eq!(source::parse_flags(b"#!lua flags=\n"), Ok(Some(Flags::default())));
    let flags = source::parse_flags(b"#!lua flags=allow-stale,no-writes\n");
    assert_eq!(flags, Ok(Some(Flags { no_writes: true })));
    assert_eq!(
        run("#!lua\nreturn select(2, pcall(function() error('x') end))"),
        Reply::bulk("user_script:2: x")
    );
}

#[test]
fn scripts_reach_nothing_outside_the_sandbox() {
    for name in "debug dofile getfenv io load loadfile loadstring module newproxy os package print \
                 require setfenv"
        .split_whitespace()
    {
        let message = format!("Script attempted to access nonexistent global variable '{name}'");
        assert_error(&format!("return {name}"), &format!("ERR user_script:1: {message}"));
    }
    assert_values(&[("string.dump == nil, ('').dump == nil", "true true")]);
    for source in [
        "x = 1",
        "redis.call = 1",
        "getmetatable(_G).__index = 1",
        "getmetatable('').__index.len = 1",
    ] {
        assert_error(source, "ERR user_script:1: Attempt to modify a readonly table");
    }
    for source in ["rawset(_G, 1, 1)", "setmetatable(math, {})", "table.insert(bit, 1)"] {
        assert_error(source, "ERR Attempt to modify a readonly table");
    }
}

#[test]
fn nothing_survives_a_run() {
    let source = "
        local seen = {KEYS[1], #ARGV, math.random(1e9), cjson.encode(1/3), redis.call('get')}
        KEYS[1], ARGV[3] = 'changed', 'added'
        math.randomseed(1) cjson.encode_number_precision(2) redis.setresp(3)
        return cjson.encode(seen)";
    let mut interpreter = Interpreter::default();
    let mut host = Echo { reply: Some(Reply::Nil), ..Echo::default() };
    let first = run_in(&mut interpreter, source, AMPLE, &mut host);
    assert!(matches!(first, Ok(Reply::Bulk(_))), "{first:?}");
    assert_eq!(run_in(&mut interpreter, source, AMPLE, &mut host), first);
}

#[test]
fn the_least_recently_used_function_is_evicted() {
    fn assert_send(_: &impl Send) {}
    let mut interpreter = Interpreter::default();
    assert_send(&interpreter);
    // A source that does not belong to its digest shows whether the script is compiled again.
    let mut run = |digest: &str, number: i64| {
        let source = format!("return {number}");
        let script = Script { digest, source: source.as_bytes() };
        interpreter.run(script, &[], &[], 0, AMPLE, &mut Echo::default()).unwrap()
    };
    run("cold", 1);
    for number in 1..1_100 {
        assert_eq!(run("hot", number), Reply::Integer(1));
        run(&number.to_string(), 0);
    }
    assert_eq!(run("cold", 2), Reply::Integer(2));
}

#[test]
fn commands_get_their_words_as_in_redis() {
    assert_eq!(
        run("return redis.call(KEYS[1], ARGV[1] + 1, 0.1, 1e15, 1e17, 1e-5, -1/0)"),
        bulks(&[
            "key",
            "11",
            "0.10000000000000001",
            "1000000000000000",
            "1e+17",
            "1.0000000000000001e-05",
            "-inf"
        ])
    );
    let source = "local t = {} for i = 1, 7999 do t[i] = 'x' .. i end \
                  return server.call('a', 'b', unpack(t))[8001]";
    assert_eq!(run(source), Reply::bulk("x7999"));
    assert_values(&[("redis.acl_check_cmd('get'), redis.acl_check_cmd('set')", "true false")]);
}

#[test]
fn errors_have_the_wording_of_redis() {
    assert_error("return redis.call('fail')", "WRONGTYPE no");
    assert_error("error('x')", "ERR user_script:1: x");
    assert_error("error({})", "ERR unknown error");
    assert_error(
        "redis.call('a', {})",
        "ERR Lua redis lib command arguments must be strings or integers",
    );
    assert_error(
        "redis.acl_check_cmd('unknown')",
        "ERR Invalid command passed to redis.acl_check_cmd()",
    );
    assert_eq!(run("return redis.pcall('fail')"), Reply::Error("WRONGTYPE no".to_owned()));
    assert_eq!(run("return redis.error_reply('word')"), Reply::error("word"));
    assert_values(&[
        ("pcall(redis.call, 'fail')", "false WRONGTYPE no"),
        ("xpcall(function() redis.call('fail') end, type)", "false table"),
        ("pcall(cjson.decode, '[1,')", "false Expected value but found T_END at character 4"),
    ]);
}

#[test]
fn replies_pass_through_scripts_in_both_protocol_versions() {
    let (a, half) = (Reply::bulk("a"), Reply::Double(Double::new(0.5)));
    let pair = vec![a.clone(), half.clone()];
    for (reply, old, new) in [
        (Reply::Ok, Reply::Ok, None),
        (Reply::Nil, Reply::Nil, None),
        (Reply::Boolean(false), Reply::Integer(0), None),
        (half, Reply::bulk("0.5"), None),
        (Reply::BigNumber("1".to_owned()), Reply::bulk("1"), None),
        (Reply::Text("a".to_owned()), a.clone(), None),
        (Reply::Set(vec![a]), bulks(&["a"]), None),
        (Reply::Map(pair.clone()), bulks(&["a", "0.5"]), None),
        (
            Reply::Pairs(pair.clone()),
            bulks(&["a", "0.5"]),
            Some(Reply::Array(vec![Reply::Array(pair)])),
        ),
    ] {
        let mut host = Echo { reply: Some(reply.clone()), ..Echo::default() };
        let mut run = |source| run_in(&mut Interpreter::default(), source, AMPLE, &mut host);
        assert_eq!(run("return redis.call('x')"), Ok(old));
        assert_eq!(run("redis.setresp(3) return redis.call('x')"), Ok(new.unwrap_or(reply)));
    }
    assert_eq!(
        run("return {-2.9, false, nil, 1}"),
        Reply::Array(vec![Reply::Integer(-2), Reply::Nil])
    );
}

#[test]
fn the_replaced_standard_functions_behave_like_the_originals() {
    let original = mlua::Lua::new();
    for body in [
        "return ('a.b'):find('.', 1, true)",
        "return ('key:12:x'):find(':(%d+)()', -6)",
        "return ('f(a(b))c'):match('%b()'), ('THE cat'):match('%f[%l].-$'), ('abab'):match('(ab)%1')",
        "return ('a]-z'):gsub('[]%-]', '<%0>')",
        "return ('abc'):gsub('', '-', 3)",
        "return ('aab'):gsub('^a', string.upper)",
        "return ('$a $b'):gsub('%$(%w)', {a = 1})",
        "local s = '' for k, v in ('a=1,b='):gmatch('(%w)=(%d*)') do s = s .. v .. k end return s",
        "local t = {3, 1, 2} table.sort(t) table.insert(t, 2, 9) return table.remove(t, 1), unpack(t)",
        "local t = {} for i = 1, 1500 do t[i] = i end return table.concat(t, ',', 2), table.maxn(t)",
    ] {
        let source = format!("return table.concat({{(function() {body} end)()}}, ' ')");
        assert_eq!(
            run(&source),
            Reply::bulk(original.load(&source).eval::<String>().unwrap()),
            "{body}"
        );
    }
}

#[test]
fn the_libraries_give_the_results_of_redis() {
    assert_values(&[
        ("0.1 + 0.2, 1e15, 10 / 2", "0.3 1e+15 5"),
        ("redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("(function() math.randomseed(10) return math.random(100) end)()", "88"),
        (
            "cjson.encode({1/3, '/\\1', {}, {a = cjson.null}})",
            r#"[0.33333333333333,"\/\u0001",{},{"a":null}]"#,
        ),
        ("cjson.encode({[3] = 1})", "[null,null,1]"),
        ("cjson.decode(cjson.encode(ARGV))[2] == ARGV[2]", "true"),
        (r#"unpack(cjson.decode([[ [-5e3, "\ud83d\ude00\n", true] ]]))"#, "-5000 \u{1f600}\n true"),
        (
            "cmsgpack.pack({-33, 1.5}, {a = true}):byte(1, -1)",
            "146 208 223 202 63 192 0 0 129 161 97 195",
        ),
        ("cmsgpack.unpack_limit(cmsgpack.pack(0.1, -2^40, 'x'), 2)", "18 0.1 -1099511627776"),
        ("struct.pack('>!4bi<h', 1, -2, 3):byte(1, -1)", "1 0 0 0 255 255 255 254 3 0"),
        ("struct.unpack('Bc0sd', struct.pack('Bc0sd', 2, 'ab', 'c', 0.5))", "ab c 0.5 14"),
        ("bit.bxor(2^32 + 1, 3), bit.arshift(-8, 33), bit.tohex(65535, -2^31)", "2 -4 0000FFFF"),
    ]);
}
