//! Makes a leader resign if its heartbeats reach the followers but its entries do not.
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

/// How often the leader checks whether commits have stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Size of the test message in bytes, which exceeds a jumbo frame.
const LARGE: usize = 10_000;
/// Minimum timeout for connecting and sending the test message. Long election timeouts extend it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Delay before the link to a follower is tested again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);

type Member = (RaftId, RaftNode);

/// The result of sending a large message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// Sending the test message ended with a reply or an error.
    Answered,
    /// The connection was opened, but the test message got no reply.
    Lost,
    /// Opening the connection timed out. A TLS handshake may need large packets too.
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
        let now = engine.first_uncommitted_entry();
        if now != waiting {
            (waiting, since) = (now, Instant::now());
        }
        if let Some(entry) = waiting.filter(|_| since.elapsed() >= patience) {
            if let Some(found) = engine.diagnose_stall(entry).await {
                (lost, checked) = (found, Instant::now());
                engine.report_packet_loss(&lost);
            }
            since = Instant::now();
        } else if checked.elapsed() >= RECHECK_INTERVAL {
            let behind_before = std::mem::replace(&mut behind, engine.followers_behind());
            for (member, _) in behind.iter().filter(|follower| behind_before.contains(follower)) {
                if !lost.contains(member) {
                    lost.push(member.clone());
                }
            }
            (lost, checked) =
                (members_with_lost_probes(engine.send_large_probes(lost).await), Instant::now());
            engine.report_packet_loss(&lost);
        }
    }
}

fn members_with_lost_probes(sent: Vec<(Member, Sent)>) -> Vec<Member> {
    sent.into_iter().filter(|(_, sent)| *sent == Sent::Lost).map(|(member, _)| member).collect()
}

impl Core {
    /// Returns the term and the index of the first uncommitted entry, if this node is the leader
    /// and has that entry on disk.
    fn first_uncommitted_entry(&self) -> Option<(u64, u64)> {
        let term = self.raft().as_leader().ok()?.term();
        let next = self.log_progress().committed + 1;
        (self.log().status().flushed?.index() >= next).then_some((term, next))
    }

    /// Returns the number of voters, and the other voters that have recently answered this leader's
    /// heartbeats.
    pub(crate) fn responsive_voters(&self) -> (usize, Vec<Member>) {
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
        let committed = self.log_progress().committed;
        let with_index = |member: Member| {
            let index = matched.get(&member.0)?.map_or(0, |id| id.index());
            (index < committed).then_some((member, index))
        };
        self.responsive_voters().1.into_iter().filter_map(with_index).collect()
    }

    /// Checks whether the network prevents `entry` from being committed, and resigns if another
    /// leader would help. If the network is the cause, returns the followers to which large packets
    /// are lost.
    async fn diagnose_stall(&self, entry: (u64, u64)) -> Option<Vec<Member>> {
        let mut sent = self.send_large_probes(self.responsive_voters().1).await;
        // Ignore followers that have stopped answering heartbeats meanwhile, because their failure
        // is unrelated to packet size.
        let (voters, answering) = self.responsive_voters();
        sent.retain(|(member, _)| answering.contains(member));
        let cut = sent.iter().filter(|(_, sent)| *sent != Sent::Answered).count();
        let stall = Stall { voters, answering: answering.len(), cut };
        if self.first_uncommitted_entry() != Some(entry) || !stall.is_caused_by_network() {
            return None;
        }
        if stall.needs_another_leader() {
            self.transport().resign(entry.0);
        }
        Some(members_with_lost_probes(sent))
    }

    /// Sends a large test message to each member. Uses new connections, so that the message does
    /// not queue behind log entries.
    async fn send_large_probes(&self, members: Vec<Member>) -> Vec<(Member, Sent)> {
        let transport = self.transport();
        let within =
            PROBE_TIMEOUT.max(Duration::from_millis(self.timers().election_max_ms * 5 / 2));
        join_few(members.into_iter().map(|(id, member)| async move {
            let mut sent = Sent::Unopened;
            let sending = async {
                if let Ok(link) = transport.dial(id, &member, true, within * 2).await {
                    sent = Sent::Lost;
                    transport.probe_connection(&link, LARGE, within * 2).await;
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
            transport.update_contact(*id, |it| {
                it.stall.is_none() && it.quiet_since.elapsed() > RECHECK_INTERVAL
            })
        });
        for ((id, _), sent) in self.send_large_probes(behind).await {
            transport.update_contact(id, |contact| {
                if sent != Sent::Answered && contact.quiet_since.elapsed() > RECHECK_INTERVAL {
                    contact.stall = Some(format!("a message of {LARGE} bytes gets no answer"));
                }
                contact.quiet_since = Instant::now();
            });
        }
    }

    fn report_packet_loss(&self, lost: &[Member]) {
        if lost.is_empty() {
            self.active_problems().clear(ProblemKind::Packets);
            return;
        }
        let names: Vec<&str> = lost.iter().map(|(_, member)| member.node.as_str()).collect();
        let what = Explanation::new(format!("{LARGE_PACKETS_LOST} {}", names.join(", ")));
        self.active_problems().set(ProblemKind::Packets, what.with_fix_in_message("check the MTU"));
    }
}
