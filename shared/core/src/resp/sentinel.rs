//! Emulates a Sentinel for clients that use one to find the master.
//!
//! Every node serves every key, so each node names itself as the master for as long as it can
//! serve. A client that has reached a node as a Sentinel can also reach it as the master, whereas a
//! node cannot know whether the client can reach any other node. When the node dies, the client
//! asks the next one.

use std::net::{IpAddr, Ipv4Addr};

use super::glob;
use super::pubsub::{Kind, Message, Subscriptions};
use super::reply::{Reply, argument_excerpt};
use crate::cache::op::Bytes;

/// The name of the master.
pub const MASTER: &str = "dsync";
/// The channel on which a Sentinel announces a new master.
const SWITCH: &str = "+switch-master";
/// The Sentinel events that clients subscribe to, without their signs.
const EVENTS: [&str; 14] = [
    "switch-master",
    "sdown",
    "odown",
    "slave",
    "replica",
    "sentinel",
    "dup-sentinel",
    "failover-end",
    "failover-end-for-timeout",
    "slave-reconf-done",
    "replica-reconf-done",
    "convert-to-slave",
    "reboot",
    "role-change",
];
/// Maximum length of a pattern for Sentinel events.
const PATTERN_MAX: usize = 64;

/// A supported `SENTINEL` subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// `GET-MASTER-ADDR-BY-NAME`.
    Address,
    /// `MASTER`.
    Master,
    /// `MASTERS`.
    Masters,
    /// `SENTINELS`.
    Sentinels,
}

/// Parses the arguments of `SENTINEL`. A reply that does not depend on the node is returned as
/// `Err`, even if it is not an error.
pub(super) fn parse_sentinel_subcommand(
    subcommand: &[u8],
    arguments: &[&[u8]],
) -> Result<Question, Reply> {
    let word = argument_excerpt(subcommand).to_ascii_lowercase();
    let is_ours = arguments == [MASTER.as_bytes()];
    match (word.as_str(), arguments) {
        ("masters", []) => Ok(Question::Masters),
        ("get-master-addr-by-name", _) if is_ours => Ok(Question::Address),
        ("get-master-addr-by-name", [_]) => Err(Reply::NilArray),
        ("master", _) if is_ours => Ok(Question::Master),
        ("sentinels", _) if is_ours => Ok(Question::Sentinels),
        ("replicas" | "slaves", _) if is_ours => Err(Reply::Array(Vec::new())),
        ("master" | "sentinels" | "replicas" | "slaves", [_]) => {
            Err(Reply::error(format!("No such master with that name: it is called {MASTER}")))
        }
        (
            "masters" | "get-master-addr-by-name" | "master" | "sentinels" | "replicas" | "slaves",
            _,
        ) => Err(Reply::arity_error(&format!("sentinel|{word}"))),
        _ => Err(Reply::unknown_subcommand("SENTINEL", subcommand)),
    }
}

/// The address at which a client reaches a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Master {
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The port of the node.
    pub port: u16,
}

impl Master {
    /// Returns the reply to `question`. `nodes` is the number of cache nodes; `peers` are listed as
    /// other Sentinels.
    pub fn answer(&self, question: Question, nodes: usize, peers: &[Self]) -> Reply {
        let port = self.port.to_string();
        let others = nodes.saturating_sub(1).to_string();
        let state = [
            ("name", MASTER),
            ("ip", &self.host),
            ("port", &port),
            ("runid", ""),
            ("flags", "master"),
            ("role-reported", "master"),
            ("num-slaves", "0"),
            ("num-other-sentinels", &others),
            ("quorum", "1"),
        ];
        let state = Reply::map(state.map(|(name, value)| (name, Reply::bulk(value))));
        match question {
            Question::Address => Reply::Array(vec![Reply::bulk(&self.host), Reply::bulk(port)]),
            Question::Master => state,
            Question::Masters => Reply::Array(vec![state]),
            Question::Sentinels => {
                Reply::Array(peers.iter().map(Self::to_sentinel_info_reply).collect())
            }
        }
    }

    fn to_sentinel_info_reply(&self) -> Reply {
        let name = format!("{}:{}", self.host, self.port);
        let port = self.port.to_string();
        let state = [
            ("name", name.as_str()),
            ("ip", &self.host),
            ("port", &port),
            ("runid", ""),
            ("flags", "sentinel"),
        ];
        Reply::map(state.map(|(name, value)| (name, Reply::bulk(value))))
    }
}

/// Returns whether a caller connects directly, and not through a published port.
///
/// That is the case if the caller is on this machine, or on one of its networks without being the
/// gateway. `routes` is the content of Linux's `/proc/net/route`.
pub fn is_neighbour(caller: IpAddr, local: IpAddr, routes: &str) -> bool {
    let IpAddr::V4(address) = caller.to_canonical() else { return caller.is_loopback() };
    let field =
        |text: &str| u32::from_str_radix(text, 16).ok().map(|it| Ipv4Addr::from(it.to_ne_bytes()));
    let route = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, network, gateway, _, _, _, _, mask, ..] => {
            Some((field(network)?, field(gateway)?, field(mask)?))
        }
        _ => None,
    };
    let routes: Vec<_> = routes.lines().filter_map(route).collect();
    let is_on_link = routes
        .iter()
        .any(|(network, gateway, mask)| gateway.is_unspecified() && address & mask == *network);
    // Some container engines forward connections from inside the container.
    let is_relay = routes.iter().any(|(_, gateway, _)| *gateway == address) || caller == local;
    address.is_loopback() || (is_on_link && !is_relay)
}

/// Returns whether a channel or pattern names a Sentinel event, so that nobody may publish to it.
pub fn is_reserved(name: &[u8]) -> bool {
    let event = ["+", "-", "[-+]"].iter().find_map(|sign| name.strip_prefix(sign.as_bytes()));
    name == b"switch-master" || EVENTS.iter().any(|it| Some(it.as_bytes()) == event)
}

/// Returns whether a subscription may come from a client that listens to a Sentinel. Some clients
/// ask a Sentinel only once, and then rely on its events.
pub fn is_event(kind: Kind, name: &[u8]) -> bool {
    let matches = |event: &&str| glob::matches(name, format!("+{event}").as_bytes());
    match kind {
        Kind::Channel => is_reserved(name),
        Kind::Pattern => {
            name.len() <= PATTERN_MAX && (is_reserved(name) || EVENTS.iter().any(matches))
        }
        Kind::Shard => false,
    }
}

/// Returns the subscriptions that receive `+switch-master`.
fn failover_subscriptions(all: &Subscriptions) -> impl Iterator<Item = (Kind, Bytes)> {
    let channel = Some(SWITCH.as_bytes().into()).filter(|name| all.contains(Kind::Channel, name));
    let patterns =
        all.names(Kind::Pattern).filter(|it| glob::matches(it.as_slice(), SWITCH.as_bytes()));
    let channel = channel.map(|name| (Kind::Channel, name));
    channel.into_iter().chain(patterns.map(|name| (Kind::Pattern, name.clone())))
}

/// Returns whether one of the subscriptions receives `+switch-master`.
pub fn wants_failovers(subscriptions: &Subscriptions) -> bool {
    failover_subscriptions(subscriptions).next().is_some()
}

/// Returns the `+switch-master` messages that tell a client to use `me` instead of `gone`.
pub fn switch_master_messages(
    subscriptions: &Subscriptions,
    gone: &Master,
    me: &Master,
) -> Vec<Reply> {
    let text = format!("{MASTER} {} {} {} {}", gone.host, gone.port, me.host, me.port);
    let message = Message {
        is_sharded: false,
        channel: SWITCH.as_bytes().into(),
        payload: text.into_bytes().into(),
    };
    failover_subscriptions(subscriptions)
        .map(|(kind, name)| message.to_reply(kind, &name))
        .collect()
}
