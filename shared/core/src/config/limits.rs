//! Limits for callers.

use std::ops::RangeInclusive;

use super::Key;
use super::cache::bytes;
use super::tuning::{milliseconds, number, parse_bool};
use super::values::Values;

const MIB: usize = 1024 * 1024;

/// Limits of connections. The operating system may allow fewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitsConfig {
    /// `MAX_CLIENTS`: maximum connections of clients.
    pub clients: usize,
    /// `MAX_NODES`: maximum connections of other nodes.
    pub nodes: usize,
    /// `MAX_UNGREETED`: maximum connections that have not finished the greeting.
    pub ungreeted: usize,
    /// `MAX_UNGREETED_PER_ADDRESS`: the same per address.
    pub ungreeted_per_address: usize,
    /// `MAX_IN_FLIGHT`: maximum requests in flight per client connection.
    pub in_flight: usize,
    /// `MAX_ARRIVING_BYTES`: maximum memory for long messages of all clients.
    pub arriving_bytes: usize,
    /// `MAX_MEMORY_BYTES`: the node's memory budget. `None` means unset or `auto`, which the daemon
    /// replaces with a computed budget at startup.
    pub memory_bytes: Option<u64>,
    /// `GREET_TIMEOUT_MS`: timeout of the TLS handshake and the greeting.
    pub greet_ms: u64,
    /// `IDLE_TIMEOUT_MS`: maximum idle time of a client connection.
    pub idle_ms: u64,
    /// `WRITE_STALL_MS`: maximum time in which a client reads almost nothing of its answers.
    pub write_stall_ms: u64,
    /// `HTTP`: the node answers HTTP.
    pub http: bool,
    /// `SQS`: the node answers SQS, if it answers HTTP.
    pub sqs: bool,
    /// `RESP`: the node answers the Redis protocol.
    pub resp: bool,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            clients: 4_096,
            nodes: 256,
            ungreeted: 4_096,
            // HTTP clients and proxies open one connection for each request, and many at once.
            ungreeted_per_address: 2_048,
            in_flight: 128,
            arriving_bytes: 16 * MIB,
            memory_bytes: None,
            greet_ms: 3_000,
            idle_ms: 300_000,
            write_stall_ms: 10_000,
            http: true,
            sqs: true,
            resp: true,
        }
    }
}

/// Reads the limit for connections of other nodes. Each peer keeps one open for greetings, and the
/// leader another one for its log. Nodes can use half of the limit for themselves: if that is not
/// enough, no leader can be elected.
fn nodes(values: &mut Values, default: usize, peers: usize) -> usize {
    let nodes = count(values, Key::MaxNodes, default, 1..=65_536);
    if peers > 0 && nodes.div_ceil(2) <= peers {
        let place = values.place(Key::MaxNodes);
        let message = format!(
            "MAX_NODES={nodes} is too small for the nodes in PEER_ADDRESSES: no leader could be \
             elected"
        );
        values.problem(&place, message, format!("MAX_NODES={default}, or leave it out"));
    }
    nodes
}

pub(super) fn limits(values: &mut Values, peers: usize) -> LimitsConfig {
    const DAY_MS: u64 = 24 * 3_600_000;
    let default = LimitsConfig::default();
    let stall = default.write_stall_ms;
    let one_address = default.ungreeted_per_address;
    LimitsConfig {
        clients: count(values, Key::MaxClients, default.clients, 1..=1_000_000),
        nodes: nodes(values, default.nodes, peers),
        ungreeted: count(values, Key::MaxUngreeted, default.ungreeted, 1..=65_536),
        ungreeted_per_address: count(values, Key::MaxUngreetedPerAddress, one_address, 1..=65_536),
        in_flight: count(values, Key::MaxInFlight, default.in_flight, 1..=4_096),
        // Enough for at least one message of each kind of caller.
        arriving_bytes: count(
            values,
            Key::MaxArrivingBytes,
            default.arriving_bytes,
            4 * MIB..=1024 * MIB,
        ),
        memory_bytes: read_memory_limit(values),
        greet_ms: milliseconds(values, Key::GreetTimeoutMs, default.greet_ms, 100, 60_000),
        idle_ms: milliseconds(values, Key::IdleTimeoutMs, default.idle_ms, 1_000, DAY_MS),
        write_stall_ms: milliseconds(values, Key::WriteStallMs, stall, 100, DAY_MS),
        http: switch(values, Key::Http, default.http),
        sqs: switch(values, Key::Sqs, default.sqs),
        resp: switch(values, Key::Resp, default.resp),
    }
}

fn read_memory_limit(values: &mut Values) -> Option<u64> {
    let key = Key::MaxMemoryBytes;
    if values.get(key).is_some_and(|given| !given.value.eq_ignore_ascii_case("auto")) {
        return Some(bytes(values, key, u64::MAX));
    }
    values.settle(key, "auto");
    None
}

fn switch(values: &mut Values, key: Key, default: bool) -> bool {
    let name = key.name();
    let is_on = values.read(key, default, &format!("{name}=true or {name}=false"), parse_bool);
    values.settle(key, is_on.to_string());
    is_on
}

fn count(values: &mut Values, key: Key, default: usize, range: RangeInclusive<usize>) -> usize {
    let fix = format!("{}={default}", key.name());
    let wide = |end: &usize| u64::try_from(*end).unwrap_or(u64::MAX);
    let value = values.read(key, default, &fix, |text| {
        let count = number(text, wide(range.start()), wide(range.end()))?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    });
    values.settle(key, value.to_string());
    value
}
