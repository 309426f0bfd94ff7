//! Notices that this node is cut off from the majority of its group.
//!
//! Without a leader, a node holds requests until one is elected. A node that is cut off would hold
//! each request until its deadline, although the other nodes are serving. Behind a proxy that keeps
//! choosing that node, a caller would get only a few attempts, and its lease could expire. So such
//! a node refuses requests, and the caller retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::protocol::error::{Cause, CausedFault};
use tokio::time::Instant;

use super::leader_route::{POLL_INTERVAL, other_members, ping_timeout};
use crate::cluster::forward::Forwarder;
use crate::raft::Core;
use crate::task::join_few;

/// Extends `fault` to say that `node` is cut off from the majority.
pub(super) fn add_cut_off_cause(node: &str, fault: CausedFault) -> CausedFault {
    let cause = Cause::CutOff { node: node.to_owned() };
    CausedFault { message: format!("{fault}; {cause}"), ..fault }.because(cause)
}

/// Whether this node has lost its leader, and reaches too few members to elect one. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Isolation(Arc<AtomicBool>);

impl Isolation {
    pub(super) fn is_cut_off(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Periodically checks whether this node is cut off. Never returns.
    pub(super) async fn monitor(self, engine: Core, forwarder: Arc<Forwarder>) {
        let patience = Duration::from_millis(2 * engine.timers().election_max_ms);
        // A node that has never had a leader does not count as cut off, so that requests wait while
        // the nodes start one by one.
        let mut led_at = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if has_leader(&engine) {
                led_at = Some(Instant::now());
            }
            let is_lost = led_at.is_some_and(|at| at.elapsed() > patience);
            let is_cut_off = is_lost && !reaches_majority(&engine, &forwarder).await;
            self.0.store(is_cut_off, Ordering::Relaxed);
        }
    }
}

fn has_leader(engine: &Core) -> bool {
    if engine.leader_time().is_some() {
        engine.quorum_lost_for().is_none()
    } else {
        engine.hears_leader() || engine.transport().relay_for_unknown_leader().is_some()
    }
}

async fn reaches_majority(engine: &Core, forwarder: &Forwarder) -> bool {
    let within = ping_timeout(engine);
    let answers = join_few(other_members(engine).into_iter().map(|(_, other)| async move {
        forwarder.is_up(&forwarder.address_of(&other), &other.node, within).await
    }))
    .await;
    2 * answers.iter().filter(|is_up| **is_up).count() >= answers.len()
}
