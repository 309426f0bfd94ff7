//! Sample values of each `Step` that Redis commands write to the log.

use dsync_core::cache::op::Key;
use dsync_core::resp::request::{Context, LoadedScripts, Request, parse};
use dsync_core::resp::script::Script;
use dsync_core::resp::step::Step;
use dsync_core::resp::table;

/// Commands with every kind of step, in the order of the variants. `LONG` stands for a value that is
/// too long. The scripts release and renew a lock, and count for a rate limiter.
const COMMANDS: [&str; 28] = [
    "GET k",
    "EXISTS k",
    "STRLEN k",
    "TYPE k",
    "GETRANGE k 1 -2",
    "TTL k",
    "PEXPIRETIME k",
    "SET k 1",
    "SET k 2 NX PX 300",
    "SET k 3 XX KEEPTTL GET",
    "SET k 4 IFEQ 3 PXAT 1800000100000",
    "SETNX k 5",
    "SET k LONG",
    "DEL k",
    "DELEX k IFNE 1",
    "GETDEL k",
    "GETEX k EX 3",
    "INCRBY k 300",
    "INCRBYFLOAT k 0.5",
    "APPEND k 0",
    "SETRANGE k 1 7",
    "PEXPIRE k 300 NX",
    "PEXPIRE k 400 XX GT",
    "PEXPIRE k 200 LT",
    "PERSIST k",
    "EVALSHA c3f8721cbb97f72bc19e972846bd7aaf91901658 1 k 2",
    "EVALSHA 1cac51482acf5858da00f6d685d68f886cd6b6b2 1 k 2 300",
    "EVALSHA 628bd136a573a06b346879695681af12ccef300f 1 k 3 1",
];

struct OnlyKnownScripts;

impl LoadedScripts for OnlyKnownScripts {
    fn load(&self, _: &[u8], _: &Script) -> String {
        String::new()
    }

    fn find(&self, _: &str) -> Option<Script> {
        None
    }

    fn flush(&self) {}
}

/// Returns one or more steps of each kind.
///
/// # Panics
/// If one of the commands is no longer accepted.
pub fn samples() -> Vec<Step> {
    let long = "x".repeat(dsync_core::cache::op::VALUE_MAX + 1);
    let step = |line: &str| -> Option<(Key, Step)> {
        let line = line.replace("LONG", &long);
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let context = Context { db: 0, now_us: 0, scripts: &OnlyKnownScripts };
        let request = parse(table::resolve_command(&words).ok()?, words.get(1..)?, &context);
        if let Request::Keys(mut command) = request { command.steps.pop() } else { None }
    };
    COMMANDS.into_iter().map(|line| step(line).expect("a command on a key").1).collect()
}
