//! Nodes with their own clocks, a backing store, and faults between them.
//!
//! No node can see the global time, only its own clock. A paused node does nothing, and later
//! processes everything that arrived meanwhile, including late replies.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};

use super::super::command::{Command, CommandResult};
use super::super::machine::{BackingMachine, Batch};
use super::super::membership::{Membership, MembershipAction};
use super::super::store::hash_of;
use super::super::view::{HeartbeatReply, Member, MemberHeartbeat, View};
use crate::protocol::name::Name;
use crate::raft::LogPosition;

/// A node waits for a reply from the backing store for its lease divided by this number.
const REPLY_TIMEOUT_DIVISOR: u64 = 2;
/// The interval at which a node asks a member again whether it uses the view.
const PREPARE_RETRY_MS: u64 = 100;

/// One simulated node process.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) standing: Membership,
    rate: u64,
    offset: u64,
    paused_until: u64,
    count: u64,
    /// When the next heartbeat is due, by the node's clock.
    beat_at: u64,
    /// The number and the send time of the heartbeat in flight.
    out: Option<(u64, u64)>,
    /// The members that have not confirmed the view yet. They are asked again at `ask_at`.
    unready: Vec<Member>,
    ask_at: u64,
    /// The run of the backing store that answered last.
    backing: String,
    cut_off: bool,
    pub(super) leaves: bool,
}

#[derive(Debug, Clone)]
enum Payload {
    Live { count: u64, sent: u64, leaves: bool },
    Seen { count: u64, sent: u64, seen: HeartbeatReply },
    Do(Command),
    TookOver(u64),
    Replaced,
    Prepare(View),
    Acts(View),
}

#[derive(Debug, Clone)]
struct Message {
    from: Member,
    /// The recipient, or `None` for the backing store.
    to: Option<Member>,
    /// The run of the backing store that the message is addressed to.
    run: Option<String>,
    what: Payload,
}

/// The loss and delay of the simulated network.
#[derive(Debug, Clone, Copy)]
pub(super) struct Net {
    pub(super) lost_percent: u64,
    pub(super) late_percent: u64,
    pub(super) latest: u64,
}

/// A fault to inject. Nodes are identified by their number, and a fault for a node that is not
/// running is ignored.
#[derive(Debug, Clone)]
pub(super) enum Fault {
    Pause(usize, u64),
    Crash(usize),
    /// Starts a new process for a node, at the same or another address. An existing process keeps
    /// running.
    Start {
        node: usize,
        elsewhere: bool,
        lease: u64,
        back: bool,
    },
    Leave(usize),
    CutOff(usize, bool),
    /// Restarts the backing store with all its data, with older data, or empty.
    Restart(Kept),
    MemoryDown(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kept {
    All,
    Older,
    Nothing,
}

#[derive(Debug)]
pub(super) struct Sim {
    pub(super) now: u64,
    pub(super) runs: Vec<Run>,
    backing: BackingMachine,
    memory_run: u64,
    older: BackingMachine,
    down_until: u64,
    beats: BTreeMap<Name, MemberHeartbeat>,
    net: BTreeMap<(u64, u64), Message>,
    sent: u64,
    /// The number of steps taken at the current instant, to detect livelocks.
    steps: u32,
    pub(super) travel: Net,
    random: u64,
    incarnations: u64,
    /// Every view that was installed, in order.
    views: Vec<View>,
    /// The number of invariant checks at which some node was serving.
    pub(super) served: u64,
    pub(super) broken: Option<String>,
    pub(super) trace: Vec<String>,
}

impl Sim {
    pub(super) fn new(seed: u64, travel: Net) -> Self {
        Self {
            now: 1_000,
            runs: Vec::new(),
            backing: BackingMachine::new(),
            memory_run: 1,
            older: BackingMachine::new(),
            down_until: 0,
            beats: BTreeMap::new(),
            net: BTreeMap::new(),
            sent: 0,
            steps: 0,
            travel,
            random: seed,
            incarnations: 0,
            views: vec![View::default()],
            served: 0,
            broken: None,
            trace: Vec::new(),
        }
    }

    /// Returns a pseudorandom number below `most`, using `SplitMix64`.
    fn random(&mut self, most: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % most.max(1)
    }

    fn log_event(&mut self, text: &str) {
        self.trace.push(format!("{:>6} {text}", self.now));
    }

    pub(super) fn start(&mut self, node: usize, elsewhere: bool, lease: u64, back: bool) {
        self.incarnations += 1;
        let incarnation = self.incarnations;
        let name = Name::parse("node", &format!("n{node}")).unwrap();
        let address = if elsewhere { format!("n{node}-{incarnation}") } else { format!("n{node}") };
        let me = Member { node: name, incarnation, address, lease_ms: lease, writes_back: back };
        self.log_event(&format!("start {me:?}"));
        let rate = 96 + self.random(5);
        let offset = self.random(1_000_000);
        let mut run = Run {
            standing: Membership::new(me),
            rate,
            offset,
            paused_until: 0,
            count: 0,
            beat_at: 0,
            out: None,
            unready: Vec::new(),
            ask_at: 0,
            backing: String::new(),
            cut_off: false,
            leaves: false,
        };
        run.beat_at = run.clock(self.now);
        self.runs.push(run);
    }

    fn index_of_node(&self, node: usize) -> Option<usize> {
        let name = format!("n{node}");
        self.runs.iter().rposition(|run| run.standing.me().node.as_str() == name)
    }

    pub(super) fn inject_fault(&mut self, fault: &Fault) {
        self.log_event(&format!("{fault:?}"));
        match *fault {
            Fault::Start { node, elsewhere, lease, back } => {
                // Two processes cannot share an address.
                let taken = |run: &Run| run.standing.me().address == format!("n{node}");
                let elsewhere = elsewhere || self.runs.iter().any(taken);
                self.start(node, elsewhere, lease, back);
            }
            Fault::Restart(kept) => {
                self.memory_run += 1;
                match kept {
                    Kept::All => {}
                    Kept::Older => self.backing = self.older.clone(),
                    Kept::Nothing => {
                        self.backing = BackingMachine::new();
                        self.beats.clear();
                    }
                }
                self.older = self.backing.clone();
            }
            Fault::MemoryDown(ms) => self.down_until = self.now + ms,
            Fault::Pause(node, ms) => {
                if let Some(place) = self.index_of_node(node) {
                    self.runs[place].paused_until = self.now + ms;
                }
            }
            Fault::Crash(node) => {
                if let Some(place) = self.index_of_node(node) {
                    self.runs.remove(place);
                }
            }
            Fault::Leave(node) => {
                if let Some(place) = self.index_of_node(node) {
                    self.leave(place);
                }
            }
            Fault::CutOff(node, is) => {
                if let Some(place) = self.index_of_node(node) {
                    self.runs[place].cut_off = is;
                }
            }
        }
    }

    fn leave(&mut self, place: usize) {
        let run = &mut self.runs[place];
        if run.leaves || run.paused_until > self.now {
            return;
        }
        run.leaves = true;
        let next = run.standing.leave(run.clock(self.now));
        let count = u64::MAX;
        if let Some((epoch, view)) = next {
            self.send(place, None, Payload::Do(Command::Replace { epoch, view }));
        }
        self.send(place, None, Payload::Live { count, sent: 0, leaves: true });
    }

    /// Ends all faults. Paused nodes resume, and only the last process of each name keeps running.
    pub(super) fn heal(&mut self) {
        self.log_event("all is well");
        self.travel = Net { lost_percent: 0, late_percent: 0, latest: 0 };
        self.down_until = 0;
        let mut seen = BTreeSet::new();
        let mut runs: Vec<Run> = std::mem::take(&mut self.runs);
        runs.retain(|run| !run.leaves);
        runs.reverse();
        runs.retain(|run| seen.insert(run.standing.me().node.clone()));
        for run in &mut runs {
            (run.paused_until, run.cut_off) = (self.now, false);
        }
        self.runs = runs;
    }

    fn send(&mut self, place: usize, to: Option<Member>, what: Payload) {
        let run = &self.runs[place];
        let of_run = matches!(what, Payload::Do(_)).then(|| run.backing.clone());
        let message = Message { from: run.standing.me().clone(), to, run: of_run, what };
        if !run.cut_off {
            self.enqueue_with_loss_and_delay(message);
        }
    }

    fn enqueue_with_loss_and_delay(&mut self, message: Message) {
        if self.random(100) < self.travel.lost_percent {
            return;
        }
        let late = self.random(100) < self.travel.late_percent;
        let trip = 1 + if late { self.random(self.travel.latest) } else { self.random(15) };
        self.sent += 1;
        self.net.insert((self.now + trip, self.sent), message);
    }

    /// Runs the simulation until the time `until`, or until an invariant is violated.
    pub(super) fn advance(&mut self, until: u64) {
        while self.broken.is_none() {
            let message = self.net.keys().next().map_or(u64::MAX, |(at, _)| *at);
            let timer = self.runs.iter().map(|run| run.next(self.now)).min().unwrap_or(u64::MAX);
            let next = message.min(timer).max(self.now);
            if next > until {
                self.now = until;
                return;
            }
            self.steps = if self.now == next { self.steps + 1 } else { 0 };
            if self.steps > 10_000 {
                self.broken = Some("something is done over and over".to_owned());
            }
            self.now = next;
            if message <= next {
                let Some((_, message)) = self.net.pop_first() else { return };
                self.deliver(message);
            } else {
                for place in 0..self.runs.len() {
                    self.fire_timers(place);
                }
            }
            self.check();
        }
    }

    fn fire_timers(&mut self, place: usize) {
        let now = self.now;
        let run = &mut self.runs[place];
        let clock = run.clock(now);
        if run.paused_until > now {
            return;
        }
        let lease = run.standing.me().lease_ms;
        if run.out.is_some_and(|(_, sent)| clock >= sent + lease / REPLY_TIMEOUT_DIVISOR) {
            // The heartbeat has timed out.
            run.out = None;
        }
        if run.out.is_none() && clock >= run.beat_at && !run.leaves {
            run.count += 1;
            let count = run.count;
            let sent = clock;
            run.out = Some((count, sent));
            run.beat_at = clock + lease / 3;
            self.send(place, None, Payload::Live { count, sent, leaves: false });
        }
        let run = &mut self.runs[place];
        if clock >= run.ask_at && !run.unready.is_empty() {
            run.ask_at = clock + PREPARE_RETRY_MS;
            let view = run.standing.view().clone();
            let members = run.unready.clone();
            for member in members {
                self.send(place, Some(member), Payload::Prepare(view.clone()));
            }
        }
        let run = &mut self.runs[place];
        if run.standing.next_tick().is_some_and(|at| clock >= at) {
            let actions = run.standing.tick(clock);
            self.perform(place, actions);
        }
    }

    fn deliver(&mut self, message: Message) {
        let Message { from, to, run, what } = message;
        let Some(to) = to else { return self.deliver_to_store(from, run.as_deref(), what) };
        let Some(place) = self.runs.iter().position(|run| *run.standing.me() == to) else { return };
        let now = self.now;
        let run = &mut self.runs[place];
        if run.paused_until > now {
            // Defer the message until the node resumes.
            let at = (run.paused_until, self.sent + 1);
            self.sent += 1;
            self.net.insert(at, Message { from, to: Some(to), run: None, what });
            return;
        }
        if run.cut_off {
            return;
        }
        let clock = run.clock(now);
        let actions = match what {
            Payload::Seen { count, sent, seen } => {
                if run.out.is_none_or(|(number, _)| number != count) {
                    return;
                }
                run.out = None;
                run.backing.clone_from(&seen.run);
                run.standing.on_store_read(sent, clock, &seen)
            }
            Payload::TookOver(epoch) => {
                run.standing.on_takeover_confirmed(epoch);
                Vec::new()
            }
            Payload::Replaced => {
                run.beat_at = clock;
                Vec::new()
            }
            Payload::Prepare(view) => {
                let actions = run.standing.on_peer_view(clock, &view);
                let acts = Payload::Acts(run.standing.view().clone());
                self.perform(place, actions);
                return self.send(place, Some(from), acts);
            }
            Payload::Acts(view) if view.epoch == run.standing.view().epoch => {
                run.unready.retain(|one| *one != from);
                run.standing.ready(clock, &from.node, view.epoch)
            }
            Payload::Acts(view) => run.standing.on_peer_view(clock, &view),
            Payload::Live { .. } | Payload::Do(_) => Vec::new(),
        };
        self.perform(place, actions);
    }

    fn perform(&mut self, place: usize, actions: Vec<MembershipAction>) {
        for one in actions {
            match one {
                MembershipAction::Adopt(_) => self.runs[place].unready.clear(),
                MembershipAction::Prepare(others) => {
                    let run = &mut self.runs[place];
                    (run.unready, run.ask_at) = (others, 0);
                }
                MembershipAction::TakeOver(epoch) => {
                    self.send(place, None, Payload::Do(Command::TakeOver { epoch, skip: 0 }));
                }
                MembershipAction::Replace(epoch, view) => {
                    self.send(place, None, Payload::Do(Command::Replace { epoch, view }));
                }
            }
        }
    }

    fn deliver_to_store(&mut self, from: Member, of_run: Option<&str>, what: Payload) {
        let run = format!("r{}", self.memory_run);
        if self.now < self.down_until || of_run.is_some_and(|of| of != run) {
            return;
        }
        let answer = match what {
            Payload::Live { count, leaves, sent } => {
                let before = self.beats.get(&from.node).cloned();
                if !leaves {
                    let beat = MemberHeartbeat { member: from.clone(), count };
                    self.beats.insert(from.node.clone(), beat);
                } else if before.as_ref().is_some_and(|beat| beat.member == from) {
                    self.beats.remove(&from.node);
                }
                let view = self.backing.view().clone();
                // The reply contains the node's previous heartbeat, not the one that has just
                // replaced it.
                let others = self.beats.values().filter(|beat| beat.member.node != from.node);
                let beats = others.cloned().chain(before).collect();
                let stamp = |(node, beat): (&Name, _)| (node.clone(), hash_of(0, &(&run, beat)));
                let status = self.backing.heartbeat_status(self.beats.iter().map(stamp).collect());
                let serving = self.backing.serving_epoch();
                let news = Some(status);
                let seen = HeartbeatReply { view, serving, run, beats, news };
                Payload::Seen { count, sent, seen }
            }
            Payload::Do(command) => match self.execute_command(&command) {
                Some(answer) => answer,
                None => return,
            },
            Payload::Seen { .. }
            | Payload::TookOver(_)
            | Payload::Replaced
            | Payload::Prepare(_)
            | Payload::Acts(_) => return,
        };
        self.enqueue_with_loss_and_delay(Message {
            from: from.clone(),
            to: Some(from),
            run: None,
            what: answer,
        });
    }

    fn execute_command(&mut self, command: &Command) -> Option<Payload> {
        let before = self.backing.serving_epoch();
        if self.random(4) == 0 {
            self.older = self.backing.clone();
        }
        let at = LogPosition { index: self.backing.index() + 1, term: 1, t_ms: self.now };
        let batch = Batch { commands: vec![command.clone()], limit: 0 };
        let done = self.backing.apply(at, &batch).into_iter().next();
        let is_done = done == Some(CommandResult::Is(true));
        if let Command::Replace { .. } = command {
            if is_done {
                let view = self.backing.view().clone();
                self.log_event(&format!("in force: {}", invariants::format_view(&view)));
                self.views.push(view);
            }
            return Some(Payload::Replaced);
        }
        let (&Command::TakeOver { epoch, .. }, true) = (command, is_done) else { return None };
        if epoch > before {
            self.log_event(&format!("take over {epoch}"));
            let view = self.backing.view().clone();
            self.check_no_lease_before(&view, "the memory fenced");
        }
        Some(Payload::TookOver(epoch))
    }
}

impl Run {
    pub(super) fn clock(&self, now: u64) -> u64 {
        self.offset + now * self.rate / 100
    }

    /// Returns the first global time at which the node's clock shows `clock`.
    fn global_time_of(&self, clock: u64) -> u64 {
        (clock.saturating_sub(self.offset) * 100).div_ceil(self.rate)
    }

    /// Returns the global time at which the node's next timer fires.
    fn next(&self, now: u64) -> u64 {
        let lease = self.standing.me().lease_ms;
        let answer = self.out.map(|(_, sent)| sent + lease / REPLY_TIMEOUT_DIVISOR);
        let beat = answer.unwrap_or(self.beat_at);
        let beat = (!self.leaves).then(|| self.global_time_of(beat));
        let ask = (!self.unready.is_empty()).then(|| self.global_time_of(self.ask_at));
        let tick = self.standing.next_tick().map(|at| self.global_time_of(at));
        let due = [beat, ask, tick].into_iter().flatten().min().unwrap_or(u64::MAX);
        // An overdue timer fires now, or when the node resumes.
        due.max(now.max(self.paused_until))
    }
}
