//! Pub/sub: messages, the subscriptions of a connection, and `PUBSUB`.
//!
//! `PUBLISH` is a write whose effect is a [`Message`], so every cache node sees all messages in the
//! order of writes. Channels belong to no database.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::call::Call;
use super::glob;
use super::reply::{Failure, Reply, argument_excerpt};
use super::request::check_pattern;
use crate::cache::op::Bytes;

/// Maximum length of a channel or pattern, because the cost of a match is the product of both.
const NAME_MAX: usize = 4_096;

/// What a subscription refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A channel of `PUBLISH`.
    Channel,
    /// All channels of `PUBLISH` that match a pattern.
    Pattern,
    /// A channel of `SPUBLISH`.
    Shard,
}

/// A published message. It is stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Whether it comes from `SPUBLISH`.
    pub is_sharded: bool,
    /// The name of the channel.
    pub channel: Bytes,
    /// The content.
    pub payload: Bytes,
}

impl Message {
    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.channel.as_slice().len() + self.payload.as_slice().len()
    }

    /// Returns what a subscription of this kind and name receives.
    pub fn to_reply(&self, kind: Kind, name: &Bytes) -> Reply {
        let [channel, payload] = [&self.channel, &self.payload].map(|it| Reply::Bulk(it.clone()));
        Reply::Push(match kind {
            Kind::Channel => vec![Reply::bulk("message"), channel, payload],
            Kind::Shard => vec![Reply::bulk("smessage"), channel, payload],
            Kind::Pattern => {
                vec![Reply::bulk("pmessage"), Reply::Bulk(name.clone()), channel, payload]
            }
        })
    }
}

/// Returns the channel of a `PUBLISH` or `SPUBLISH`, and whether it is sharded.
pub fn published_channel(call: &Call) -> Option<(&[u8], bool)> {
    let name = call.command().name;
    let is_sharded = name == "spublish";
    (is_sharded || name == "publish").then(|| Some((call.words().nth(1)?, is_sharded)))?
}

/// Returns whether a token with these prefixes may use a channel.
pub fn may_use(prefixes: Option<&[String]>, channel: &[u8]) -> bool {
    prefixes.is_none_or(|all| all.iter().any(|prefix| channel.starts_with(prefix.as_bytes())))
}

/// Returns whether a token with these prefixes may subscribe to a name. As with `KEYS`, a pattern
/// may reach beyond the prefixes, and then matches only the channels within them.
pub fn may_subscribe(prefixes: Option<&[String]>, kind: Kind, name: &[u8]) -> bool {
    let (Some(all), Kind::Pattern) = (prefixes, kind) else { return may_use(prefixes, name) };
    let begin = glob::literal_prefix(name);
    may_use(prefixes, &begin) || all.iter().any(|prefix| prefix.as_bytes().starts_with(&begin))
}

/// Returns why a token may not use a channel or pattern.
pub(crate) fn denial_text(name: &[u8]) -> String {
    let name = argument_excerpt(name);
    format!("this token is not for the channel {name}; a prefix for channels has no database")
}

/// Returns the error for a channel or pattern that a token may not use.
pub fn denial(name: &[u8]) -> Reply {
    Failure::Denied(denial_text(name)).reply()
}

/// Returns whether a channel or pattern asks for keyspace notifications, which would never arrive.
fn is_notification(name: &[u8]) -> bool {
    ["__keyspace", "__keyevent", "__key*"].iter().any(|begin| name.starts_with(begin.as_bytes()))
}

pub(super) fn check_name(name: &[u8]) -> Result<Bytes, Reply> {
    let length = name.len();
    if length > NAME_MAX {
        let text = format!("channel is {length} bytes long: at most {NAME_MAX} are allowed");
        return Err(Reply::refusal(text));
    }
    Ok(name.into())
}

/// `SUBSCRIBE`, `UNSUBSCRIBE` and their forms for patterns and shard channels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe {
    command: &'static str,
    /// What the names refer to.
    pub kind: Kind,
    /// Whether the command ends subscriptions. Without names, it ends all of its kind.
    pub ends: bool,
    /// The channels or patterns.
    pub names: Vec<Bytes>,
}

impl Subscribe {
    pub(super) fn parse(command: &'static str, names: &[&[u8]]) -> Result<Self, Reply> {
        let kind = match command {
            "psubscribe" | "punsubscribe" => Kind::Pattern,
            "ssubscribe" | "sunsubscribe" => Kind::Shard,
            _ => Kind::Channel,
        };
        let ends = command.ends_with("unsubscribe");
        if !ends && names.iter().any(|name| is_notification(name)) {
            return Err(Reply::refusal("dsync has no keyspace notifications"));
        }
        let names = names.iter().map(|name| check_name(name)).collect::<Result<_, _>>()?;
        Ok(Self { command, kind, ends, names })
    }
}

/// The subscriptions of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subscriptions(BTreeMap<Kind, BTreeSet<Bytes>>);

impl Subscriptions {
    /// Returns whether the connection has no subscriptions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names of one kind.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.0.get(&kind).into_iter().flatten()
    }

    /// Returns the number of subscriptions.
    pub fn len(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    /// Returns the number of subscriptions to patterns.
    pub fn count_patterns(&self) -> usize {
        self.0.get(&Kind::Pattern).map_or(0, BTreeSet::len)
    }

    /// Returns whether the connection subscribes to this name.
    pub fn contains(&self, kind: Kind, name: &Bytes) -> bool {
        self.0.get(&kind).is_some_and(|names| names.contains(name))
    }

    fn count(&self, kind: Kind) -> usize {
        self.0.get(&kind).map_or(0, BTreeSet::len)
    }

    /// Executes a command, and returns one confirmation for each name.
    pub fn change(&mut self, change: &Subscribe) -> Vec<Reply> {
        let Subscribe { command, kind, ends, ref names } = *change;
        let mut own = self.0.remove(&kind).unwrap_or_default();
        // Redis counts channels and patterns together, and shard channels apart.
        let others = match kind {
            Kind::Shard => 0,
            Kind::Channel | Kind::Pattern => self.count(Kind::Channel) + self.count(Kind::Pattern),
        };
        let command = Reply::bulk(command);
        let confirm =
            |name, count| Reply::Push(vec![command.clone(), name, Reply::count(others + count)]);
        let names = if names.is_empty() { own.iter().cloned().collect() } else { names.clone() };
        if names.is_empty() {
            return vec![confirm(Reply::Nil, 0)];
        }
        let mut replies = Vec::with_capacity(names.len());
        for name in names {
            if ends {
                own.remove(&name);
            } else {
                own.insert(name.clone());
            }
            replies.push(confirm(Reply::Bulk(name), own.len()));
        }
        if !own.is_empty() {
            self.0.insert(kind, own);
        }
        replies
    }
}

/// A subcommand of `PUBSUB`. Nodes send it to each other, so it is append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inquiry {
    /// `CHANNELS` and `SHARDCHANNELS`, with their pattern.
    Channels(Kind, Bytes),
    /// `NUMSUB` and `SHARDNUMSUB`, with their channels.
    Subscribers(Kind, Vec<Bytes>),
    /// `NUMPAT`.
    Patterns,
}

/// The channels or patterns that an [`Inquiry`] selects, each with its number of subscribers.
pub type Counts = BTreeMap<Bytes, u64>;

impl Inquiry {
    /// Parses the arguments of `PUBSUB`. The reply to `HELP` is returned as `Err`.
    pub(super) fn parse(subcommand: &[u8], arguments: &[&[u8]]) -> Result<Self, Reply> {
        const HELP: [&str; 6] = [
            "PUBSUB <subcommand> [<arg> ...]. Subcommands are:",
            "CHANNELS [<pattern>]",
            "NUMPAT",
            "NUMSUB [<channel> ...]",
            "SHARDCHANNELS [<pattern>]",
            "SHARDNUMSUB [<channel> ...]",
        ];
        let word = argument_excerpt(subcommand).to_ascii_lowercase();
        let kind = if word.starts_with("shard") { Kind::Shard } else { Kind::Channel };
        match (word.as_str(), arguments) {
            ("channels" | "shardchannels", [] | [_]) => {
                let pattern = check_pattern(arguments.first().copied().unwrap_or(b"*"))?;
                Ok(Self::Channels(kind, pattern.into()))
            }
            ("numsub" | "shardnumsub", names) => {
                let names = names.iter().map(|name| check_name(name));
                Ok(Self::Subscribers(kind, names.collect::<Result<_, _>>()?))
            }
            ("numpat", []) => Ok(Self::Patterns),
            ("help", []) => Err(Reply::Array(HELP.map(Reply::status).into())),
            ("channels" | "shardchannels" | "numpat" | "help", _) => {
                Err(Reply::arity_error(&format!("pubsub|{word}")))
            }
            _ => Err(Reply::unknown_subcommand("PUBSUB", subcommand)),
        }
    }

    /// Builds the reply for a token with these prefixes.
    pub fn reply(&self, counts: &Counts, prefixes: Option<&[String]>) -> Reply {
        let visible =
            |kind| counts.keys().filter(move |it| may_subscribe(prefixes, kind, it.as_slice()));
        match self {
            Self::Channels(kind, _) => {
                Reply::Array(visible(*kind).cloned().map(Reply::Bulk).collect())
            }
            Self::Patterns => Reply::count(visible(Kind::Pattern).count()),
            Self::Subscribers(_, names) => {
                if let Some(name) = names.iter().find(|it| !may_use(prefixes, it.as_slice())) {
                    return denial(name.as_slice());
                }
                let pair = |name: &Bytes| {
                    [
                        Reply::Bulk(name.clone()),
                        Reply::count(counts.get(name).copied().unwrap_or(0)),
                    ]
                };
                Reply::Array(names.iter().flat_map(pair).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriptions_to_keyspace_notifications_are_refused() {
        for name in ["__keyevent@0__:expired", "__keyspace@*__:user", "__key*__:*"] {
            assert!(Subscribe::parse("psubscribe", &[name.as_bytes()]).is_err(), "{name}");
            assert!(Subscribe::parse("punsubscribe", &[name.as_bytes()]).is_ok(), "{name}");
        }
        assert!(Subscribe::parse("psubscribe", &[b"*".as_slice()]).is_ok());
    }
}
