//! Emulates a Sentinel for clients that use one to find the master.
//!
//! Every node serves every key, so each node names itself as the master for as long as it can
//! serve. A client that has reached a node as a Sentinel can also reach it as the master, whereas a
//! node cannot know whether the client can reach any other node. When the node dies, the client
//! asks the next one.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::glob;
use super::reply::{Reply, argument_excerpt};

/// The name of the master.
pub const MASTER: &str = "dsync";
/// The channel on which a Sentinel announces a new master.
const SWITCH: &str = "+switch-master";
/// The Sentinel events that clients subscribe to with a pattern.
const EVENTS: [&str; 6] = [SWITCH, "+sdown", "+odown", "+slave", "+sentinel", "+failover-end"];
/// Maximum number of subscriptions of a connection, and maximum length of their names.
const SUBSCRIPTIONS_MAX: usize = 64;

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

/// `SUBSCRIBE`, `UNSUBSCRIBE` and their forms for patterns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe {
    pub(super) command: &'static str,
    pub(super) names: Vec<Vec<u8>>,
}

/// The Sentinel events to which a connection has subscribed. Some clients ask a Sentinel only once,
/// and then rely on these events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subscriptions(BTreeSet<(bool, Vec<u8>)>);

impl Subscriptions {
    /// Returns whether the connection has no subscriptions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Executes a subscribe or unsubscribe command, and returns one reply for each channel.
    pub fn change(&mut self, Subscribe { command, mut names }: Subscribe) -> Vec<Reply> {
        let is_pattern = command.starts_with('p');
        let ends = command.contains("unsub");
        let is_event = |name: &Vec<u8>| {
            let is_signed = matches!(name.first(), Some(b'+' | b'-'));
            let matches = |event: &&str| is_pattern && glob::matches(name, event.as_bytes());
            name.len() <= SUBSCRIPTIONS_MAX
                && (is_signed || name == b"switch-master" || EVENTS.iter().any(matches))
        };
        if !ends && (!names.iter().all(is_event) || self.0.len() + names.len() > SUBSCRIPTIONS_MAX)
        {
            let text = "dsync has no pub/sub: only the events of a Sentinel can be subscribed to";
            return vec![Reply::error(text)];
        }
        if names.is_empty() {
            let of_kind = self.0.iter().filter(|(kind, _)| *kind == is_pattern);
            names = of_kind.map(|(_, name)| name.clone()).collect();
        }
        let reply =
            |name, count| Reply::Push(vec![Reply::bulk(command), name, Reply::count(count)]);
        if names.is_empty() {
            return vec![reply(Reply::Nil, self.0.len())];
        }
        let change = |name: Vec<u8>| {
            let shown = Reply::bulk(&name);
            let entry = (is_pattern, name);
            if ends {
                self.0.remove(&entry)
            } else {
                self.0.insert(entry)
            };
            reply(shown, self.0.len())
        };
        names.into_iter().map(change).collect()
    }

    /// Returns the `+switch-master` messages that tell the client to use `me` instead of `gone`.
    pub fn switch_master_messages(&self, gone: &Master, me: &Master) -> Vec<Reply> {
        let text = format!("{MASTER} {} {} {} {}", gone.host, gone.port, me.host, me.port);
        let message = |(is_pattern, name): &(bool, Vec<u8>)| {
            let mut all = match is_pattern {
                true if glob::matches(name, SWITCH.as_bytes()) => {
                    vec![Reply::bulk("pmessage"), Reply::bulk(name)]
                }
                false if name == SWITCH.as_bytes() => vec![Reply::bulk("message")],
                _ => return None,
            };
            all.extend([Reply::bulk(SWITCH), Reply::bulk(&text)]);
            Some(Reply::Push(all))
        };
        self.0.iter().filter_map(message).collect()
    }
}
