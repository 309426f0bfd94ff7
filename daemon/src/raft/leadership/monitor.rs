//! Watches the state of openraft: the current leader, and the results of elections.

use std::pin::pin;
use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::logs::NodeEvent;
use dsync_core::node::RaftId;
use dsync_core::problem::{Condition, Explanation};
use futures::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;

use super::handover::transfer_leadership_on_slow_disk;
use super::stall::watch_stalls;
use crate::raft::engine::Core;
use crate::raft::types::RaftNode;
use crate::task::spawn;

/// Maximum time between two checks of the leadership.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The current leadership, as known to this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The current leader, if one is known.
    pub leader: Option<(RaftId, RaftNode)>,
    /// True if this node leads, in a format that it serves.
    pub mine: bool,
    /// Why the engine has stopped, if it has.
    pub stopped: Option<Explanation>,
}

/// Watches the engine until it stops, and raises an old format once this node leads.
pub fn spawn_leadership_monitor(engine: Core) -> watch::Receiver<Leadership> {
    let (sender, receiver) = watch::channel(Leadership::default());
    let stalls = watch_stalls(engine.clone());
    let disk = transfer_leadership_on_slow_disk(engine.clone());
    let clocks = engine.clone();
    let following = async move {
        // Watch only the server metrics, because the full metrics change several times per entry.
        let mut changes = engine.raft().server_metrics();
        let mut has_ended = false;
        let mut raising = pin!(engine.raise_old_format().fuse());
        loop {
            let now = current_leadership(&engine);
            let term = now.term;
            let is_over = has_ended || now.stopped.is_some();
            sender.send_if_modified(|known| {
                if *known == now {
                    return false;
                }
                log_leadership_change(&engine, known, &now);
                *known = now;
                true
            });
            if is_over {
                tracing::debug!(term, "no longer watching the state of Raft");
                return;
            }
            // Poll as well, because a leader is only reported once this node has heard from it, and
            // openraft sends no notification for that.
            let pause = tokio::time::sleep(RECHECK_INTERVAL);
            has_ended = tokio::select! {
                biased;
                changed = changes.changed() => changed.is_err(),
                () = &mut raising => false,
                () = pause => false,
            };
        }
    };
    spawn(async move {
        tokio::select! {
            biased;
            () = following => {}
            () = stalls => {}
            () = disk => {}
            () = clocks.track_downtime() => {}
        }
    });
    receiver
}

fn current_leadership(engine: &Core) -> Leadership {
    let metrics = engine.metrics();
    let membership = metrics.membership_config.membership();
    let names: VecMap<RaftId, String> =
        membership.nodes().map(|(id, node)| (*id, node.node.clone())).collect();
    engine.transport().set_names(names);
    if metrics.state == ServerState::Leader {
        engine.transport().record_own_leadership();
    }
    // After a restart, openraft reports the leader from the stored vote. Ignore that leader until
    // this node has heard from it.
    let heard = engine.transport().last_leader_contact().map(|(id, _)| id);
    let leader = metrics
        .current_leader
        .filter(|id| *id == metrics.id || Some(*id) == heard)
        .and_then(|id| membership.get_node(&id).map(|node| (id, node.clone())));
    Leadership {
        term: metrics.current_term,
        mine: metrics.state == ServerState::Leader && engine.has_served_format(),
        leader,
        stopped: metrics.running_state.err().map(|fatal| {
            let asked_for = fatal == Fatal::Stopped && engine.failure_reason().is_none();
            if asked_for {
                Explanation::new("it was asked to stop").with_condition(Condition::Stopped)
            } else {
                engine.stop_reason(&fatal)
            }
        }),
    }
}

fn log_leadership_change(engine: &Core, was: &Leadership, now: &Leadership) {
    if let Some(why) = &now.stopped {
        if why.condition == Condition::Stopped {
            return;
        }
        tracing::error!(event = %NodeEvent::RaftStopped, reason = %why, "raft has stopped");
        return;
    }
    match &now.leader {
        Some((_, node)) if (now.term, &now.leader) != (was.term, &was.leader) => {
            engine.transport().elections().record_leader(&node.node, now.term);
        }
        None if was.leader.is_some() => {
            let (_, why) = engine.transport().election_reason();
            let event = NodeEvent::LeaderLost;
            tracing::warn!(%event, term = now.term, reason = %why, "no leader");
        }
        _ => {}
    }
}
