//! Settings that limit connections, requests and memory, and that enable protocols.

use std::ops::RangeInclusive;

use super::Key;
use super::cache::{parse_byte_size, read_byte_size};
use super::problem::quote_value;
use super::tuning::{parse_bool, parse_number, read_milliseconds};
use super::values::Values;

const MIB: usize = 1024 * 1024;

/// Limits of connections. The operating system may allow fewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitsConfig {
    /// `MAX_CLIENTS`: maximum connections of clients.
    pub clients: usize,
    /// `MAX_NODES`: maximum connections of other nodes.
    pub nodes: usize,
    /// `MAX_UNGREETED`: maximum number of connections that have not finished the handshake.
    pub ungreeted: usize,
    /// `MAX_UNGREETED_PER_ADDRESS`: maximum number of unfinished handshakes from one address.
    pub ungreeted_per_address: usize,
    /// `MAX_IN_FLIGHT`: maximum requests in flight per client connection.
    pub in_flight: usize,
    /// `MAX_ARRIVING_BYTES`: maximum memory for long messages of all clients.
    pub arriving_bytes: usize,
    /// `MAX_MEMORY_BYTES`: the node's memory budget. `None` means unset or `auto`, which the daemon
    /// replaces with a computed budget at startup.
    pub memory_bytes: Option<u64>,
    /// `GREET_TIMEOUT_MS`: timeout of the TLS and protocol handshakes.
    pub greet_ms: u64,
    /// `IDLE_TIMEOUT_MS`: maximum idle time of a client connection.
    pub idle_ms: u64,
    /// `WRITE_STALL_MS`: how long a client may read almost none of its replies.
    pub write_stall_ms: u64,
    /// `HTTP`: whether the node serves HTTP.
    pub http: bool,
    /// `SQS`: whether the node serves the SQS API. This requires HTTP.
    pub sqs: bool,
    /// `RESP`: whether the node serves the Redis protocol.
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

/// Reads `MAX_NODES`, the limit for connections from other nodes.
///
/// Each peer keeps one connection open for discovery, and the leader needs another one for its log.
/// Nodes can use half of the limit for themselves. If that is not enough, no leader can be elected.
fn read_max_nodes(values: &mut Values, default: usize, peers: usize) -> usize {
    let nodes = read_count(values, Key::MaxNodes, default, 1..=65_536);
    if peers > 0 && nodes.div_ceil(2) <= peers {
        let place = values.location_of(Key::MaxNodes);
        let message = format!(
            "MAX_NODES={nodes} is too small for the nodes in PEER_ADDRESSES: no leader could be \
             elected"
        );
        values.problem(&place, message, format!("MAX_NODES={default}, or leave it out"));
    }
    nodes
}

pub(super) fn read_limits(values: &mut Values, peers: usize) -> LimitsConfig {
    const DAY_MS: u64 = 24 * 3_600_000;
    let default = LimitsConfig::default();
    let stall = default.write_stall_ms;
    let one_address = default.ungreeted_per_address;
    LimitsConfig {
        clients: read_count(values, Key::MaxClients, default.clients, 1..=1_000_000),
        nodes: read_max_nodes(values, default.nodes, peers),
        ungreeted: read_count(values, Key::MaxUngreeted, default.ungreeted, 1..=65_536),
        ungreeted_per_address: read_count(
            values,
            Key::MaxUngreetedPerAddress,
            one_address,
            1..=65_536,
        ),
        in_flight: read_count(values, Key::MaxInFlight, default.in_flight, 1..=4_096),
        arriving_bytes: read_arriving_bytes(values, default.arriving_bytes),
        memory_bytes: read_memory_limit(values),
        greet_ms: read_milliseconds(values, Key::GreetTimeoutMs, default.greet_ms, 100, 60_000),
        idle_ms: read_milliseconds(values, Key::IdleTimeoutMs, default.idle_ms, 1_000, DAY_MS),
        write_stall_ms: read_milliseconds(values, Key::WriteStallMs, stall, 100, DAY_MS),
        http: read_bool(values, Key::Http, default.http),
        sqs: read_bool(values, Key::Sqs, default.sqs),
        resp: read_bool(values, Key::Resp, default.resp),
    }
}

fn read_arriving_bytes(values: &mut Values, default: usize) -> usize {
    let key = Key::MaxArrivingBytes;
    let fix = format!("{}={}MiB", key.name(), default / MIB);
    let bytes = values.read(key, default, &fix, |text| {
        match usize::try_from(parse_byte_size(text)?) {
            // The minimum leaves room for at least one message from each kind of caller.
            Ok(bytes) if (4 * MIB..=1024 * MIB).contains(&bytes) => Ok(bytes),
            _ => Err(format!("{} is not a size from 4MiB to 1GiB", quote_value(text))),
        }
    });
    values.record_effective(key, bytes.to_string());
    bytes
}

fn read_memory_limit(values: &mut Values) -> Option<u64> {
    let key = Key::MaxMemoryBytes;
    if values.get(key).is_some_and(|given| !given.value.eq_ignore_ascii_case("auto")) {
        return Some(read_byte_size(values, key, u64::MAX));
    }
    values.record_effective(key, "auto");
    None
}

fn read_bool(values: &mut Values, key: Key, default: bool) -> bool {
    let name = key.name();
    let is_on = values.read(key, default, &format!("{name}=true or {name}=false"), parse_bool);
    values.record_effective(key, is_on.to_string());
    is_on
}

fn read_count(
    values: &mut Values,
    key: Key,
    default: usize,
    range: RangeInclusive<usize>,
) -> usize {
    let fix = format!("{}={default}", key.name());
    let wide = |end: &usize| u64::try_from(*end).unwrap_or(u64::MAX);
    let value = values.read(key, default, &fix, |text| {
        let count = parse_number(text, wide(range.start()), wide(range.end()))?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    });
    values.record_effective(key, value.to_string());
    value
}
