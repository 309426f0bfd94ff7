//! Heartbeats: encodes the calls of the member script, and decodes its replies.

use crate::protocol::name::Name;
use crate::queue::{BEAT_LIFE_MS, Heartbeat};
use crate::redis::Call;
use crate::redis::reply::{Read, Reply};

/// The script that records and lists the heartbeats of nodes.
pub const MEMBERS: &str = concat!(
    include_str!("../../redis/lua/format.lua"),
    include_str!("../../redis/lua/served.lua"),
    include_str!("lua/members.lua")
);

/// The key that holds the heartbeats before format 3. The script derives the newer key from it.
pub const HEARTBEAT_KEYS: &str = "dsync:members";
/// After this time without a heartbeat, a node is no longer shown.
const FORGET_MS: u64 = 60_000;

/// Encodes the call with which a node sends a heartbeat, or reports that it is leaving. It has no
/// effect if another process [uses the same name](Heartbeat::is_name_conflict).
pub fn encode_heartbeat(node: &Name, incarnation: u64, address: &str, leaves: bool) -> Call {
    let what = if leaves { "leave" } else { "beat" };
    let args = [
        what.to_owned(),
        node.to_string(),
        incarnation.to_string(),
        address.to_owned(),
        BEAT_LIFE_MS.to_string(),
        FORGET_MS.to_string(),
    ];
    Call {
        keys: vec![HEARTBEAT_KEYS.as_bytes().to_vec()],
        args: args.into_iter().map(String::into_bytes).collect(),
    }
}

/// Decodes the heartbeats of all nodes.
///
/// # Errors
/// A reply that the script never sends; the text is for the log.
pub fn decode_heartbeats(reply: Reply) -> Read<Vec<Heartbeat>> {
    let beat = |one: Reply| {
        let [node, incarnation, address, age] = one.array()?;
        let node = Name::parse("NODE_ID", &node.text()?).map_err(|fault| fault.message)?;
        let incarnation = incarnation.text()?;
        Ok(Heartbeat {
            node,
            incarnation: incarnation.parse().map_err(|_| {
                format!("a heartbeat in Redis has an invalid incarnation: {incarnation:?}")
            })?,
            address: address.text()?,
            age_ms: age.count()?,
        })
    };
    reply.list()?.into_iter().map(beat).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_decoded_and_malformed_replies_are_rejected() {
        let text = |t: &str| Reply::Bytes(t.as_bytes().to_vec());
        let one = Reply::List(vec![text("n"), text("7"), text("a:1"), Reply::Int(5)]);
        let node = Name::parse("node", "n").unwrap();
        let beat = Heartbeat { node, incarnation: 7, address: "a:1".into(), age_ms: 5 };
        assert_eq!(decode_heartbeats(Reply::List(vec![one])), Ok(vec![beat]));
        assert!(decode_heartbeats(Reply::List(vec![Reply::Nil])).is_err());
    }
}
