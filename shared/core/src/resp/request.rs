//! Parses the arguments of a command. Only the caller's rights remain to be checked afterwards.

use super::call::Call;
use super::client::{self, ClientCommand, Credentials, Hello};
use super::commands::is_keyword;
use super::keys::{LONG_KEY_MAX, key_too_long};
use super::number::parse_integer_argument;
use super::pubsub::{Inquiry, Subscribe};
use super::reply::{Reply, argument_excerpt};
use super::sentinel::{self, Question};
use super::table::{self, COMMANDS, Command};
use crate::cache::op::VALUE_MAX;

/// Maximum length of a pattern, because the cost of a match is the pattern's length times the
/// key's.
const PATTERN_MAX: usize = 4_096;
/// `SCAN` returns once it has found this many keys, so that most scans need no cursor.
///
/// `COUNT` can lower this to a tenth, because cache adapters delete each page of results with one
/// command, which must finish within their timeout.
const SCAN_KEYS: usize = 10_000;
/// Maximum number of patterns of `CONFIG GET`.
const SETTINGS_MAX: usize = 64;

/// A parsed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A command whose reply is already known after parsing. The reply may be an error.
    Answer(Reply),
    /// A command that reads or changes specific keys.
    Keys(Call),
    /// A command with an argument that is too long: its error, and the call that evicts the values
    /// that it outdates.
    Refused(Reply, Option<Call>),
    /// A command on all keys of the given database.
    Listing(u8, Listing),
    /// A command that reads or changes a setting of the connection.
    Client(ClientCommand),
    /// `AUTH`.
    Auth(Credentials),
    /// `HELLO`.
    Hello(Hello),
    /// `PING`, with its message.
    Ping(Option<Reply>),
    /// `ROLE`.
    Role,
    /// `INFO`, with its sections.
    Info(Vec<Vec<u8>>),
    /// `CONFIG GET`, with its patterns.
    Config(Vec<Vec<u8>>),
    /// `SENTINEL`.
    Sentinel(Question),
    /// `PUBSUB`.
    PubSub(Inquiry),
    /// `UNWATCH`.
    Unwatch,
    /// A command that is never queued in a transaction.
    Control(Control),
}

/// A command that takes effect at once, even after `MULTI`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// `MULTI`.
    Multi,
    /// `EXEC`.
    Exec,
    /// `DISCARD`.
    Discard,
    /// `WATCH`.
    Watch(Call),
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their variants for patterns and shard channels.
    Subscribe(Subscribe),
    /// `RESET`.
    Reset,
    /// `QUIT`.
    Quit,
}

/// A command that iterates over the keys of a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Listing {
    /// `KEYS`, with its pattern.
    Keys(Vec<u8>),
    /// `SCAN`, with its cursor, its pattern, the number of keys to collect before replying, and
    /// the type that they must have.
    Scan(u64, Vec<u8>, usize, Option<String>),
    /// `RANDOMKEY`.
    Random,
    /// `DBSIZE`.
    Count,
    /// `FLUSHDB` and `FLUSHALL`.
    Flush {
        /// Whether all databases are flushed (`FLUSHALL`).
        is_all: bool,
    },
}

impl Listing {
    /// Returns the audit log text if this command deletes keys across a whole database, which only
    /// an admin may do.
    pub fn audit_text_if_admin_only(&self, db: u8) -> Option<String> {
        match self {
            Self::Flush { is_all: true } => Some("FLUSHALL".to_owned()),
            Self::Flush { .. } => Some(format!("FLUSHDB of database {db}")),
            Self::Keys(_) | Self::Scan(..) | Self::Random | Self::Count => None,
        }
    }
}

/// The connection and node state that is needed to parse a command.
#[derive(Debug)]
pub struct Context {
    /// The selected database.
    pub db: u8,
    /// The time, in microseconds since 1970.
    pub now_us: i64,
    /// Whether the command follows `MULTI`.
    pub is_queued: bool,
    /// The length of an argument that the decoder [discarded](super::frame::Decoder::discarded_length).
    pub discarded: Option<usize>,
}

/// Parses a command whose argument count was [checked](table::resolve_command). `words` begins
/// with its name.
pub fn parse(command: &Command, words: &[&[u8]], context: &Context) -> Request {
    let (name, db) = (command.name, context.db);
    let arguments = words.get(1..).unwrap_or_default();
    let longest = arguments.iter().map(|word| word.len()).max().filter(|it| *it > VALUE_MAX);
    if let Some(length) = context.discarded.or(longest) {
        return Request::Refused(Reply::value_too_long(length), command.eviction(db, arguments));
    }
    // A long command is read in parts, and none of them may run if a later one has a bad key.
    if name.starts_with("mset") && arguments.iter().step_by(2).any(|it| it.len() > LONG_KEY_MAX) {
        return Request::Refused(key_too_long(), command.eviction(db, arguments));
    }
    match name {
        "watch" => Request::Control(Control::Watch(Call::new(db, words))),
        "keys" | "scan" | "randomkey" | "dbsize" | "flushdb" | "flushall" if !context.is_queued => {
            parse_listing(name, arguments)
                .map_or_else(Request::Answer, |it| Request::Listing(db, it))
        }
        "script" if matches!(arguments, [word, _, ..] if is_keyword(word, "exists")) => {
            let digests = arguments.get(1..).unwrap_or_default();
            Request::Keys(Call::new(db, &[&[b"dsync.exists-script".as_slice()], digests].concat()))
        }
        _ if command.has_handler() => Request::Keys(Call::new(db, words)),
        _ => try_parse(name, arguments, context).unwrap_or_else(Request::Answer),
    }
}

fn try_parse(name: &'static str, arguments: &[&[u8]], context: &Context) -> Result<Request, Reply> {
    let now_us = context.now_us;
    let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
    let control = |control| Ok(Request::Control(control));
    match (name, arguments) {
        ("multi", _) => control(Control::Multi),
        ("exec", _) => control(Control::Exec),
        ("discard", _) => control(Control::Discard),
        ("reset", _) => control(Control::Reset),
        ("quit", _) => control(Control::Quit),
        (_, names) if name.ends_with("subscribe") => {
            control(Control::Subscribe(Subscribe::parse(name, names)?))
        }
        ("pubsub", [subcommand, rest @ ..]) => {
            Inquiry::parse(subcommand, rest).map(Request::PubSub)
        }
        ("role", _) => Ok(Request::Role),
        ("unwatch", _) => Ok(Request::Unwatch),
        ("auth", [password]) => Ok(Request::Auth(Credentials(None, password.to_vec()))),
        ("auth", [user, password]) => {
            Ok(Request::Auth(Credentials(Some(user.to_vec()), password.to_vec())))
        }
        ("auth", _) => Err(Reply::syntax_error()),
        ("hello", _) => client::parse_hello(arguments).map(Request::Hello),
        ("select", [index]) => client::parse_select(index).map(Request::Client),
        ("client", [subcommand, rest @ ..]) => {
            client::command(subcommand, rest).map(Request::Client)
        }
        ("ping", [] | [_]) => Ok(Request::Ping(arguments.first().map(Reply::bulk))),
        ("info", sections) => Ok(Request::Info(owned(sections))),
        ("config", [get, patterns @ ..])
            if is_keyword(get, "get") && (1..=SETTINGS_MAX).contains(&patterns.len()) =>
        {
            // Limit the combined length, because every pattern is matched against every setting.
            check_pattern(&patterns.concat()).map(|_| Request::Config(owned(patterns)))
        }
        ("sentinel", [subcommand, rest @ ..]) => {
            sentinel::parse_sentinel_subcommand(subcommand, rest).map(Request::Sentinel)
        }
        _ => Err(fixed_reply(name, arguments, now_us).unwrap_or_else(Reply::syntax_error)),
    }
}

/// Returns the reply to a command that needs neither the connection nor the cache.
fn fixed_reply(name: &str, arguments: &[&[u8]], now_us: i64) -> Option<Reply> {
    let number = |number: i64| Reply::bulk(number.to_string());
    Some(match (name, arguments) {
        ("ping", _) => Reply::arity_error(name),
        ("echo", [message]) => Reply::bulk(message),
        ("time", _) => Reply::Array(vec![number(now_us / 1_000_000), number(now_us % 1_000_000)]),
        ("wait", [replicas, time]) => parse_integer_argument(replicas)
            .and(parse_integer_argument(time))
            .err()
            .unwrap_or(Reply::Integer(0)),
        ("cluster" | "readonly" | "readwrite", _) => {
            Reply::error("This instance has cluster support disabled")
        }
        ("config", [get, ..]) if is_keyword(get, "get") => Reply::arity_error("config|get"),
        ("config", [set, ..]) if is_keyword(set, "set") => {
            Reply::error("dsync is configured by its .env file")
        }
        ("function", [flush, ..]) if is_keyword(flush, "flush") => Reply::OK,
        ("command", []) => Reply::Array(COMMANDS.iter().map(|it| it.description()).collect()),
        ("command", [count]) if is_keyword(count, "count") => Reply::count(COMMANDS.len()),
        ("command", [list]) if is_keyword(list, "list") => {
            Reply::Array(COMMANDS.iter().map(|command| Reply::bulk(command.name)).collect())
        }
        ("command", [keys, words @ ..]) if is_keyword(keys, "getkeys") => table::keys_reply(words),
        ("command", [info]) if is_keyword(info, "info") => return fixed_reply(name, &[], now_us),
        ("command", [info, names @ ..]) if is_keyword(info, "info") => {
            let of = |name: &&[u8]| table::find(name).map_or(Reply::Nil, Command::description);
            Reply::Array(names.iter().map(of).collect())
        }
        ("config" | "function" | "command", [subcommand, ..]) => {
            Reply::unknown_subcommand(&name.to_ascii_uppercase(), subcommand)
        }
        _ => return None,
    })
}

pub(super) fn check_pattern(text: &[u8]) -> Result<Vec<u8>, Reply> {
    if text.len() > PATTERN_MAX {
        let length = text.len();
        let text = format!("pattern is {length} bytes long: at most {PATTERN_MAX} are allowed");
        return Err(Reply::refusal(text));
    }
    Ok(text.to_vec())
}

pub(super) fn parse_listing(name: &str, arguments: &[&[u8]]) -> Result<Listing, Reply> {
    let is_flush_mode = match arguments {
        [mode] => is_keyword(mode, "sync") || is_keyword(mode, "async"),
        _ => arguments.is_empty(),
    };
    match (name, arguments) {
        ("keys", [text]) => check_pattern(text).map(Listing::Keys),
        ("scan", [cursor, options @ ..]) => parse_scan(cursor, options),
        ("randomkey", _) => Ok(Listing::Random),
        ("dbsize", _) => Ok(Listing::Count),
        ("flushdb" | "flushall", _) if is_flush_mode => {
            Ok(Listing::Flush { is_all: name == "flushall" })
        }
        _ => Err(Reply::syntax_error()),
    }
}

/// Builds the reply to `SCAN`.
pub fn scan_reply(cursor: u64, keys: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(keys)])
}

/// Parses the arguments of `SCAN`.
fn parse_scan(cursor: &[u8], options: &[&[u8]]) -> Result<Listing, Reply> {
    let cursor = argument_excerpt(cursor).parse().map_err(|_| Reply::error("invalid cursor"))?;
    let mut wanted = b"*".to_vec();
    let mut wanted_type = None;
    let mut keys = SCAN_KEYS;
    for option in options.chunks(2) {
        match option {
            [name, text] if is_keyword(name, "match") => wanted = check_pattern(text)?,
            [name, count] if is_keyword(name, "count") && parse_integer_argument(count)? > 0 => {
                keys = usize::try_from(parse_integer_argument(count)?)
                    .unwrap_or(SCAN_KEYS)
                    .clamp(SCAN_KEYS / 10, SCAN_KEYS);
            }
            [name, kind] if is_keyword(name, "type") => {
                wanted_type = Some(argument_excerpt(kind).to_ascii_lowercase());
            }
            _ => return Err(Reply::syntax_error()),
        }
    }
    Ok(Listing::Scan(cursor, wanted, keys, wanted_type))
}
