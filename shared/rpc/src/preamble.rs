//! The handshake: one text line in each direction at the start of every connection. This module
//! only parses and formats the lines, and does no I/O.
//!
//! ```text
//! DSYNC/1 plane=client|peer|bulk|forward id=… ver=… [auth=…] [role=…] [format=…]
//! DSYNC/1 OK id=… role=… cluster=…|- proto=1..1 ver=… [format=…]
//! DSYNC/1 ERR <code> <text>
//! ```
//! - A line ends in CRLF (a bare LF is accepted) and has at most [`LINE_MAX`] bytes including it.
//! - Fields are `key=value` in any order, separated by spaces. In a value, all bytes with a special
//!   meaning (space, `%`, `=`, control characters) are written as `%XX`; the rest is plain UTF-8.
//! - A node that runs all roles sets `role` to the calling role. The same role of the peer answers.
//! - Unknown keys are ignored, so that later versions can add some; duplicate keys are refused.
//! - The number after the slash is the version of the handshake, and `proto` is the range of
//!   supported protocol versions. `format` is the highest supported record format, and defaults to
//!   the first one. Both sides refuse a format below [`Format::OLDEST_SERVED`].

use std::fmt::{self, Write as _};

use dsync_core::compat::format::Format;
use dsync_core::node::{ClusterId, Role};

/// The maximum length of a handshake line in bytes, including CRLF.
pub const LINE_MAX: usize = 512;
/// The prefix of every handshake line, which is followed by the version.
pub const MAGIC: &str = "DSYNC/";
/// The version of the handshake that this program uses.
pub const LINE_VERSION: u16 = 1;
/// The version of the protocol in this program.
pub const PROTO: u16 = 1;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Plane {
    /// Requests of clients.
    Client,
    /// Raft between nodes: votes, heartbeats, entries.
    Peer,
    /// Raft snapshots; separate, so that they never delay a heartbeat.
    Bulk,
    /// Client requests that a node forwards: like `Client`, with the limits of `Peer`.
    Forward,
}

impl Plane {
    /// Returns the value of the handshake's `plane` field.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
            Self::Bulk => "bulk",
            Self::Forward => "forward",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Client, Self::Peer, Self::Bulk, Self::Forward]
            .into_iter()
            .find(|plane| plane.as_str() == text)
    }
}

impl fmt::Display for Plane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The handshake message of the connecting side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientHello {
    /// The purpose of the connection.
    pub plane: Plane,
    /// The identity of the caller: a NODE_ID, or the name of a client.
    pub id: String,
    /// Version of the dialing program.
    pub version: String,
    /// Credentials, if the cluster requires them.
    pub auth: Option<String>,
}

/// The reply of a node that accepts a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// The `NODE_ID` of the node that accepted the connection.
    pub id: String,
    /// Role of the node.
    pub role: Role,
    /// The node's cluster, if it has joined one.
    pub cluster: Option<ClusterId>,
    /// Lowest and highest supported version of the protocol.
    pub proto: (u16, u16),
    /// Version of the program.
    pub version: String,
}

/// The reply of a node that rejects a handshake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {text}")]
pub struct Refusal {
    /// `malformed`, `version`, `busy`, `stopping`, `denied`, `cluster`, or a code of a later version.
    pub code: String,
    /// The reason, for humans.
    pub text: String,
}

impl Refusal {
    /// Creates a refusal.
    pub fn new(code: &str, text: impl Into<String>) -> Self {
        Self { code: code.to_owned(), text: text.into() }
    }
}

/// The error for a handshake line that cannot be parsed or encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The line does not begin with `DSYNC/`.
    #[error("the greeting does not begin with {MAGIC}")]
    Foreign,
    /// The line uses a different version of the handshake than this program.
    #[error("the peer uses version {0} of the greeting, this program uses {LINE_VERSION}")]
    Version(u16),
    /// The line is invalid.
    #[error("{0}")]
    Rule(String),
}

fn malformed(text: impl Into<String>) -> Malformed {
    Malformed::Rule(text.into())
}

impl ClientHello {
    /// Formats the line, including CRLF.
    ///
    /// # Errors
    /// Returns `Rule` if the line would be longer than [`LINE_MAX`].
    pub fn encode(&self) -> Result<String, Malformed> {
        self.encode_with_role(None)
    }

    pub(crate) fn encode_with_role(&self, role: Option<Role>) -> Result<String, Malformed> {
        let mut line = format!("{MAGIC}{LINE_VERSION} plane={}", self.plane);
        append_field(&mut line, "id", &self.id);
        append_field(&mut line, "ver", &self.version);
        if let Some(auth) = &self.auth {
            append_field(&mut line, "auth", auth);
        }
        if let Some(role) = role {
            append_field(&mut line, "role", role.as_str());
        }
        append_format_field(&mut line);
        terminate_line(line)
    }

    /// Parses a line, with or without its line end.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the line cannot be parsed.
    pub fn parse(line: &[u8]) -> Result<Self, Malformed> {
        let rest = strip_line_prefix(line)?;
        let mut plane = None;
        let [mut id, mut version, mut auth] = [const { None }; 3];
        for (key, value) in parse_fields(rest)? {
            match key {
                "plane" => {
                    let known = Plane::parse(&value)
                        .ok_or_else(|| malformed(format!("unknown connection plane {value:?}")))?;
                    set_once(&mut plane, known, key)?;
                }
                "id" => set_once(&mut id, value, key)?,
                "ver" => set_once(&mut version, value, key)?,
                "auth" => set_once(&mut auth, value, key)?,
                _ => {}
            }
        }
        let missing = |key: &str| malformed(format!("the greeting has no {key}"));
        Ok(Self {
            plane: plane.ok_or_else(|| missing("plane"))?,
            id: id.ok_or_else(|| missing("id"))?,
            version: version.ok_or_else(|| missing("ver"))?,
            auth,
        })
    }
}

impl Greeting {
    /// Formats the line, including CRLF.
    ///
    /// # Errors
    /// Returns `Rule` if the line would be longer than [`LINE_MAX`].
    pub fn encode(&self) -> Result<String, Malformed> {
        let mut line = format!("{MAGIC}{LINE_VERSION} OK");
        append_field(&mut line, "id", &self.id);
        append_field(&mut line, "role", self.role.as_str());
        let cluster = self.cluster.map_or_else(|| "-".to_owned(), |c| c.to_string());
        append_field(&mut line, "cluster", &cluster);
        append_field(&mut line, "proto", &format!("{}..{}", self.proto.0, self.proto.1));
        append_field(&mut line, "ver", &self.version);
        append_format_field(&mut line);
        terminate_line(line)
    }

    fn parse(rest: &str) -> Result<Self, Malformed> {
        let [mut id, mut role, mut cluster, mut proto, mut version] = [const { None }; 5];
        for (key, value) in parse_fields(rest)? {
            match key {
                "id" => set_once(&mut id, value, key)?,
                "role" => set_once(&mut role, value, key)?,
                "cluster" => set_once(&mut cluster, value, key)?,
                "proto" => set_once(&mut proto, value, key)?,
                "ver" => set_once(&mut version, value, key)?,
                _ => {}
            }
        }
        let need = |value: Option<String>, key: &str| {
            value.ok_or_else(|| malformed(format!("the greeting has no {key}")))
        };
        let role = need(role, "role")?;
        let cluster = need(cluster, "cluster")?;
        let proto = need(proto, "proto")?;
        let (low, high) = proto
            .split_once("..")
            .ok_or_else(|| malformed("the greeting's proto is not a range"))?;
        let number =
            |text: &str| text.parse().map_err(|_| malformed("the greeting's proto is not a range"));
        Ok(Self {
            id: need(id, "id")?,
            role: Role::parse(&role)
                .ok_or_else(|| malformed(format!("there is no role {role:?}")))?,
            cluster: parse_cluster(&cluster)?,
            proto: (number(low)?, number(high)?),
            version: need(version, "ver")?,
        })
    }
}

/// Parses an answer, with or without its line end.
///
/// # Errors
/// [`Malformed`] if it is not a valid answer; the inner [`Refusal`] if it is negative.
pub fn parse_reply(line: &[u8]) -> Result<Result<Greeting, Refusal>, Malformed> {
    let rest = strip_line_prefix(line)?;
    let (word, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    match word {
        "OK" => Greeting::parse(rest).map(Ok),
        "ERR" => {
            let (code, text) = rest.split_once(' ').unwrap_or((rest, ""));
            Ok(Err(Refusal::new(code, text)))
        }
        _ => Err(malformed("the greeting has neither OK nor ERR")),
    }
}

impl Refusal {
    /// Formats the line, including CRLF, and shortens it if necessary.
    pub fn encode(&self) -> String {
        let mut line = format!("{MAGIC}{LINE_VERSION} ERR ");
        for c in self.code.chars().chain([' ']).chain(self.text.chars()) {
            if line.len() + c.len_utf8() + 2 > LINE_MAX {
                break;
            }
            line.push(if c.is_control() { ' ' } else { c });
        }
        line.push_str("\r\n");
        line
    }
}

fn append_format_field(line: &mut String) {
    append_field(line, "format", &Format::LATEST.to_string());
}

/// Returns the highest format that the sender of a handshake line supports, or the first format if
/// the line names none.
///
/// # Errors
/// [`Malformed`].
pub fn format_of(line: &[u8]) -> Result<Format, Malformed> {
    let Some(value) = field_value(line, "format")? else { return Ok(Format::FIRST) };
    value
        .parse()
        .map(Format)
        .map_err(|_| malformed(format!("the greeting's format {value:?} is not a number")))
}

/// Parses the role that a caller's handshake is addressed to.
///
/// # Errors
/// Returns [`Malformed`] if the line cannot be parsed.
#[doc(hidden)]
pub fn role_of(line: &[u8]) -> Result<Option<Role>, Malformed> {
    let Some(value) = field_value(line, "role")? else { return Ok(None) };
    Role::parse(&value).map(Some).ok_or_else(|| malformed(format!("there is no role {value:?}")))
}

fn field_value(line: &[u8], wanted: &str) -> Result<Option<String>, Malformed> {
    let mut found = None;
    // Skip the words before the fields.
    let words = strip_line_prefix(line)?.split(' ').filter(|word| word.contains('='));
    for (key, value) in parse_fields(&words.collect::<Vec<_>>().join(" "))? {
        if key == wanted {
            set_once(&mut found, value, key)?;
        }
    }
    Ok(found)
}

fn parse_cluster(text: &str) -> Result<Option<ClusterId>, Malformed> {
    if text == "-" {
        return Ok(None);
    }
    u64::from_str_radix(text, 16)
        .map(|id| Some(ClusterId(id)))
        .map_err(|_| malformed(format!("the greeting's cluster {text:?} is not a number")))
}

/// Checks the `DSYNC/1 ` prefix, and returns the rest of the line without its terminator.
fn strip_line_prefix(line: &[u8]) -> Result<&str, Malformed> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let line = line.strip_prefix(MAGIC.as_bytes()).ok_or(Malformed::Foreign)?;
    if line.len() > LINE_MAX {
        return Err(malformed(format!("the greeting is longer than {LINE_MAX} bytes")));
    }
    let text = std::str::from_utf8(line).map_err(|_| malformed("the greeting is not UTF-8"))?;
    let (version, rest) = text.split_once(' ').unwrap_or((text, ""));
    let version: u16 =
        version.parse().map_err(|_| malformed("the greeting's version is not a number"))?;
    if version != LINE_VERSION {
        return Err(Malformed::Version(version));
    }
    Ok(rest)
}

fn parse_fields(text: &str) -> Result<Vec<(&str, String)>, Malformed> {
    text.split(' ')
        .filter(|part| !part.is_empty())
        .map(|part| {
            let (key, value) = part
                .split_once('=')
                .ok_or_else(|| malformed(format!("{part:?} is not key=value")))?;
            Ok((key, unescape(value)?))
        })
        .collect()
}

fn set_once<T>(slot: &mut Option<T>, value: T, key: &str) -> Result<(), Malformed> {
    if slot.replace(value).is_some() {
        return Err(malformed(format!("the greeting has {key} twice")));
    }
    Ok(())
}

fn append_field(line: &mut String, key: &str, value: &str) {
    line.push(' ');
    line.push_str(key);
    line.push('=');
    for c in value.chars() {
        if matches!(c, ' ' | '%' | '=') || c.is_control() {
            let mut bytes = [0; 4];
            for byte in c.encode_utf8(&mut bytes).bytes() {
                // Writing to a String cannot fail.
                write!(line, "%{byte:02X}").unwrap_or_default();
            }
        } else {
            line.push(c);
        }
    }
}

fn terminate_line(mut line: String) -> Result<String, Malformed> {
    line.push_str("\r\n");
    if line.len() > LINE_MAX {
        return Err(malformed(format!(
            "the greeting would have {} bytes, the limit is {LINE_MAX}",
            line.len()
        )));
    }
    Ok(line)
}

fn unescape(value: &str) -> Result<String, Malformed> {
    if !value.contains('%') {
        return Ok(value.to_owned());
    }
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let digit = |b: Option<u8>| b.and_then(|b| char::from(b).to_digit(16));
        let (Some(high), Some(low)) = (digit(rest.next()), digit(rest.next())) else {
            return Err(malformed("the greeting has a % without two hexadecimal digits"));
        };
        bytes.push(u8::try_from(high * 16 + low).unwrap_or_default());
    }
    String::from_utf8(bytes).map_err(|_| malformed("an escaped value is not UTF-8"))
}

#[cfg(test)]
#[path = "preamble_tests.rs"]
mod tests;
