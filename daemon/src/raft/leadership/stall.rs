//! Makes a leader resign whose heartbeats arrive, but whose entries do not.
//!
//! With a wrong MTU only large packets are lost. Heartbeats are small and have their own connection,
//! so no follower would ever start an election. But slow disks, large entries and snapshots delay
//! commits too, and an election would only add to that. So a leader that commits nothing sends each
//! follower a message of a few packets that needs no disk, and resigns only if these are lost.
//! A single follower that makes no progress gets the same message, so that the doctor can name its
//! link.

use std::time::Duration;

use dsync_core::node::RaftId;
use dsync_core::problem::Explanation;
use dsync_core::raft::stall::{LARGE_PACKETS_LOST, Stall};
use openraft::Instant as _;
use tokio::time::{Instant, sleep, timeout};

use crate::raft::engine::Core;
use crate::raft::reporting::problems::ProblemKind;
use crate::raft::types::RaftNode;
use crate::task::join_few;

/// Interval of the checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Size of the message: more than a jumbo frame.
const LARGE: usize = 10_000;
/// Time for the message and its connection, or longer with a longer election timeout.
const WITHIN: Duration = Duration::from_millis(1_500);
/// Pause before a reported loss is checked again.
const AGAIN: Duration = Duration::from_secs(3);

type Member = (RaftId, RaftNode);

/// The result of sending a large message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// An answer or an error came back.
    Answered,
    /// The connection was opened, and then nothing came back.
    Lost,
    /// Not even the connection was opened: a TLS handshake may have large packets too.
    Unopened,
}

/// Watches the commits of this node whenever it leads; never returns.
pub(crate) async fn watch_stalls(engine: Core) {
    let patience = Duration::from_millis(engine.timers().election_max_ms);
    let mut waiting = None;
    let mut since = Instant::now();
    let mut lost = Vec::new();
    let mut checked = Instant::now();
    let mut behind = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let now = engine.uncommitted();
        if now != waiting {
            (waiting, since) = (now, Instant::now());
        }
        if let Some(entry) = waiting.filter(|_| since.elapsed() >= patience) {
            if let Some(found) = engine.examine(entry).await {
                (lost, checked) = (found, Instant::now());
                engine.report_lost(&lost);
            }
            since = Instant::now();
        } else if checked.elapsed() >= AGAIN {
            let behind_before = std::mem::replace(&mut behind, engine.followers_behind());
            for (member, _) in behind.iter().filter(|follower| behind_before.contains(follower)) {
                if !lost.contains(member) {
                    lost.push(member.clone());
                }
            }
            (lost, checked) = (only_lost(engine.send_large(lost).await), Instant::now());
            engine.report_lost(&lost);
        }
    }
}

fn only_lost(sent: Vec<(Member, Sent)>) -> Vec<Member> {
    sent.into_iter().filter(|(_, sent)| *sent == Sent::Lost).map(|(member, _)| member).collect()
}

impl Core {
    /// If this node leads: its term, and the first entry on its disk that is not committed.
    fn uncommitted(&self) -> Option<(u64, u64)> {
        let term = self.raft().as_leader().ok()?.term();
        let next = self.reached().committed + 1;
        (self.log().status().flushed?.index() >= next).then_some((term, next))
    }

    /// The number of voters, and the others among them that answer this leader's heartbeats.
    pub(crate) fn answering(&self) -> (usize, Vec<Member>) {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let fresh = Duration::from_millis(self.timers().election_max_ms);
        let others = membership.voter_ids().filter(|id| *id != self.transport().raft_id());
        let answering = others.filter_map(|id| {
            let heard = metrics.heartbeat.as_ref()?.get(&id)?.as_ref()?;
            (heard.elapsed() < fresh).then_some((id, membership.get_node(&id)?.clone()))
        });
        (membership.voter_ids().count(), answering.collect())
    }

    /// Returns the followers that answer heartbeats but lack committed entries, each with its last
    /// index.
    fn followers_behind(&self) -> Vec<(Member, u64)> {
        let matched = self.metrics().replication.unwrap_or_default();
        let committed = self.reached().committed;
        let with_index = |member: Member| {
            let index = matched.get(&member.0)?.map_or(0, |id| id.index());
            (index < committed).then_some((member, index))
        };
        self.answering().1.into_iter().filter_map(with_index).collect()
    }

    /// Finds out whether the network keeps this entry from being committed, and resigns if that
    /// helps. If it is the network, returns the followers at which large packets are lost.
    async fn examine(&self, entry: (u64, u64)) -> Option<Vec<Member>> {
        let mut sent = self.send_large(self.answering().1).await;
        // A follower that has fallen silent meanwhile says nothing about the size of packets.
        let (voters, answering) = self.answering();
        sent.retain(|(member, _)| answering.contains(member));
        let cut = sent.iter().filter(|(_, sent)| *sent != Sent::Answered).count();
        let stall = Stall { voters, answering: answering.len(), cut };
        if self.uncommitted() != Some(entry) || !stall.is_by_network() {
            return None;
        }
        if stall.needs_another_leader() {
            self.transport().resign(entry.0);
        }
        Some(only_lost(sent))
    }

    /// Sends each of them a large message, on a new connection: no entries are ahead of it there.
    async fn send_large(&self, members: Vec<Member>) -> Vec<(Member, Sent)> {
        let transport = self.transport();
        let within = WITHIN.max(Duration::from_millis(self.timers().election_max_ms * 5 / 2));
        join_few(members.into_iter().map(|(id, member)| async move {
            let mut sent = Sent::Unopened;
            let sending = async {
                if let Ok(link) = transport.dial(id, &member, true, within * 2).await {
                    sent = Sent::Lost;
                    transport.carries(&link, LARGE, within * 2).await;
                }
            };
            let is_late = timeout(within, sending).await.is_err();
            ((id, member), if is_late { sent } else { Sent::Answered })
        }))
        .await
    }

    /// Sends a large test message to the members in `behind` that have made no recent progress, and
    /// marks those that do not answer as stalled. Waiting for a large append to time out could take
    /// a minute.
    pub(crate) async fn probe_lagging_members(&self, mut behind: Vec<Member>) {
        let transport = self.transport();
        behind.retain(|(id, _)| {
            transport
                .update_contact(*id, |it| it.stall.is_none() && it.quiet_since.elapsed() > AGAIN)
        });
        for ((id, _), sent) in self.send_large(behind).await {
            transport.update_contact(id, |contact| {
                if sent != Sent::Answered && contact.quiet_since.elapsed() > AGAIN {
                    contact.stall = Some(format!("a message of {LARGE} bytes gets no answer"));
                }
                contact.quiet_since = Instant::now();
            });
        }
    }

    fn report_lost(&self, lost: &[Member]) {
        if lost.is_empty() {
            self.active_problems().clear(ProblemKind::Packets);
            return;
        }
        let names: Vec<&str> = lost.iter().map(|(_, member)| member.node.as_str()).collect();
        let what = Explanation::new(format!("{LARGE_PACKETS_LOST} {}", names.join(", ")));
        self.active_problems().set(ProblemKind::Packets, what.advise("check the MTU"));
    }
}
