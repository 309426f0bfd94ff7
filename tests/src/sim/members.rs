//! Members that come, go, move and lose their disks, among the usual faults.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest};
use dsync::{CallOptions, Client};
use dsync_core::raft::change::{MemberList, MemberRequest, MemberState};
use dsync_core::{Effect, Fault as Refusal};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::faults::{Fault, schedule};
use super::hosts::node_name;
use super::trace::Trace;
use crate::history::SharedHistory;

/// With fewer voters, a lost disk would be the loss of the majority.
pub(super) const FOUNDERS: usize = 3;
/// After the last fault, all nodes are voters within this time.
const SETTLED: Duration = Duration::from_secs(60);

/// The usual plan, in which nodes that stop start at another address, and one that is killed loses its disk.
pub(super) fn members_schedule(seed: u64, nodes: usize, until_ms: u64) -> Vec<(u64, Fault)> {
    let usual = schedule(seed, nodes, until_ms);
    // Two disks at a time may be a majority.
    let mut is_lost = usual.iter().any(|(_, fault)| matches!(fault, Fault::Damage(..)));
    let changed = |(at, fault)| match fault {
        Fault::Stop(node) => vec![(at, fault), (at, Fault::Move(node))],
        Fault::Kill(node) if !std::mem::replace(&mut is_lost, true) => {
            vec![(at, Fault::Wipe(node))]
        }
        _ => vec![(at, fault)],
    };
    usual.into_iter().flat_map(changed).collect()
}

/// Somebody who adds and removes members at random, whatever else happens.
pub(super) struct Operator {
    pub(super) client: Client,
    pub(super) recorder: SharedHistory,
    pub(super) trace: Trace,
    pub(super) nodes: usize,
}

impl Operator {
    async fn ask(&self, request: MemberRequest) -> Result<MemberList, Refusal> {
        let options = CallOptions { timeout: Duration::from_secs(3), ..CallOptions::default() };
        let said = format!("{request:?}");
        let answer = self.client.admin(AdminRequest::Members(request), options).await;
        let result = answer.and_then(|answer| answer.result);
        self.trace.add(&format!("operator: {said}: {result:?}"));
        match result? {
            AdminReply::Members(list) => Ok(*list),
            other => panic!("{said}: {other:?}"),
        }
    }

    fn outsiders(&self, list: &MemberList) -> Vec<String> {
        let all = (0..self.nodes).map(node_name);
        all.filter(|node| list.members.iter().all(|one| one.node != *node)).collect()
    }

    /// Changes members up to that time, and then makes all nodes voters.
    ///
    /// # Panics
    /// If they do not become that.
    pub(super) async fn work(&self, seed: u64, until: Duration) {
        let (mut random, until) = (SmallRng::seed_from_u64(seed ^ 0x3e3b), Instant::now() + until);
        while Instant::now() < until {
            sleep(Duration::from_millis(random.random_range(50..2_000))).await;
            if let Ok(list) = self.ask(MemberRequest::Show).await {
                self.change(&list, &mut random).await;
            }
        }
        let mut refused = None;
        loop {
            let list = self.ask(MemberRequest::Show).await;
            assert!(
                Instant::now() < until + SETTLED,
                "seed {seed}: {refused:?}; the members stay {list:?}"
            );
            if let Ok(list) = list {
                let outsiders = self.outsiders(&list);
                let votes = list.members.iter().all(|one| one.state == MemberState::Voter);
                if outsiders.is_empty() && votes && list.pending.is_none() {
                    return;
                }
                // One that has yet to learn of its removal is refused.
                refused = self.ask(MemberRequest::Add(outsiders)).await.err();
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    async fn change(&self, list: &MemberList, random: &mut SmallRng) {
        let is = |state| {
            list.members.iter().filter(move |one| one.state == state).map(|one| one.node.clone())
        };
        let (mut voters, mut outsiders): (Vec<_>, _) =
            (is(MemberState::Voter).collect(), self.outsiders(list));
        voters.shuffle(random);
        outsiders.shuffle(random);
        // A node that replaces its former self is listed twice.
        let newcomers = is(MemberState::Joining).filter(|node| !voters.contains(node));
        let spare = voters.iter().skip(FOUNDERS).cloned().chain(newcomers);
        let count = random.random_range(1..=2);
        let spare: Vec<_> = spare.take(count).collect();
        outsiders.truncate(count);
        let (name, request) = if spare.is_empty() || !outsiders.is_empty() && random.random() {
            ("members added", MemberRequest::Add(outsiders))
        } else {
            ("members removed", MemberRequest::Remove(spare))
        };
        match self.ask(request).await {
            Ok(_) => self.recorder.fired(name),
            // It may still arrive, and with the next one leave too few voters.
            Err(refusal) if refusal.effect == Effect::Unknown => {
                sleep(Duration::from_secs(5)).await;
            }
            Err(_) => {}
        }
    }
}
