//! The format of the file `identity`.

use std::num::ParseIntError;

use dsync::peer::LogRange;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::migrate::Replay;
use dsync_core::node::{ClusterId, RaftId, Role};
use dsync_core::raft::replicas::Terms;
use xxhash_rust::xxh3::xxh3_64;

use crate::raft::divergence::halt::Halt;
use crate::raft::storage::log::LogEnd;

const FORMAT: &str = "dsync identity 1";
/// Header for a cluster that was formed at a later format: programs of the first version refuse it,
/// because with their rules the node would compute a different state.
const LATER: &str = "dsync identity 2";

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) node: String,
    pub(super) role: Role,
    pub(super) raft_id: RaftId,
    pub(super) cluster: Option<ClusterId>,
    pub(super) starts: u64,
    /// Increases with every start, whatever the clock shows.
    pub(super) incarnation: u64,
    /// The address that the node advertised when it last ran.
    pub(super) address: Option<String>,
    /// The end of the log.
    pub(super) log: Option<LogEnd>,
    /// The log positions of other nodes, by raft id.
    pub(super) seen: VecMap<RaftId, LogRange>,
    /// The first and last log position that this node has seen committed in each recent term.
    pub(super) terms: Terms,
    /// Why this data must not be used.
    pub(super) halted: Option<Halt>,
}

/// Formats the whole file.
pub(super) fn encode(stored: &Stored) -> String {
    let Stored { node, role, raft_id, cluster, starts, incarnation, .. } = stored;
    let Stored { address, log, seen, terms, halted, .. } = stored;
    let later = cluster.is_some_and(|cluster| cluster.format().has(Replay::FormatInIdentity));
    let head = if later { LATER } else { FORMAT };
    let cluster = cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string());
    let address = address.as_ref().map_or_else(String::new, |at| format!("address={at}\n"));
    let log = log.map_or_else(String::new, |log| format!("log={log}\n"));
    let seen = seen.iter().map(|(id, at)| format!("{id:x}:{:x}:{:x}", at.term, at.index));
    let seen = seen.collect::<Vec<_>>().join(",");
    let seen = if seen.is_empty() { seen } else { format!("seen={seen}\n") };
    let terms = terms
        .0
        .iter()
        .map(|(term, index)| format!("{term:x}:{index:x}"))
        .collect::<Vec<_>>()
        .join(",");
    let terms = if terms.is_empty() { terms } else { format!("terms={terms}\n") };
    let halted = halted.as_ref().map_or_else(String::new, |why| format!("halted={why}\n"));
    let text = format!(
        "{head}\nnode={node}\nrole={role}\nraft_id={raft_id:016x}\ncluster={cluster}\n\
         starts={starts}\nincarnation={incarnation}\n{address}{log}{seen}{terms}{halted}"
    );
    let checksum = xxh3_64(text.as_bytes());
    format!("{text}checksum={checksum:016x}\n")
}

/// Parses an identity file, or returns what is wrong with it.
pub(super) fn decode(bytes: &[u8]) -> Result<Stored, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let first = text.lines().next().unwrap_or_default();
    if first != FORMAT && first != LATER {
        return Err(format!("it begins with {:?}", first.chars().take(40).collect::<String>()));
    }
    let split = text.rfind("checksum=").ok_or("it has no checksum")?;
    let (body, checksum) = text.split_at(split);
    if checksum != format!("checksum={:016x}\n", xxh3_64(body.as_bytes())) {
        return Err("its checksum does not match".to_owned());
    }
    let value = |key: &str| {
        let line = body.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        line.ok_or_else(|| format!("it has no {key}"))
    };
    let hex = |key: &str| {
        u64::from_str_radix(value(key)?, 16).map_err(|error| format!("its {key}: {error}"))
    };
    let number = |key: &str| {
        value(key)?.parse().map_err(|error: ParseIntError| format!("its {key}: {error}"))
    };
    let role = value("role")?;
    Ok(Stored {
        node: value("node")?.to_owned(),
        role: Role::parse(role).ok_or_else(|| format!("its role is {role:?}"))?,
        raft_id: hex("raft_id")?,
        cluster: match value("cluster")? {
            "none" => None,
            _ => Some(ClusterId(hex("cluster")?)),
        },
        starts: number("starts")?,
        // Files of the first versions do not have this line.
        incarnation: if value("incarnation").is_ok() { number("incarnation")? } else { 0 },
        address: value("address").ok().map(str::to_owned),
        log: value("log").ok().map(str::parse).transpose()?,
        seen: value("seen").map_or_else(|_| Ok(VecMap::new()), parse_peer_log_positions)?,
        terms: value("terms").map_or_else(|_| Ok(Terms::default()), parse_terms)?,
        halted: value("halted").ok().map(Halt::parse),
    })
}

fn parse_peer_log_positions(text: &str) -> Result<VecMap<RaftId, LogRange>, String> {
    let one = |part: &str| {
        let mut numbers = part.split(':').map(|number| u64::from_str_radix(number, 16).ok());
        let mut next = || numbers.next().flatten();
        Some((next()?, LogRange { term: next()?, index: next()? }))
    };
    let all: Option<_> = text.split(',').map(one).collect();
    all.ok_or_else(|| format!("invalid value for seen: {text:?}"))
}

fn parse_terms(text: &str) -> Result<Terms, String> {
    let hex = |number| u64::from_str_radix(number, 16).ok();
    let all = text
        .split(',')
        .map(|part| part.split_once(':').and_then(|(term, index)| hex(term).zip(hex(index))));
    all.collect::<Option<_>>()
        .map(Terms)
        .ok_or_else(|| format!("invalid value for terms: {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_with_and_without_optional_fields() {
        let stored = Stored {
            node: "a".to_owned(),
            role: Role::Lock,
            raft_id: 7,
            cluster: Some(ClusterId(9)),
            starts: 3,
            incarnation: 4,
            address: Some("[::1]:8001".to_owned()),
            log: "1:2:3".parse().ok(),
            seen: VecMap::from_iter([
                (u64::MAX, LogRange { term: 1, index: 200 }),
                (5, LogRange { term: 0, index: 0 }),
            ]),
            terms: Terms(vec![(1, 20), (17, 300)]),
            halted: Some(Halt::OlderCopy("b knows entry 9".to_owned())),
        };
        assert_eq!(decode(encode(&stored).as_bytes()), Ok(stored.clone()));
        let bare = Stored {
            address: None,
            log: None,
            seen: VecMap::new(),
            terms: Terms::default(),
            halted: None,
            ..stored
        };
        let text = encode(&bare);
        assert_eq!(text.lines().count(), 8, "as the first version writes it: {text}");
        assert_eq!(decode(text.as_bytes()), Ok(bare));
    }
}
