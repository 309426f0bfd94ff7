//! Decides when the nodes of formats 1 to 6 have stopped using a Redis store, so that its format
//! can be raised.
//!
//! The timestamp of a heartbeat does not show that: after an outage of Redis, the heartbeats of
//! running nodes are old too. So a node counts as live until its heartbeat is removed, or has been
//! seen unchanged for as long as other nodes would trust it.

use super::formats::Heartbeat;
use crate::compat::format::Format;
use crate::protocol::error::CausedFault;
use crate::redis::errors::KnownError;

/// The heartbeats of old nodes, as seen in an unbroken series of reads.
#[derive(Debug, Default)]
pub struct OldNodes {
    /// The server run that answered the reads.
    run: String,
    /// Each heartbeat, and when it was first seen with its current content.
    seen: Vec<(Heartbeat, u64)>,
    now_ms: u64,
}

impl OldNodes {
    /// Records the `heartbeats` that the server run `run` had at `now_ms` on a monotonic clock.
    pub fn observe(&mut self, run: &str, now_ms: u64, heartbeats: Vec<Heartbeat>) {
        if self.run != run {
            // The old nodes may not have reconnected yet.
            *self = Self { run: run.to_owned(), ..Self::default() };
        }
        let with_time = |heartbeat: Heartbeat| {
            let known = self.seen.iter().find(|(known, _)| *known == heartbeat);
            (heartbeat, known.map_or(now_ms, |(_, since)| *since))
        };
        self.seen = heartbeats.into_iter().map(with_time).collect();
        self.now_ms = now_ms;
    }

    /// Checks that the format of the store at `server` may be raised.
    ///
    /// # Errors
    /// `Unavailable`: old nodes may still be running. The message names them, and changes only if
    /// they do.
    pub fn check_stopped(&self, server: &str) -> Result<(), CausedFault> {
        let mut live: Vec<String> = (self.seen.iter())
            .filter(|(heartbeat, since)| self.now_ms.saturating_sub(*since) <= heartbeat.life_ms)
            .map(|(one, _)| format!("{} ({} node at {})", one.node, one.role, one.address))
            .collect();
        if live.is_empty() {
            return Ok(());
        }
        live.sort();
        let kind = KnownError::EarlierFormat;
        let fault = CausedFault::outage(kind.at(server)).detail(format!(
            "format {} locks out earlier versions, so this node waits until these nodes are \
             upgraded or stopped: {}",
            Format::OLDEST_SERVED,
            live.join(", ")
        ));
        Err(fault.hint(kind.fix(server)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Role;
    use crate::queue::BEAT_LIFE_MS;
    use crate::redis::Reply;

    const LATER: u64 = BEAT_LIFE_MS + 1;

    fn beats(nodes: &[(&str, u64)]) -> Vec<Heartbeat> {
        let fields = nodes
            .iter()
            .flat_map(|(node, time)| [(*node).to_owned(), format!("{time} 1 {node}:1")])
            .map(|text| Reply::Bytes(text.into_bytes()));
        Heartbeat::read_all(Role::Queue, Reply::List(fields.collect()))
    }

    fn awaited(nodes: &OldNodes) -> Option<String> {
        let message = nodes.check_stopped("r:1").err()?.message;
        message.rsplit_once("stopped: ").map(|(_, names)| names.to_owned())
    }

    #[test]
    fn node_is_live_until_its_heartbeat_stops_changing_or_is_removed() {
        let mut nodes = OldNodes::default();
        nodes.observe("run", 0, beats(&[("b", 5), ("a", 5)]));
        assert_eq!(awaited(&nodes).unwrap(), "a (queue node at a:1), b (queue node at b:1)");
        nodes.observe("run", LATER, beats(&[("b", 6), ("a", 5)]));
        assert_eq!(awaited(&nodes).unwrap(), "b (queue node at b:1)");
        nodes.observe("run", LATER, beats(&[("a", 5)]));
        assert_eq!(nodes.check_stopped("r:1"), Ok(()));
    }

    #[test]
    fn restart_of_redis_gives_old_nodes_time_to_reconnect() {
        let mut nodes = OldNodes::default();
        nodes.observe("first", 0, beats(&[("a", 5)]));
        nodes.observe("second", LATER, beats(&[("a", 5)]));
        assert!(awaited(&nodes).is_some());
        nodes.observe("second", 2 * LATER, beats(&[("a", 5)]));
        assert_eq!(nodes.check_stopped("r:1"), Ok(()));
    }
}
