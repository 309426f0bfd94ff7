//! Two homes during a view change, homes that also cache, expired values, and lost or negative
//! replies of the backing store.

use std::fmt::Write as _;

use stateright::{Checker, HasDiscoveries, Model, Property};

use super::two_homes_world::{
    Act, Budget, Message, NodeState, Said, Setup, World, Wrong, home_index, rank,
};
use crate::cache::item::Right;

impl Setup {
    fn add_node_actions(&self, world: &World, node: usize, acts: &mut Vec<Act>) {
        let used = &world.used;
        let most = &self.most;
        let at = &world.nodes[node];
        let epoch = at.epoch;
        let usable = at.usable_session().is_some();
        let home = world.home(epoch);
        let known = home.sessions.get(&node).copied();
        acts.push(Act::Read(node));
        if self.direct && at.own && !usable {
            acts.push(Act::Direct(node));
        }
        if used.writes < most.writes && usable {
            acts.push(Act::Write(node));
        }
        if used.executes < most.executes && world.is_home_serving(epoch) {
            acts.push(Act::Execute(node));
        }
        if at.session.is_none() && at.own && world.is_home_serving(epoch) {
            acts.push(Act::Open(node));
        }
        let lapses = used.lapses < most.lapses;
        if at.own && (lapses || world.view > epoch) {
            acts.push(Act::OwnOver(node));
        }
        if !at.own && !at.new && world.view == epoch {
            acts.push(Act::OwnBack(node));
        }
        if at.live && lapses {
            acts.push(Act::Lapse(node));
        }
        if let Some(session) = at.session {
            if known != Some(session) {
                acts.push(Act::Over(node));
            } else if !at.live && world.is_home_serving(epoch) {
                acts.push(Act::Renewed(node));
            }
        }
        let over = |epoch: u64| {
            let known = world.home(epoch).sessions.get(&node);
            known.is_some_and(|known| at.session != Some(*known) || !at.live)
        };
        if over(1) || over(2) {
            acts.push(Act::CountedOut(node));
        }
        acts.push(Act::Evict(node));
        if used.crashes < most.crashes {
            acts.push(Act::Crash(node));
        }
        if world.view == 2 && epoch == 1 {
            acts.push(Act::Adopt(node));
        }
        if used.expiries < most.expiries && at.current_right().is_some() {
            acts.push(Act::Tick(node));
        }
    }

    fn add_message_actions(&self, world: &World, message: &Message, acts: &mut Vec<Act>) {
        let used = &world.used;
        let most = &self.most;
        acts.push(Act::Deliver(message.clone()));
        let writes = matches!(message, Message::Write { .. } | Message::HomeWrites { .. });
        if writes && used.lost < most.lost {
            let late = self.wrong == Some(Wrong::LateCopies);
            let act = if late { Act::Twice } else { Act::AnswerLost };
            acts.push(act(message.clone()));
        }
        if matches!(message, Message::Write { again: false, .. }) && used.full < most.full {
            acts.push(Act::Full(message.clone()));
        }
        if let Message::HomeReads { epoch } = message
            && used.unread < most.unread
        {
            acts.push(Act::Unread(*epoch));
        }
    }
}

impl Model for Setup {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        vec![self.initial_state()]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        if world.bad.is_some() {
            return;
        }
        for node in 0..world.nodes.len() {
            self.add_node_actions(world, node, acts);
        }
        let used = &world.used;
        let most = &self.most;
        if used.views < most.views {
            acts.push(Act::Change);
        }
        let old = world.nodes.iter().any(|at| at.epoch == 1 && at.own);
        let waits = old && self.wrong != Some(Wrong::NoWait);
        let second = world.home(2);
        let begun = world.view == 2 && world.nodes[second.host].epoch == 2;
        if begun && !second.gone && !second.serving && !waits {
            acts.push(Act::Ready);
        }
        if used.expiries < most.expiries && world.backing.item().value.is_some() {
            acts.push(Act::Expire);
        }
        for message in &world.net {
            self.add_message_actions(world, message, acts);
        }
        self.add_recent_acts(world, acts);
    }

    fn next_state(&self, last: &World, act: Act) -> Option<World> {
        let mut world = last.clone();
        let stale =
            matches!(act, Act::Direct(_)) && rank(world.backing.item()) < world.lowest_readable();
        if stale {
            world.bad = Some("a stale read of the memory");
        }
        self.step(&mut world, act)?;
        world.prune();
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no stale read", |_, world: &World| world.bad.is_none()),
            Property::always("one writer, or readers", |_, world: &World| {
                let rights: Vec<Right> =
                    world.nodes.iter().filter_map(NodeState::current_right).collect();
                rights.len() < 2 || !rights.contains(&Right::Exclusive)
            }),
            Property::sometimes("two share", |_, world: &World| {
                world.nodes.iter().filter(|at| at.current_right().is_some()).count() > 1
            }),
            Property::sometimes("a home caches", |_, world: &World| {
                let home = world.home(1);
                world.nodes[home.host].current_right().is_some() && world.seen > 1
            }),
            Property::sometimes("the old home grants after the change", |_, world: &World| {
                let old = |one: &Message| matches!(one, Message::Granted { session, .. } if session.epoch == 1);
                world.view == 2 && world.is_home_serving(1) && world.net.iter().any(old)
            }),
            Property::sometimes("the new home grants", |_, world: &World| {
                world.nodes.iter().any(|at| at.epoch == 2 && at.current_right().is_some())
            }),
            Property::sometimes("a write of the old epoch is refused", |_, world: &World| {
                world.backing.gate.serving_epoch() == 2
                    && has_store_reply_in_flight(world, Said::Fenced)
            }),
            Property::sometimes("a value is over and known to be", |_, world: &World| {
                world.seen > 1 && world.seen % 2 == 1
            }),
            Property::sometimes("over at the memory, read at a node", |_, world: &World| {
                world.backing.item().value.is_none()
                    && world.nodes.iter().any(|at| at.current_right().is_some())
            }),
            Property::sometimes(RECALLED, |_, world: &World| world.used.recalls > 0),
            Property::sometimes("nobody knows", |_, world: &World| {
                has_store_reply_in_flight(world, Said::Unknown)
            }),
            Property::sometimes("not done", |_, world: &World| {
                has_store_reply_in_flight(world, Said::Not)
            }),
        ]
    }
}

fn has_store_reply_in_flight(world: &World, what: Said) -> bool {
    world.net.iter().any(|one| matches!(one, Message::Written { said, .. } if *said == what))
}

const ALWAYS: [&str; 2] = ["no stale read", "one writer, or readers"];
const SHARE: &str = "two share";
const CACHES: &str = "a home caches";
const OLD: &str = "the old home grants after the change";
const NEW: &str = "the new home grants";
const REFUSED: &str = "a write of the old epoch is refused";
const OVER: &str = "a value is over and known to be";
const APART: &str = "over at the memory, read at a node";
const UNKNOWN: &str = "nobody knows";
const RECALLED: &str = "a home answers with its recent item";
const NOT: &str = "not done";

impl World {
    /// Removes the messages that their recipients would ignore, to keep the state space small.
    pub(super) fn prune(&mut self) {
        let mut net = std::mem::take(&mut self.net);
        net.retain(|message| match message {
            Message::Get { node, session, .. } => {
                let home = self.home(session.epoch);
                !home.gone && home.sessions.get(node) == Some(session)
            }
            Message::Execute { epoch } | Message::HomeReads { epoch } => !self.home(*epoch).gone,
            Message::Acknowledge { epoch, .. } => {
                *epoch > 0 && !self.homes[home_index(*epoch)].gone
            }
            Message::HomeFences { epoch, .. } => {
                *epoch == self.backing.gate.serving_epoch() && !self.home(*epoch).gone
            }
            Message::Revoke { node, revocation } => {
                self.nodes[*node].session == Some(revocation.session)
            }
            Message::Granted { node, request, .. } => self.nodes[*node].line.awaits(*request),
            Message::Written { node, id, .. } => self.nodes[*node].line.awaits_write(*id),
            Message::Write { .. } | Message::HomeWrites { .. } => true,
        });
        self.net = net;
    }
}

/// Explores all orders of events. Returns a report of the violations with their traces, and the
/// situations that were never reached.
fn search(setup: &Setup) -> (String, Vec<&'static str>) {
    let checker = setup.clone().checker().threads(2).finish_when(HasDiscoveries::AnyFailures);
    let found = checker.spawn_bfs().join();
    let mut text = String::new();
    let discoveries = found.discoveries();
    for name in ALWAYS {
        let Some(path) = discoveries.get(name) else { continue };
        let acts = path.clone().into_actions();
        writeln!(text, "{name}, in {} steps:", acts.len()).unwrap();
        for act in acts {
            writeln!(text, "    {act:?}").unwrap();
        }
    }
    let states = found.unique_state_count();
    let depth = found.max_depth();
    println!("{setup:?}: {states} states, depth {depth}");
    let never = [SHARE, CACHES, OLD, NEW, REFUSED, OVER, APART, UNKNOWN, NOT, RECALLED];
    let never = never.into_iter().filter(|name| !discoveries.contains_key(name)).collect();
    (text, never)
}

fn two_node_setup(most: Budget) -> Setup {
    Setup { nodes: 2, most, direct: most.expiries == 0, wrong: None }
}

/// Asserts that no order of events violates an invariant, and that each situation in `seen` is
/// reached.
fn assert_properties_hold(setup: &Setup, seen: &[&'static str]) {
    let (broken, never) = search(setup);
    assert!(broken.is_empty(), "{broken}");
    let missed: Vec<_> = seen.iter().filter(|name| never.contains(name)).collect();
    assert!(missed.is_empty(), "never seen: {missed:?}");
}

fn budget(writes: u8, requests: u8) -> Budget {
    Budget { writes, requests, ..Budget::default() }
}

#[test]
fn two_homes() {
    assert_properties_hold(
        &two_node_setup(Budget { views: 1, ..budget(1, 2) }),
        &[CACHES, OLD, NEW, REFUSED],
    );
}

#[test]
fn write_at_a_home_stays_coherent_across_a_view_change() {
    assert_properties_hold(
        &two_node_setup(Budget { views: 1, executes: 1, ..budget(0, 2) }),
        &[CACHES, OLD, NEW],
    );
}

#[test]
fn a_home_that_crashes_with_its_lines() {
    assert_properties_hold(
        &two_node_setup(Budget { views: 1, crashes: 1, ..budget(1, 2) }),
        &[CACHES, NEW],
    );
}

#[test]
fn leases_that_end_and_come_back() {
    assert_properties_hold(&two_node_setup(Budget { lapses: 2, ..budget(1, 2) }), &[SHARE, CACHES]);
}

#[test]
fn values_that_are_over() {
    assert_properties_hold(
        &two_node_setup(Budget { expiries: 2, ..budget(1, 3) }),
        &[SHARE, OVER, APART],
    );
}

#[test]
fn answers_that_are_lost() {
    let most = Budget { lost: 1, full: 1, unread: 1, lapses: 1, ..budget(1, 2) };
    assert_properties_hold(&two_node_setup(most), &[UNKNOWN, NOT]);
}

#[test]
fn recent_items_with_expiry() {
    assert_properties_hold(
        &two_node_setup(Budget { recalls: 2, expiries: 2, ..budget(1, 3) }),
        &[RECALLED, OVER],
    );
}

#[test]
fn recent_items_with_writes_at_the_home_and_flushes() {
    assert_properties_hold(
        &two_node_setup(Budget { recalls: 2, executes: 2, ..budget(0, 2) }),
        &[RECALLED, OVER],
    );
}

/// This needs two writes: the key starts out absent, and a home does not cache an absent key.
#[test]
fn recent_items_that_an_owner_overwrites() {
    assert_properties_hold(
        &two_node_setup(Budget { recalls: 1, executes: 1, ..budget(1, 2) }),
        &[RECALLED],
    );
}

#[test]
fn recent_items_with_an_expired_owner() {
    assert_properties_hold(
        &two_node_setup(Budget { recalls: 1, executes: 1, lapses: 1, ..budget(1, 2) }),
        &[RECALLED],
    );
}

#[test]
fn recent_items_with_a_view_change_and_a_restore() {
    assert_properties_hold(
        &two_node_setup(Budget { recalls: 2, views: 1, executes: 1, ..budget(0, 2) }),
        &[RECALLED, OLD, NEW],
    );
}

/// The checker must find a violation for each wrong assumption about the environment.
/// `tests/suites/mutants` does the same for bugs in the code.
#[test]
fn checker_finds_a_violation_for_each_wrong_assumption() {
    let views = Budget { views: 1, ..budget(1, 2) };
    let over = Budget { expiries: 1, ..budget(1, 2) };
    let lost = Budget { lost: 1, ..budget(1, 2) };
    let wrong = |wrong, most, direct| Setup { wrong: Some(wrong), direct, ..two_node_setup(most) };
    let setups = [
        wrong(Wrong::NoWait, views, true),
        wrong(Wrong::LateCopies, Budget { writes: 2, ..lost }, false),
        wrong(Wrong::DirectOfExpiring, over, true),
    ];
    let mut missed = Vec::new();
    for setup in setups {
        let (broken, _) = search(&setup);
        println!("{:?}: {broken}", setup.wrong);
        if broken.is_empty() {
            missed.push(format!("{:?}", setup.wrong));
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
