//! The settings of a Redis client's connection, and the commands that change them.

use std::fmt;

use super::commands::is_keyword;
use super::info::REDIS_VERSION;
use super::keys::DATABASES;
use super::number::{parse_strict_integer, parse_within};
use super::reply::{Reply, Version, argument_excerpt};

/// Maximum length of a name that a client gives itself.
const NAME_MAX: usize = 1_024;

/// The settings of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Client {
    /// The id of the connection.
    pub id: u64,
    /// The client's address.
    pub address: String,
    /// The version of the protocol.
    pub version: Version,
    /// The selected database.
    pub db: u8,
    name: String,
    library: (String, String),
}

/// A connection, as `CLIENT LIST` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Connection {
    /// The settings of the connection.
    pub client: Client,
    /// Seconds since it was opened.
    pub age_s: u64,
    /// Seconds since its last command, to within ten.
    pub idle_s: u64,
    /// The number of its subscriptions, including patterns.
    pub subscriptions: u64,
    /// The number of its subscriptions to patterns.
    pub patterns: u64,
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, age_s, idle_s, subscriptions, patterns } = self;
        let channels = subscriptions - patterns;
        let Client { id, address, db, name, library: (library, release), version } = client;
        let (flags, resp) = (if *subscriptions > 0 { 'P' } else { 'N' }, protocol_number(*version));
        writeln!(
            f,
            "id={id} addr={address} name={name} age={age_s} idle={idle_s} flags={flags} db={db} \
             sub={channels} psub={patterns} multi=-1 user=default resp={resp} lib-name={library} \
             lib-ver={release}"
        )
    }
}

/// The connections that `CLIENT LIST` asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// All connections.
    All,
    /// `TYPE pubsub` if true, and `TYPE normal` if false.
    Subscribed(bool),
    /// The connections with these ids. Masters and replicas select none.
    Ids(Vec<u64>),
}

impl Filter {
    fn parse(words: &[&[u8]]) -> Result<Self, Reply> {
        match words {
            [] => Ok(Self::All),
            [by, kind] if is_keyword(by, "type") => {
                match argument_excerpt(kind).to_ascii_lowercase().as_str() {
                    "normal" => Ok(Self::Subscribed(false)),
                    "pubsub" => Ok(Self::Subscribed(true)),
                    "master" | "replica" | "slave" => Ok(Self::Ids(Vec::new())),
                    other => Err(Reply::error(format!("Unknown client type '{other}'"))),
                }
            }
            [by, ids @ ..] if is_keyword(by, "id") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| str::from_utf8(id).ok()?.parse().ok());
                let mut ids: Vec<u64> =
                    ids.collect::<Option<_>>().ok_or_else(|| Reply::error("Invalid client ID"))?;
                ids.sort_unstable();
                Ok(Self::Ids(ids))
            }
            _ => Err(Reply::syntax_error()),
        }
    }

    /// Returns the reply to `CLIENT LIST`.
    pub fn list(&self, all: &[Connection]) -> String {
        let is_selected = |one: &&Connection| match self {
            Self::All => true,
            Self::Subscribed(is) => (one.subscriptions > 0) == *is,
            Self::Ids(ids) => ids.binary_search(&one.client.id).is_ok(),
        };
        all.iter().filter(is_selected).map(Connection::to_string).collect()
    }
}

/// A user name, if there is one, and a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials(pub Option<Vec<u8>>, pub Vec<u8>);

/// The arguments of `HELLO`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hello {
    /// The credentials from the `AUTH` option.
    pub credentials: Option<Credentials>,
    version: Option<Version>,
    name: Option<String>,
}

/// A command that needs nothing but the [`Client`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientCommand {
    /// `SELECT`.
    Select(u8),
    /// `CLIENT ID`.
    Id,
    /// `CLIENT GETNAME`.
    Name,
    /// `CLIENT INFO`.
    Describe,
    /// `CLIENT LIST`.
    List(Filter),
    /// `CLIENT SETNAME`.
    SetName(String),
    /// `CLIENT SETINFO LIB-NAME`.
    SetLibrary(String),
    /// `CLIENT SETINFO LIB-VER`.
    SetLibraryVersion(String),
    /// An option that is accepted but has no effect in dsync.
    Nothing,
}

impl Client {
    /// Creates the default settings for a new connection.
    pub fn new(id: u64, address: String) -> Self {
        Self { id, address, ..Self::default() }
    }

    /// Returns the name that the client has given itself, or else that of its library.
    pub fn name_or_library(&self) -> &str {
        if self.name.is_empty() { &self.library.0 } else { &self.name }
    }

    /// Returns whether the client has neither named its library nor chosen RESP3.
    pub fn is_anonymous(&self) -> bool {
        self.version == Version::Resp2 && self.library.0.is_empty()
    }

    /// Executes a command, and returns its reply.
    pub fn execute(&mut self, command: ClientCommand) -> Reply {
        match command {
            ClientCommand::Select(db) => self.db = db,
            ClientCommand::Id => return Reply::count(self.id),
            ClientCommand::Name if self.name.is_empty() => return Reply::Nil,
            ClientCommand::Name => return Reply::bulk(&self.name),
            // Only the gateway knows the other connections.
            ClientCommand::Describe | ClientCommand::List(_) => {
                let own = Connection { client: self.clone(), ..Connection::default() };
                return Reply::Text(own.to_string());
            }
            ClientCommand::SetName(name) => self.name = name,
            ClientCommand::SetLibrary(name) => self.library.0 = name,
            ClientCommand::SetLibraryVersion(version) => self.library.1 = version,
            ClientCommand::Nothing => {}
        }
        Reply::OK
    }

    /// Answers `HELLO`, after its credentials were checked.
    pub fn hello(&mut self, hello: Hello) -> Reply {
        self.version = hello.version.unwrap_or(self.version);
        if let Some(name) = hello.name {
            self.name = name;
        }
        Reply::map([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol_number(self.version))),
            ("id", Reply::count(self.id)),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }
}

const fn protocol_number(version: Version) -> i64 {
    match version {
        Version::Resp2 => 2,
        Version::Resp3 => 3,
    }
}

fn parse_client_name(text: &[u8]) -> Result<String, Reply> {
    if text.len() > NAME_MAX || !text.iter().all(u8::is_ascii_graphic) {
        let text = "Client names cannot contain spaces, newlines or special characters.";
        return Err(Reply::error(text));
    }
    Ok(String::from_utf8_lossy(text).into_owned())
}

pub(crate) fn parse_database(index: &[u8]) -> Result<u8, Reply> {
    let db = parse_within(index, i32::MIN.into(), i32::MAX.into())?;
    let db = u8::try_from(db).ok().filter(|db| *db < DATABASES);
    db.ok_or_else(|| Reply::error("DB index is out of range"))
}

pub(super) fn parse_select(index: &[u8]) -> Result<ClientCommand, Reply> {
    parse_database(index).map(ClientCommand::Select)
}

pub(super) fn parse_hello(arguments: &[&[u8]]) -> Result<Hello, Reply> {
    let Some((version, mut options)) = arguments.split_first() else { return Ok(Hello::default()) };
    let version = match parse_strict_integer(version) {
        Some(2) => Version::Resp2,
        Some(3) => Version::Resp3,
        Some(_) => return Err(Reply::Error("NOPROTO unsupported protocol version".to_owned())),
        None => return Err(Reply::error("Protocol version is not an integer or out of range")),
    };
    let mut hello = Hello { version: Some(version), ..Hello::default() };
    loop {
        options = match options {
            [] => return Ok(hello),
            [option, user, password, rest @ ..] if is_keyword(option, "auth") => {
                hello.credentials = Some(Credentials(Some(user.to_vec()), password.to_vec()));
                rest
            }
            [option, text, rest @ ..] if is_keyword(option, "setname") => {
                hello.name = Some(parse_client_name(text)?);
                rest
            }
            [option, ..] => {
                let text = format!("Syntax error in HELLO option '{}'", argument_excerpt(option));
                return Err(Reply::error(text));
            }
        };
    }
}

/// Parses the arguments of `CLIENT`.
pub(super) fn command(subcommand: &[u8], arguments: &[&[u8]]) -> Result<ClientCommand, Reply> {
    let word = argument_excerpt(subcommand).to_ascii_lowercase();
    Ok(match (word.as_str(), arguments) {
        ("id", []) => ClientCommand::Id,
        ("getname", []) => ClientCommand::Name,
        ("info", []) => ClientCommand::Describe,
        ("list", words) => ClientCommand::List(Filter::parse(words)?),
        ("setname", [text]) => ClientCommand::SetName(parse_client_name(text)?),
        ("setinfo", [of, text]) if is_keyword(of, "lib-name") => {
            ClientCommand::SetLibrary(parse_client_name(text)?)
        }
        ("setinfo", [of, text]) if is_keyword(of, "lib-ver") => {
            ClientCommand::SetLibraryVersion(parse_client_name(text)?)
        }
        ("no-evict" | "no-touch", [state])
            if is_keyword(state, "on") || is_keyword(state, "off") =>
        {
            ClientCommand::Nothing
        }
        ("reply", [state]) if is_keyword(state, "on") => ClientCommand::Nothing,
        ("tracking" | "caching", _) => {
            return Err(Reply::error("dsync has no client-side caching"));
        }
        ("reply", [_]) => return Err(Reply::error("dsync supports only CLIENT REPLY ON")),
        ("setinfo", [_, _]) | ("no-evict" | "no-touch", [_]) => return Err(Reply::syntax_error()),
        (
            "id" | "getname" | "info" | "setname" | "setinfo" | "no-evict" | "no-touch" | "reply",
            _,
        ) => {
            return Err(Reply::arity_error(&format!("client|{word}")));
        }
        _ => return Err(Reply::unknown_subcommand("CLIENT", subcommand)),
    })
}
