//! The commands, as `COMMAND` lists them.

use super::reply::{Reply, argument_excerpt};
use crate::access::Right;

/// The category of a command, which determines the right that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The command is allowed before `AUTH`.
    Entry,
    /// The command is about the connection or the node.
    Other,
    /// The command reads keys.
    Read,
    /// The command changes keys.
    Write,
    /// The command deletes all keys.
    Flush,
}

/// An entry in the table of supported commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Command {
    /// The name, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    arity: i8,
    /// The category of the command.
    pub kind: Kind,
    /// The positions of the first and the last key, and the step between keys.
    keys: [i8; 3],
}

/// Maximum number of arguments, including the name, of a command without fixed key positions. The
/// reply for each argument can be a hundred times as long as the argument.
const WORDS_MAX: usize = 1_024;

const NONE: [i8; 3] = [0, 0, 0];
const ONE: [i8; 3] = [1, 1, 1];
const ALL: [i8; 3] = [1, -1, 1];
const PAIRS: [i8; 3] = [1, -1, 2];

macro_rules! commands {
    ($($kind:ident $keys:ident: $($name:literal $arity:literal),+;)+) => {
        &[$($(Command { name: $name, arity: $arity, kind: Kind::$kind, keys: $keys },)+)+]
    };
}

/// All commands; the most frequent ones come first.
pub const COMMANDS: &[Command] = commands! {
    Read ONE: "get" 2;
    Write ONE: "set" -3, "setex" 4, "psetex" 4, "setnx" 3, "getset" 3, "getdel" 2, "getex" -2,
        "delex" -2, "incr" 2, "decr" 2, "incrby" 3, "decrby" 3, "incrbyfloat" 3, "append" 3,
        "setrange" 4, "expire" -3, "pexpire" -3, "expireat" -3, "pexpireat" -3, "persist" 2;
    Read ALL: "mget" -2, "exists" -2, "touch" -2;
    Write ALL: "del" -2, "unlink" -2;
    Write PAIRS: "mset" -3, "msetnx" -3;
    Read ONE: "strlen" 2, "getrange" 4, "substr" 4, "ttl" 2, "pttl" 2, "expiretime" 2,
        "pexpiretime" 2, "type" 2;
    Write NONE: "eval" -3, "evalsha" -3, "script" -2;
    Read NONE: "keys" 2, "scan" -2, "randomkey" 1, "dbsize" 1;
    Flush NONE: "flushdb" -1, "flushall" -1;
    Other ALL: "watch" -2;
    Other NONE: "multi" 1, "exec" 1, "discard" 1, "unwatch" 1, "function" -2,
        "ping" -1, "echo" 2, "time" 1, "wait" 3, "select" 2, "client" -2, "info" -1, "config" -2,
        "command" -1, "role" 1, "cluster" -2, "readonly" 1, "readwrite" 1, "sentinel" -2,
        "subscribe" -2, "psubscribe" -2, "unsubscribe" -1, "punsubscribe" -1;
    Entry NONE: "auth" -2, "hello" -1, "quit" -1, "reset" 1;
};

/// Returns the command with this name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns whether a connection that begins with these bytes speaks the Redis protocol, or `None`
/// if more bytes are needed.
pub fn is_redis(bytes: &[u8]) -> Option<bool> {
    let bytes = bytes.trim_ascii_start();
    if bytes.starts_with(b"*") {
        return Some(true);
    }
    if let Some(end) = bytes.iter().position(u8::is_ascii_whitespace) {
        return Some(bytes.get(..end).and_then(find).is_some());
    }
    let begins = |command: &Command| {
        let begin = command.name.as_bytes().get(..bytes.len());
        begin.is_some_and(|begin| begin.eq_ignore_ascii_case(bytes))
    };
    (!COMMANDS.iter().any(begins)).then_some(false)
}

/// Looks up the command that `words` invoke, and checks its number of arguments.
///
/// # Errors
/// Fails if the command is unknown, or has the wrong number of arguments.
pub fn resolve_command(words: &[&[u8]]) -> Result<&'static Command, Reply> {
    let (name, arguments) = words.split_first().map_or((&[][..], &[][..]), |(a, b)| (*a, b));
    let Some(command) = find(name) else {
        let mut first = String::new();
        for argument in arguments {
            if first.len() >= 128 {
                break;
            }
            first = format!("{first}'{}' ", argument_excerpt(argument));
        }
        let text = format!(
            "unknown command '{}', with args beginning with: {first}",
            argument_excerpt(name)
        );
        return Err(Reply::error(text));
    };
    let least = usize::from(command.arity.unsigned_abs());
    if words.len() < least || (command.arity > 0 && words.len() > least) {
        return Err(Reply::arity_error(command.name));
    }
    if command.keys == NONE && words.len() > WORDS_MAX {
        let name = command.name;
        return Err(Reply::error(format!("'{name}' takes at most {WORDS_MAX} arguments")));
    }
    Ok(command)
}

impl Command {
    /// Checks that a caller with the right `has` may run this command.
    ///
    /// # Errors
    /// Returns a `NOPERM` reply if the command needs a higher right.
    pub fn allow(&self, has: Right) -> Result<(), Reply> {
        let needs = match self.kind {
            Kind::Entry | Kind::Other | Kind::Read => Right::Reader,
            Kind::Write => Right::Writer,
            Kind::Flush => Right::Admin,
        };
        if has >= needs {
            return Ok(());
        }
        let name = self.name;
        Err(Reply::Error(format!(
            "NOPERM this user has no permissions to run the '{name}' command"
        )))
    }

    /// Returns this command's entry in the reply to `COMMAND`.
    pub(super) fn description(&self) -> Reply {
        let flags = match self.kind {
            Kind::Entry => vec![Reply::Status("no_auth")],
            Kind::Other => Vec::new(),
            Kind::Read => vec![Reply::Status("readonly")],
            Kind::Write | Kind::Flush => vec![Reply::Status("write")],
        };
        let mut all = vec![Reply::bulk(self.name), Reply::count(self.arity), Reply::Set(flags)];
        all.extend(self.keys.map(Reply::count));
        // Leave the last four fields empty: ACL categories, tips, key specifications and
        // subcommands.
        all.extend(std::iter::repeat_n(Reply::Set(Vec::new()), 4));
        Reply::Array(all)
    }
}
