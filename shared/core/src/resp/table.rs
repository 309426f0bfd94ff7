//! The table of commands: their arguments, keys, rights and handlers.

use std::sync::LazyLock;

use super::call::Call;
use super::commands::{self, Answer, Arguments};
use super::number::parse_strict_integer;
use super::reply::Reply;
use super::unsupported::unknown_command;
use crate::access::Right;
use crate::cache::keyspace::Keyspace;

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

/// What a command means to do to its keys, which matters if it is refused or
/// [late](crate::cache::stream::late).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// It only reads.
    Read,
    /// It may add data, depending on what the keys hold.
    Edit,
    /// It may change the keys, but adds no data.
    Shrink,
    /// It sets a time to live.
    Expire,
    /// It replaces whatever the keys hold.
    Replace,
    /// It removes the keys unconditionally.
    Remove,
}

type Handler = fn(&mut Keyspace<'_>, Arguments<'_>) -> Answer;

/// Where the keys of a command are. The command's name has position 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Keys {
    /// The positions of the first and the last key, and the step between keys. A negative position
    /// counts from the end.
    fixed: [i8; 3],
    /// The position of an argument that gives the number of the keys after it.
    counted: Option<usize>,
}

impl Keys {
    pub(super) const fn range(first: i8, last: i8, step: i8) -> Self {
        Self { fixed: [first, last, step], counted: None }
    }

    /// Adds the keys that follow their number at this position.
    pub(super) const fn and_counted(self, position: usize) -> Self {
        Self { counted: Some(position), ..self }
    }
}

pub(super) const NONE: Keys = Keys::range(0, 0, 0);
pub(super) const ONE: Keys = Keys::range(1, 1, 1);
pub(super) const TWO: Keys = Keys::range(1, 2, 1);
pub(super) const ALL_BUT_LAST: Keys = Keys::range(1, -2, 1);
pub(super) const ALL: Keys = Keys::range(1, -1, 1);
pub(super) const PAIRS: Keys = Keys::range(1, -1, 2);

/// A row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Command {
    /// The name, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    arity: i8,
    /// The category of the command.
    pub kind: Kind,
    keys: Keys,
    intent: Intent,
    /// Replaces `intent` if that depends on the arguments.
    intent_from: Option<fn(Arguments<'_>) -> Intent>,
    /// `None` if the gateway answers the command.
    handler: Option<Handler>,
}

/// Maximum number of arguments, including the name, of a command without keys. The reply for each
/// argument can be a hundred times as long as the argument.
const WORDS_MAX: usize = 1_024;
/// Maximum length of a command's name.
const NAME_MAX: usize = 24;

macro_rules! commands {
    ($($kind:ident $keys:expr => $($name:literal $arity:literal),+;)+) => {
        &[$($(Command::new($name, $arity, Kind::$kind, $keys),)+)+]
    };
}

/// The commands that the gateway answers.
const OF_GATEWAY: &[Command] = commands! {
    Other NONE => "multi" 1, "exec" 1, "discard" 1, "unwatch" 1, "function" -2,
        "ping" -1, "echo" 2, "time" 1, "wait" 3, "select" 2, "client" -2, "info" -1, "config" -2,
        "command" -1, "role" 1, "cluster" -2, "readonly" 1, "readwrite" 1, "sentinel" -2,
        "subscribe" -2, "psubscribe" -2, "unsubscribe" -1, "punsubscribe" -1,
        "ssubscribe" -2, "sunsubscribe" -1, "pubsub" -2;
    Entry NONE => "auth" -2, "hello" -1, "quit" -1, "reset" 1;
};

/// Stands for a command that another node knows, but this one does not.
static UNKNOWN: Command = Command::new("unknown", -1, Kind::Write, NONE);

/// All commands, sorted by name.
pub static COMMANDS: LazyLock<Vec<&'static Command>> = LazyLock::new(|| {
    let mut all: Vec<_> = commands::FAMILIES.iter().copied().flatten().chain(OF_GATEWAY).collect();
    all.sort_by_key(|command| command.name);
    all
});

/// Returns the command with this name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let mut buffer = [0; NAME_MAX];
    let lower = buffer.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let at = COMMANDS.binary_search_by(|command| command.name.bytes().cmp(lower.iter().copied()));
    COMMANDS.get(at.ok()?).copied()
}

/// Like [`find`], but includes the commands that only nodes send.
pub(super) fn find_for_call(name: &[u8]) -> &'static Command {
    let internal = || commands::INTERNAL.iter().find(|command| command.name.as_bytes() == name);
    find(name).or_else(internal).unwrap_or(&UNKNOWN)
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
    let begins = |command: &&Command| {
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
        return Err(unknown_command(name, arguments));
    };
    command.check_arity(words.len())?;
    // After a reconnect, libraries subscribe to all their channels with one command.
    if command.keys == NONE && words.len() > WORDS_MAX && !command.name.ends_with("subscribe") {
        let name = command.name;
        return Err(Reply::refusal(format!("'{name}' takes at most {WORDS_MAX} arguments")));
    }
    Ok(command)
}

/// Returns the reply to `COMMAND GETKEYS`.
pub(super) fn keys_reply(words: &[&[u8]]) -> Reply {
    let Some((name, arguments)) = words.split_first() else {
        return Reply::arity_error("command|getkeys");
    };
    let Some(command) = find(name) else { return Reply::error("Invalid command specified") };
    if command.check_arity(words.len()).is_err() {
        return Reply::error("Invalid number of arguments specified for command");
    }
    let mut names = command.key_names(arguments);
    names.extend((command.name == "sort").then(|| commands::sort::target(arguments)).flatten());
    if names.is_empty() && command.keys.counted.is_none() {
        return Reply::error("The command has no key arguments");
    }
    Reply::Array(names.into_iter().map(Reply::bulk).collect())
}

impl Command {
    const fn new(name: &'static str, arity: i8, kind: Kind, keys: Keys) -> Self {
        let intent = if matches!(kind, Kind::Write) { Intent::Edit } else { Intent::Read };
        Self { name, arity, kind, keys, intent, intent_from: None, handler: None }
    }

    /// Creates the row of a command that only reads keys.
    pub(super) const fn read(name: &'static str, arity: i8, keys: Keys, handler: Handler) -> Self {
        Self { handler: Some(handler), ..Self::new(name, arity, Kind::Read, keys) }
    }

    /// Creates the row of a command that changes keys, with the intent `Edit`.
    pub(super) const fn write(name: &'static str, arity: i8, keys: Keys, handler: Handler) -> Self {
        Self { handler: Some(handler), ..Self::new(name, arity, Kind::Write, keys) }
    }

    pub(super) const fn with_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    pub(super) const fn with_intent(self, intent: Intent) -> Self {
        Self { intent, ..self }
    }

    pub(super) const fn with_intent_from(self, intent: fn(Arguments<'_>) -> Intent) -> Self {
        Self { intent_from: Some(intent), ..self }
    }

    /// Returns whether the command runs on the keys of the cache, rather than in the gateway.
    pub const fn has_handler(&self) -> bool {
        self.handler.is_some()
    }

    /// Returns whether the command never changes a key.
    pub const fn is_read(&self) -> bool {
        matches!(self.intent, Intent::Read)
    }

    /// Returns whether the command is `EVAL` or one of its variants.
    pub fn runs_script(&self) -> bool {
        self.name.starts_with("eval")
    }

    pub(super) fn has_one_key(&self) -> bool {
        self.keys == ONE
    }

    pub(crate) fn intent<'a>(&self, arguments: impl FnOnce() -> Vec<&'a [u8]>) -> Intent {
        self.intent_from.map_or(self.intent, |intent| intent(&arguments()))
    }

    /// Returns the arguments that are keys.
    pub fn key_names<'a>(&self, arguments: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let [first, last, step] = self.keys.fixed.map(|it| usize::from(it.unsigned_abs()));
        let is_from_end = self.keys.fixed[1] < 0;
        let end = if is_from_end { (arguments.len() + 1).saturating_sub(last) } else { last };
        let fixed = arguments.iter().take(end).skip(first.saturating_sub(1)).step_by(step.max(1));
        let counted = self.keys.counted.and_then(|position| {
            let (count, rest) = arguments.get(position - 1..)?.split_first()?;
            rest.get(..usize::try_from(parse_strict_integer(count)?).ok()?)
        });
        fixed.chain(counted.unwrap_or_default()).copied().collect()
    }

    /// Returns the call that evicts the cached values that this command outdates, if there are any.
    pub fn eviction(&self, db: u8, arguments: &[&[u8]]) -> Option<Call> {
        let mut words = self.key_names(arguments);
        words.retain(|name| name.len() <= super::keys::LONG_KEY_MAX);
        let outdates =
            matches!(self.intent(|| arguments.to_vec()), Intent::Replace | Intent::Remove);
        words.insert(0, b"dsync.evict");
        (outdates && words.len() > 1).then(|| Call::new(db, &words))
    }

    pub(crate) fn check_arity(&self, words: usize) -> Result<(), Reply> {
        let least = usize::from(self.arity.unsigned_abs());
        if words < least || (self.arity > 0 && words > least) {
            return Err(Reply::arity_error(self.name));
        }
        Ok(())
    }

    /// Runs the command's handler.
    pub(crate) fn run(&self, keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
        let handler =
            self.handler.ok_or_else(|| Reply::refusal("the leader does not know this command"))?;
        self.check_arity(arguments.len() + 1)?;
        handler(keyspace, arguments)
    }

    /// Checks that a caller with the right `has` may run this command.
    ///
    /// # Errors
    /// Returns a `NOPERM` reply if the command needs a higher right.
    pub fn allow(&self, has: Right) -> Result<(), Reply> {
        let needs = match self.kind {
            Kind::Entry => Right::Monitor,
            Kind::Other | Kind::Read => Right::Reader,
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
            Kind::Entry => vec![Reply::status("no_auth")],
            Kind::Other => Vec::new(),
            Kind::Read => vec![Reply::status("readonly")],
            Kind::Write | Kind::Flush => vec![Reply::status("write")],
        };
        let mut all = vec![Reply::bulk(self.name), Reply::count(self.arity), Reply::Set(flags)];
        all.extend(self.keys.fixed.map(Reply::count));
        // Leave the last four fields empty: ACL categories, tips, key specifications and
        // subcommands.
        all.extend(std::iter::repeat_n(Reply::Set(Vec::new()), 4));
        Reply::Array(all)
    }
}
