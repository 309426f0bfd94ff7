//! The results of connection attempts and of DNS lookups.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The result of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DialClass {
    /// The address is not `host:port`.
    Parse,
    /// The name does not resolve.
    Dns,
    /// The connection was refused: nothing listens there.
    Refused,
    /// No answer to the connection attempt.
    Timeout,
    /// There is no route.
    Unreachable,
    /// The connection was closed without an answer.
    Reset,
    /// The connection was accepted, but no answer came.
    Silent,
    /// Redis answers there.
    Redis,
    /// An HTTP server answers.
    Http,
    /// A TLS server answers.
    Tls,
    /// Another program answers.
    Foreign,
    /// The peer is a dsd with a different protocol version.
    Version,
    /// The peer is a dsd that belongs to another cluster.
    WrongCluster,
    /// A dsd that accepts no more connections for now, or is stopping.
    Busy,
    /// A dsd that has not joined the cluster that the caller knows.
    NoCluster,
    /// A dsd that rejects the caller.
    Denied,
    /// The server does not use TLS, but the caller requires it.
    Plain,
    /// A dsd with a different cluster secret.
    Secret,
    /// A certificate is not valid at this time: a clock is wrong.
    Clock,
    /// The peer is a compatible dsd.
    Ok,
}

impl DialClass {
    const ALL: [Self; 20] = [
        Self::Parse,
        Self::Dns,
        Self::Refused,
        Self::Timeout,
        Self::Unreachable,
        Self::Reset,
        Self::Silent,
        Self::Redis,
        Self::Http,
        Self::Tls,
        Self::Foreign,
        Self::Version,
        Self::WrongCluster,
        Self::Busy,
        Self::NoCluster,
        Self::Denied,
        Self::Plain,
        Self::Secret,
        Self::Clock,
        Self::Ok,
    ];

    /// Returns the name of this result, as used in reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Parse => "parse",
            Self::Dns => "dns",
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Reset => "reset",
            Self::Silent => "silent",
            Self::Redis => "redis",
            Self::Http => "http",
            Self::Tls => "tls",
            Self::Foreign => "foreign",
            Self::Version => "version",
            Self::WrongCluster => "wrong-cluster",
            Self::Busy => "busy",
            Self::NoCluster => "no-cluster",
            Self::Denied => "denied",
            Self::Plain => "plain",
            Self::Secret => "secret",
            Self::Clock => "clock",
            Self::Ok => "ok",
        }
    }

    /// Finds a value by its name in reports; `None` for one from a later version.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == word)
    }

    /// True if this address will never lead to a node of this cluster that accepts the caller.
    pub const fn is_wrong(self) -> bool {
        self.is_other() || self.is_shut() || matches!(self, Self::Parse | Self::WrongCluster)
    }

    /// True if probably no process is running there.
    pub const fn is_nobody(self) -> bool {
        matches!(self, Self::Dns | Self::Refused | Self::Unreachable)
    }

    /// True if the connection was accepted without an answer, or packets were lost: a process may
    /// hang.
    pub const fn is_mute(self) -> bool {
        matches!(self, Self::Timeout | Self::Silent | Self::Reset)
    }

    /// True if a node rejects the caller, or the caller rejects the node.
    pub const fn is_shut(self) -> bool {
        matches!(self, Self::Denied | Self::Plain | Self::Secret | Self::Clock)
    }

    /// Returns whether the address is served by another program or by an incompatible dsd.
    pub const fn is_other(self) -> bool {
        matches!(self, Self::Redis | Self::Http | Self::Tls | Self::Foreign | Self::Version)
    }
}

impl fmt::Display for DialClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The result of a DNS lookup, with its duration in milliseconds.
///
/// This enum is sent over the wire, so only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LookUp {
    /// The lookup succeeded.
    Took(u64),
    /// The lookup is still running.
    Running(u64),
    /// The lookup failed, for the given reason.
    Failed(u64, String),
}

impl fmt::Display for LookUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the look-up of the name ")?;
        match self {
            Self::Took(ms) => write!(f, "took {ms} ms"),
            Self::Running(ms) => write!(f, "has no answer after {ms} ms"),
            Self::Failed(ms, why) => write!(f, "failed after {ms} ms ({why})"),
        }
    }
}
