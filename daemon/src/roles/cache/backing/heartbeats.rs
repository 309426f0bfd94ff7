//! Heartbeats that the leader receives. They are not replicated: a new leader collects them again.
//! A node is excluded because of what other nodes observed, and not because its heartbeat is
//! missing here.

use std::time::Duration;

use dsync_core::cache::command::HeartbeatRequest;
use dsync_core::cache::silence::Stamps;
use dsync_core::cache::view::{MemberHeartbeat, View};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::protocol::name::Name;
use tokio::time::Instant;

/// How long the heartbeat of a node outside the view is remembered.
const RETENTION: Duration = Duration::from_secs(60);

/// The latest heartbeat of each node.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    of: VecMap<Name, (MemberHeartbeat, Instant)>,
    pub(super) stamps: Stamps,
}

impl Heartbeats {
    /// Records a heartbeat. Returns the previous one with the same name, which shows whether
    /// another process uses this name.
    pub(super) fn record(
        &mut self,
        heartbeat: &HeartbeatRequest,
        now: Instant,
    ) -> Option<MemberHeartbeat> {
        let node = &heartbeat.member.node;
        self.stamps.record_heartbeat(node);
        let before = self.of.get(node).map(|(beat, _)| beat.clone());
        if !heartbeat.leaves {
            let beat = MemberHeartbeat { member: heartbeat.member.clone(), count: heartbeat.count };
            self.of.insert(node.clone(), (beat, now));
        } else if self.of.get(node).is_some_and(|(beat, _)| beat.member == heartbeat.member) {
            self.of.remove(node);
        }
        before
    }

    /// Returns all known heartbeats, sorted by name. Forgets those of silent nodes outside the
    /// view.
    pub(super) fn all(&mut self, view: &View, now: Instant) -> Vec<MemberHeartbeat> {
        self.of.retain(|node, (_, at)| {
            now.saturating_duration_since(*at) <= RETENTION || view.member(node).is_some()
        });
        self.of.values().map(|(beat, _)| beat.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::cache::view::Member;

    use super::*;

    fn heartbeat_request(node: &str, incarnation: u64, leaves: bool) -> HeartbeatRequest {
        let node = Name::parse("node", node).unwrap();
        let address = "a:1".to_owned();
        let member = Member { node, incarnation, address, lease_ms: 1, writes_back: false };
        HeartbeatRequest { member, count: 1, leaves }
    }

    #[test]
    fn heartbeats_of_silent_nodes_expire_unless_they_are_in_the_view() {
        let mut beats = Heartbeats::default();
        let begin = Instant::now();
        let view = View {
            epoch: 1,
            members: vec![heartbeat_request("a", 1, false).member],
            ..View::default()
        };
        let names = |beats: Vec<MemberHeartbeat>| -> Vec<String> {
            beats.into_iter().map(|beat| beat.member.node.to_string()).collect()
        };
        for node in ["c", "a", "b"] {
            assert_eq!(beats.record(&heartbeat_request(node, 1, false), begin), None);
        }
        let before = beats.record(&heartbeat_request("c", 2, true), begin).unwrap();
        assert_eq!(before.member.incarnation, 1, "what stood there");
        assert_eq!(names(beats.all(&view, begin)), ["a", "b", "c"], "another run of it left");
        beats.record(&heartbeat_request("c", 1, true), begin);
        assert_eq!(names(beats.all(&view, begin + RETENTION)), ["a", "b"]);
        assert_eq!(names(beats.all(&view, begin + RETENTION * 2)), ["a"]);
    }
}
