//! Runs random waits against the lock machine, over a network that drops, delays and duplicates
//! messages.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::lock::wait::{Call, Reply};
use dsync_core::lock::{
    Applied, Batch, Command, LockMachine, Lookup, Outcome, Request, RequestKey, Token,
};
use dsync_core::raft::LogPosition;
use dsync_core::{Code, Fault};

use super::client::Client;
use super::{ms, name};

pub(super) const LOCKS: [&str; 2] = ["a", "b"];
const TICK_MS: u64 = 50;

/// The simulated cluster, and the messages in flight.
pub(super) struct World {
    pub(super) machine: LockMachine,
    pub(super) now: u64,
    /// Whether faults are injected.
    pub(super) is_rough: bool,
    /// The time at which each force-released grant was revoked, by token.
    pub(super) forced: BTreeMap<Token, u64>,
    random: u64,
    last_id: u64,
    /// The calls in flight, each with its arrival time and message id.
    calls: Vec<(u64, u64, Call)>,
    replies: Vec<(u64, u64, Result<Reply, Fault>)>,
}

impl World {
    fn new(seed: u64, is_rough: bool) -> Self {
        let machine = LockMachine::new();
        let (forced, calls, replies) = Default::default();
        Self { machine, now: 0, is_rough, forced, random: seed, last_id: 0, calls, replies }
    }

    pub(super) fn random_below(&mut self, limit: u64) -> u64 {
        self.random += 1 << 32;
        xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes()) % limit
    }

    /// Returns true with a probability of one in `times`, if faults are injected.
    pub(super) fn should_inject_fault(&mut self, times: u64) -> bool {
        self.is_rough && self.random_below(times) == 0
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn request(&mut self, command: Command) -> Request {
        Request { key: RequestKey::Detached(self.new_id().into()), first_outstanding: 0, command }
    }

    fn apply(&mut self, batch: &Batch) -> Applied {
        let at = LogPosition { index: self.machine.index() + 1, term: 1, t_ms: self.now };
        self.machine.apply(at, batch)
    }

    /// Executes a request at once, and without faults.
    pub(super) fn execute(&mut self, request: Request) -> Outcome {
        self.apply(&Batch { requests: vec![request], ..Batch::default() }).outcomes.remove(0)
    }

    pub(super) fn run(&mut self, command: Command) -> Outcome {
        let request = self.request(command);
        self.execute(request)
    }

    fn random_arrival_time(&mut self) -> u64 {
        self.now
            + if self.should_inject_fault(6) {
                self.random_below(8_000)
            } else {
                self.random_below(100)
            }
    }

    /// Sends a call, which may be dropped, delayed or duplicated. Returns the id that its reply
    /// will have.
    pub(super) fn send(&mut self, call: &Call) -> u64 {
        let id = self.new_id();
        let copies = if self.should_inject_fault(10) {
            0
        } else {
            1 + u64::from(self.should_inject_fault(4))
        };
        for _ in 0..copies {
            let at = self.random_arrival_time();
            self.calls.push((at, id, call.clone()));
        }
        id
    }

    pub(super) fn reply(&mut self, id: u64, reply: Result<Reply, Fault>) {
        if !self.should_inject_fault(10) {
            let at = self.random_arrival_time();
            self.replies.push((at, id, reply));
        }
    }

    pub(super) fn receive(&mut self, id: u64) -> Option<Result<Reply, Fault>> {
        let found = self.replies.iter().position(|(at, of, _)| *of == id && *at <= self.now)?;
        Some(self.replies.swap_remove(found).2)
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        if self.machine.next_deadline().is_some_and(|at| at <= self.now) {
            self.apply(&Batch::default());
        }
        for (at, id, call) in std::mem::take(&mut self.calls) {
            let is_held_back = matches!(&call, Call::Poll { key, wait }
                if ms(self.now) < ms(at) + *wait
                    && matches!(self.machine.lookup(key), Lookup::Pending { .. }));
            if at > self.now || is_held_back {
                self.calls.push((at, id, call));
            } else {
                let reply = self.serve(call);
                self.reply(id, reply);
            }
        }
        if self.should_inject_fault(200) {
            self.force_release();
        }
    }

    fn serve(&mut self, call: Call) -> Result<Reply, Fault> {
        Ok(match call {
            Call::Ask(request) => Reply::Outcome(self.execute(request)),
            Call::Confirm(command) if command.spec().since > self.machine.format() => {
                return Err(Fault::new(Code::Incompatible, "too new"));
            }
            Call::Confirm(command) => Reply::Outcome(self.run(command)),
            Call::Poll { key, .. } => Reply::Lookup(self.machine.lookup(&key)),
            Call::Validate(grants) => Reply::Valid(
                grants
                    .iter()
                    .all(|one| self.machine.validate(one.lock.as_str(), one.token).is_some()),
            ),
            Call::KeepAlive(session) => {
                let batch = Batch { keep_alives: vec![session], ..Batch::default() };
                Reply::KeptAlive(self.apply(&batch).keep_alives[0].map(ms))
            }
        })
    }

    fn force_release(&mut self) {
        let lock = LOCKS[usize::from(self.random_below(2) == 0)];
        let holder = self.machine.get(lock).and_then(|view| view.holders.into_iter().next());
        let Some(token) = holder.map(|holder| holder.token) else { return };
        self.forced.insert(token, self.now);
        let lock = name(lock);
        let actor = name("root");
        let reason = "test".to_owned();
        self.run(Command::ForceRelease { lock, token, actor, reason });
    }
}

/// Runs each seed, and returns the distinct ways in which the waits ended. Each client checks its
/// invariants at every tick.
fn collect_endings(seeds: std::ops::Range<u64>, is_rough: bool) -> Vec<String> {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let mut world = World::new(seed, is_rough);
        let mut clients = Vec::new();
        while clients.len() < 5
            || !clients.iter().all(Client::has_stopped)
            || !world.calls.is_empty()
        {
            assert!(world.now < 600_000, "seed {seed}: a wait does not end");
            world.tick();
            if clients.len() < 5 && world.random_below(30) == 0 {
                clients.push(Client::start(&mut world, &format!("seed-{seed}/{}", clients.len())));
            }
            for client in &mut clients {
                client.tick(&mut world);
            }
        }
        seen.extend(clients.into_iter().map(|client| client.ending));
    }
    seen.into_iter().collect()
}

#[test]
fn faulty_network_never_leaks_a_grant_or_reports_one_that_is_not_held() {
    // Every one of these endings must occur, or the injected faults are too mild to prove anything.
    let expected = [
        "Cancelled",
        "Dropped",
        "Failed",
        "Forgotten",
        "Granted",
        "Held",
        "Lapsed",
        "PartlyLost",
        "SessionExpired",
        "Timeout",
    ];
    assert_eq!(collect_endings(0..1_000, true), expected);
}

/// The waits in this test last several times as long as their short lease, so they must renew it.
#[test]
fn without_faults_no_waiter_loses_its_place() {
    assert_eq!(collect_endings(0..100, false), ["Granted", "Held", "Timeout"]);
}
