//! Maps keys to the servers of a Redis Cluster.

use std::collections::{BTreeMap, BTreeSet};

use redis::{Arg, Cmd, Value};

/// Number of slots of every Redis Cluster.
const SLOTS: u16 = 16_384;

/// Returns the hash tag of a key, or the whole key if it has none.
pub(in crate::store::redis) fn hash_tag(key: &[u8]) -> &[u8] {
    let tag = || {
        let tag = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
        tag.get(..tag.iter().position(|byte| *byte == b'}')?)
    };
    tag().filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// Returns the hash slot of a key.
pub(super) fn slot_of(key: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(hash_tag(key)) % SLOTS
}

/// Returns the slot of a command's first key, or `None` if any server can answer the command.
pub(super) fn slot_of_command(command: &Cmd) -> Option<u16> {
    let mut words = command
        .args_iter()
        .filter_map(|word| if let Arg::Simple(word) = word { Some(word) } else { None });
    let key = match words.next()? {
        // The script and the number of keys come first.
        b"EVAL" | b"EVALSHA" => words.nth(2),
        b"CONFIG" | b"INFO" | b"PUBLISH" | b"SCRIPT" => None,
        _ => words.next(),
    };
    key.map(slot_of)
}

/// Builds `host:port` from an address that the server at `asked` has reported. If the reported host
/// is empty or `?`, the host of `asked` is used.
pub(super) fn address(host: &str, port: &str, asked: &str) -> String {
    let same = || asked.rsplit_once(':').map_or(asked, |(host, _)| host);
    format!("{}:{port}", if matches!(host, "" | "?") { same() } else { host })
}

/// The servers of a Redis Cluster, by `host:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Topology {
    /// Maps the first slot of each range to its last slot and its master.
    ranges: BTreeMap<u16, (u16, String)>,
    /// Slots that a `MOVED` reply has reassigned since the topology was read.
    moved: BTreeMap<u16, String>,
    /// Masters and replicas.
    servers: BTreeSet<String>,
}

impl Topology {
    /// Parses the `CLUSTER SLOTS` reply of the server at `asked`. Returns `None` if the reply is
    /// malformed or lists no slots, as after a reset.
    pub(super) fn read(answer: &[Vec<Value>], asked: &str) -> Option<Self> {
        let server = |value: &Value| {
            let [host, Value::Int(port), ..] = value.as_sequence()? else { return None };
            let host: Option<String> = redis::from_redis_value(host.clone()).ok()?;
            Some(address(&host.unwrap_or_default(), &port.to_string(), asked))
        };
        let mut topology = Self::default();
        for range in answer {
            let [Value::Int(first), Value::Int(last), servers @ ..] = range.as_slice() else {
                return None;
            };
            let first = u16::try_from(*first).ok()?;
            let last = u16::try_from(*last).ok()?;
            topology.ranges.insert(first, (last, server(servers.first()?)?));
            topology.servers.extend(servers.iter().filter_map(server));
        }
        (!topology.ranges.is_empty()).then_some(topology)
    }

    pub(super) fn master_of(&self, slot: u16) -> Option<&String> {
        let range = self.ranges.range(..=slot).next_back().map(|(_, range)| range);
        let listed = range.filter(|(last, _)| slot <= *last).map(|(_, master)| master);
        self.moved.get(&slot).or(listed)
    }

    pub(super) fn record_move(&mut self, slot: u16, to: String) {
        self.moved.insert(slot, to);
    }

    pub(super) fn masters(&self) -> BTreeSet<String> {
        self.ranges.values().map(|(_, master)| master).chain(self.moved.values()).cloned().collect()
    }

    pub(super) fn servers(&self) -> Vec<String> {
        self.servers.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_goes_to_the_slot_of_its_first_key() {
        // This is the CRC16 test vector from the Redis Cluster specification.
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        let of =
            |words: &str| slot_of_command(Cmd::new().arg(words.split(' ').collect::<Vec<_>>()));
        assert_eq!(of("GET a{123456789}b"), Some(0x31C3));
        assert_eq!(of("EVALSHA 0f 2 {123456789}:c other"), Some(0x31C3));
        assert_eq!(of("PUBLISH dsync:wake q"), None);
        assert_eq!(hash_tag(b"a{}b{c}"), b"a{}b{c}");
    }

    #[test]
    fn slot_ranges_are_parsed_and_updated_by_moved_replies() {
        let server = |host: Value, port| Value::Array(vec![host, Value::Int(port)]);
        let host = |name: &str| Value::BulkString(name.into());
        let answer = [
            vec![Value::Int(0), Value::Int(9), server(host("a"), 1), server(host("b"), 2)],
            vec![Value::Int(20), Value::Int(29), server(Value::Nil, 3)],
        ];
        let mut topology = Topology::read(&answer, "seed:7").unwrap();
        topology.record_move(5, "c:4".to_owned());
        let masters =
            [0, 5, 9, 10, 29, 30].map(|slot| topology.master_of(slot).map(String::as_str));
        assert_eq!(masters, [Some("a:1"), Some("c:4"), Some("a:1"), None, Some("seed:3"), None]);
        assert_eq!(topology.servers(), ["a:1", "b:2", "seed:3"]);
        assert_eq!(Topology::read(&[], "seed:7"), None);
    }
}
