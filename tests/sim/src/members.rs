//! Simulates members that join, leave, change their address and lose their disks, in addition to
//! the usual faults.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest};
use dsync::{CallOptions, Client};
use dsync_core::raft::change::{MemberList, MemberRequest, MemberState};
use dsync_core::{Code, Effect, Fault as Refusal};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::faults::{Fault, schedule};
use super::files::Files;
use super::hosts::{Hosts, node_name};
use super::trace::Trace;

/// Number of founding nodes. With fewer voters, losing one disk would lose the majority.
pub(super) const FOUNDERS: usize = 3;
/// Number of nodes that can be members.
pub(super) const MEMBERS: usize = 5;
/// The index of a node of another role, through which requests enter the cluster.
pub(super) const GATEWAY: usize = MEMBERS;
/// The index of a retired machine. It starts empty, founds its own cluster, and sends hellos to the
/// gateway.
pub(super) const STRAY: usize = GATEWAY + 1;
/// The simulated time at which faults and membership changes stop.
pub(super) const CHANGES_UNTIL_MS: u64 = 30_000;
/// The time allowed for `cluster init` before faults begin.
const FOUNDING_MS: u64 = 3_500;
/// How long after the last fault all nodes may take to become voters.
const SETTLED: Duration = Duration::from_secs(60);

/// How a cluster whose members change is founded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Founding {
    /// The nodes found the cluster automatically, from `PEER_ADDRESSES`.
    Peers,
    /// An operator founds the cluster, from a `JOIN` list that never changes.
    Join,
}

/// Returns the usual schedule with three changes: stopped nodes restart at another address, one
/// killed node loses its disk, and the gateway shares the power cuts of every second node.
pub(super) fn members_schedule(seed: u64) -> Vec<(u64, Fault)> {
    let usual = schedule(seed, MEMBERS, CHANGES_UNTIL_MS - FOUNDING_MS);
    // Lose at most one disk, because two may be a majority.
    let mut is_lost = usual.iter().any(|(_, it)| matches!(it, Fault::Damage(..) | Fault::Rot(..)));
    let mut stray = Some(Fault::Start(STRAY));
    let changed = |(at, fault): (u64, Fault)| {
        let faults = match fault {
            Fault::Stop(node) => vec![fault, Fault::Move(node)],
            Fault::Kill(node) if !std::mem::replace(&mut is_lost, true) => vec![Fault::Wipe(node)],
            Fault::PowerCut(node, drawn) if node % 2 == 0 => {
                vec![fault, Fault::PowerCut(GATEWAY, drawn)]
            }
            Fault::Start(_) => vec![fault, Fault::Start(GATEWAY)],
            _ => vec![fault],
        };
        let with_the_first = stray.take_if(|_| fault.name().is_some());
        with_the_first.into_iter().chain(faults).map(move |fault| (FOUNDING_MS + at, fault))
    };
    usual.into_iter().flat_map(changed).collect()
}

/// The progress of the simulated operator's membership changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Changes {
    /// The names of the changes that were accepted.
    accepted: Rc<RefCell<Vec<&'static str>>>,
    /// Cancelled once all nodes are voters and no more changes follow.
    settled: CancellationToken,
}

impl Changes {
    pub(super) fn accepted(&self) -> Vec<&'static str> {
        self.accepted.borrow().clone()
    }

    pub(super) async fn until_settled(&self) {
        self.settled.cancelled().await;
    }
}

/// Adds the gateway, the stray node and the operator, if this run changes its membership.
pub(super) fn add_outsiders(sim: &mut turmoil::Sim<'_>, hosts: &Hosts, seed: u64) -> Changes {
    let files = Arc::clone(hosts.files());
    let changes = Changes::default();
    if files.founding.is_some() {
        hosts.add_node(sim, GATEWAY, |_| {});
        hosts.add_node(sim, STRAY, |_| {});
        sim.crash(node_name(STRAY));
        let client = hosts.client("changer");
        let trace = hosts.trace().clone();
        let operator = Operator { client, files, trace, changes: changes.clone() };
        sim.client("changer", async move {
            let until = Instant::now() + Duration::from_millis(CHANGES_UNTIL_MS);
            operator.found_cluster().await;
            operator.work(seed, until).await;
            operator.changes.settled.cancel();
            Ok(())
        });
    } else {
        changes.settled.cancel();
    }
    changes
}

/// An operator who adds and removes members at random, regardless of faults.
struct Operator {
    client: Client,
    files: Arc<Files>,
    trace: Trace,
    changes: Changes,
}

impl Operator {
    async fn found_cluster(&self) {
        while self.files.founding == Some(Founding::Join) {
            sleep(Duration::from_millis(100)).await;
            let answer = self.client.admin(AdminRequest::Init, CallOptions::default()).await;
            let result = answer.and_then(|answer| answer.result);
            self.trace.add(&format!("operator: init: {result:?}"));
            if result.err().is_none_or(|refusal| refusal.code == Code::Conflict) {
                return;
            }
        }
    }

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

    fn non_members(&self, list: &MemberList) -> Vec<String> {
        let is_outside = |at: &usize| list.members.iter().all(|one| one.node != node_name(*at));
        // With `JOIN`, add nodes by address. All nodes in the list may have left, so that no member
        // has received the node's hello.
        let joins = self.files.founding == Some(Founding::Join);
        (0..MEMBERS)
            .filter(is_outside)
            .map(|at| if joins { self.files.address(at) } else { node_name(at) })
            .collect()
    }

    /// Changes the membership at random until `until`, and then makes all nodes voters.
    ///
    /// # Panics
    /// If the nodes do not all become voters in time.
    async fn work(&self, seed: u64, until: Instant) {
        let mut random = SmallRng::seed_from_u64(seed ^ 0x3e3b);
        while Instant::now() < until {
            sleep(Duration::from_millis(random.random_range(50..2_000))).await;
            if let Ok(list) = self.ask(MemberRequest::Show).await {
                self.make_random_change(&list, &mut random).await;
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
                let outsiders = self.non_members(&list);
                let votes = list.members.iter().all(|one| one.state == MemberState::Voter);
                if outsiders.is_empty() && votes && list.pending.is_none() {
                    return;
                }
                // Adding a node is refused until it has learned of its earlier removal.
                refused = self.ask(MemberRequest::Add(outsiders)).await.err();
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    async fn make_random_change(&self, list: &MemberList, random: &mut SmallRng) {
        let is = |state| {
            list.members.iter().filter(move |one| one.state == state).map(|one| one.node.clone())
        };
        let (mut voters, mut outsiders): (Vec<_>, _) =
            (is(MemberState::Voter).collect(), self.non_members(list));
        voters.shuffle(random);
        outsiders.shuffle(random);
        // A node that replaces its own earlier identity is listed twice.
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
            Ok(_) => self.changes.accepted.borrow_mut().push(name),
            // Wait, because the change may still take effect, and together with the next one leave
            // too few voters.
            Err(refusal) if refusal.effect == Effect::Unknown => {
                sleep(Duration::from_secs(5)).await;
            }
            Err(_) => {}
        }
    }
}
