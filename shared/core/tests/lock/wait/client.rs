//! A simulated client that drives one lock wait in the [`World`], and checks what the wait reports.

use dsync_core::Fault;
use dsync_core::lock::wait::{Call, End, Limits, Next, Reply, Status, Take, Wait, Withdrawal};
use dsync_core::lock::{
    Acquire, Command, Grant, Lease, LockSpec, NewSession, Outcome, Request, RequestKey, Requester,
    SessionId,
};
use dsync_core::protocol::name::Name;

use super::network::{LOCKS, World};
use super::{lock_specs, ms, name};

/// The requested lease duration. It never expires within a run, so expiry cannot hide a leaked
/// grant.
const LONG_MS: u64 = 3_600_000;
const SHORT_MS: u64 = 3_000;
const WAIT_MS: u64 = 20_000;
const TIMEOUT_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A single command opens a session and requests the locks, as in `dsctl`.
    Take,
    /// The request uses an existing session, as in the client library.
    Session,
    /// The request uses an existing session, and has a short lease while it waits.
    ShortLease,
    /// An HTTP caller that resumes its wait every two seconds.
    Ticket,
}

enum Phase {
    /// The client sends this request itself. The number is the time of the first attempt.
    Asks(Request, u64),
    Waits,
    /// The client holds these grants until the given time.
    Holds(Vec<Grant>, u64),
    Gone,
}

pub(super) struct Client {
    owner: Name,
    kind: Kind,
    wants: Vec<LockSpec>,
    key: RequestKey,
    session: SessionId,
    wait: Wait,
    phase: Phase,
    /// The id and the deadline of the call in flight. `renewal` holds the same for a lease renewal.
    call: Option<(u64, u64)>,
    renewal: Option<(u64, u64)>,
    asleep_until: u64,
    /// When the client began to confirm its grants. The confirmation must detect any force-release
    /// before this time.
    confirming_since: Option<u64>,
    pub(super) ending: String,
}

fn limits(kind: Kind, now: u64) -> Limits {
    let parks = kind == Kind::Ticket;
    let until = ms(now + if parks { 2_000 } else { WAIT_MS + TIMEOUT_MS });
    Limits { until, parks, deadline: until + ms(10_000), patience: ms(10_000) }
}

fn command(kind: Kind, wants: Vec<LockSpec>, owner: Name) -> Command {
    let new = NewSession { owner: owner.clone(), meta: String::new(), ttl_ms: LONG_MS };
    let take = |session| Requester::Take { session, line: Vec::new(), self_renewing: false };
    let requester = match kind {
        Kind::Take => take(Some(new)),
        Kind::Ticket => take(None),
        Kind::Session | Kind::ShortLease => Requester::Owner { owner, age: 0 },
    };
    let waiting_ttl_ms = if kind == Kind::Session { 0 } else { SHORT_MS };
    Acquire { wait_ms: WAIT_MS, waiting_ttl_ms, ..Acquire::new(wants, requester) }.into()
}

impl Client {
    pub(super) fn start(world: &mut World, owner: &str) -> Self {
        let kinds = [Kind::Take, Kind::Session, Kind::ShortLease, Kind::Ticket];
        let kind = kinds[usize::try_from(world.random_below(4)).unwrap()];
        let wants = lock_specs(
            [&LOCKS[..1], &LOCKS[1..], &LOCKS][usize::try_from(world.random_below(3)).unwrap()],
        );
        let ending = String::new();
        let owner = name(owner);
        let mut request = world.request(command(kind, wants.clone(), owner.clone()));
        let mut session = SessionId::default();
        if kind != Kind::Take {
            let owner = owner.clone();
            let meta = String::new();
            let ephemeral = kind == Kind::Ticket;
            let open = Command::OpenSession { ttl_ms: LONG_MS, owner, meta, ephemeral };
            let Outcome::SessionOpened { session: id, .. } = world.run(open) else { panic!() };
            (session, request.key) = (id, RequestKey::Session { session: id, seq: 1 });
        }
        let key = request.key;
        let limits = limits(kind, world.now);
        let short = Lease { confirmed: ms(world.now), ttl: ms(SHORT_MS) };
        let (mut wait, phase) = match kind {
            Kind::Take | Kind::Ticket => (Wait::new(key, limits), Phase::Asks(request, world.now)),
            Kind::Session => {
                (Wait::with_unsent_request(request, session, None, limits), Phase::Waits)
            }
            Kind::ShortLease => {
                (Wait::with_unsent_request(request, session, Some(short), limits), Phase::Waits)
            }
        };
        if kind == Kind::Ticket {
            wait.on_session_opened(session);
        }
        let call = None;
        let renewal = None;
        let asleep_until = 0;
        let confirming_since = None;
        Self {
            owner,
            kind,
            wants,
            key,
            session,
            wait,
            phase,
            call,
            renewal,
            asleep_until,
            confirming_since,
            ending,
        }
    }

    pub(super) fn has_stopped(&self) -> bool {
        matches!(self.phase, Phase::Gone)
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        match &self.phase {
            Phase::Gone => self.check_nothing_leaked(world),
            Phase::Holds(grants, until) => {
                self.check_grants_held(world, grants);
                if *until <= world.now {
                    for Grant { lock, token, .. } in grants.clone() {
                        let token = Some(token);
                        world.run(Command::Release { lock, token, owner: None, all: false });
                    }
                    self.phase = Phase::Gone;
                }
            }
            _ if world.now < self.asleep_until => {}
            _ if world.should_inject_fault(300) => {
                self.asleep_until = world.now + world.random_below(10_000);
            }
            _ if world.should_inject_fault(500) => self.give_up(world, "Dropped"),
            Phase::Asks(request, sent) => self.send_initial_request(world, request.clone(), *sent),
            Phase::Waits => self.drive(world),
        }
    }

    fn check_nothing_leaked(&self, world: &World) {
        for view in LOCKS.iter().filter_map(|lock| world.machine.get(lock)) {
            let holders = view.holders.iter().map(|holder| &holder.owner);
            let mut all = holders.chain(view.waiters.iter().map(|waiter| &waiter.owner));
            assert!(all.all(|owner| *owner != self.owner), "{}: {view:?}", self.ending);
        }
    }

    fn check_grants_held(&self, world: &World, grants: &[Grant]) {
        for Grant { lock, token, .. } in grants {
            let forced = world.forced.get(token);
            if forced.is_none_or(|at| self.confirming_since.is_some_and(|since| *at < since)) {
                let holder = world.machine.validate(lock.as_str(), *token);
                let holder = holder.unwrap_or_else(|| panic!("{} lacks {lock}", self.owner));
                assert!(
                    holder.owner == self.owner && holder.expires_in_ms > LONG_MS / 2,
                    "{holder:?}"
                );
            }
        }
    }

    fn send(world: &mut World, call: &Call) -> (u64, u64) {
        let wait = if let Call::Poll { wait, .. } = call { wait.as_millis() } else { 0 };
        let end = world.now + u64::try_from(wait).unwrap() + TIMEOUT_MS;
        if let Call::Ask(Request { key: RequestKey::Session { .. }, .. }) = call
            && world.should_inject_fault(10)
        {
            // Simulate a request that was queued, and then lost when the cluster was restored from
            // a backup.
            let id = world.new_id();
            let queued = Outcome::Queued { position: 1, blockers: Vec::new() };
            world.reply(id, Ok(Reply::Outcome(queued)));
            return (id, end);
        }
        (world.send(call), end)
    }

    fn receive(world: &mut World, call: &mut Option<(u64, u64)>) -> Option<Result<Reply, Fault>> {
        let (id, end) = (*call)?;
        let timeout = (end <= world.now).then(|| Err(Fault::unknown("no answer")));
        world.receive(id).or(timeout).inspect(|_| *call = None)
    }

    fn send_initial_request(&mut self, world: &mut World, request: Request, sent: u64) {
        self.call.get_or_insert_with(|| Self::send(world, &Call::Ask(request)));
        let (session, ttl_ms, status) = match Self::receive(world, &mut self.call) {
            Some(Ok(Reply::Outcome(Outcome::Taken { session, ttl_ms, grants }))) => {
                let asked = ms(LONG_MS);
                (session, ttl_ms, Status::Granted { grants, asked, may_be_repeated: false })
            }
            Some(Ok(Reply::Outcome(Outcome::Waits { session, ttl_ms, .. }))) => {
                (session, ttl_ms, Status::Queued)
            }
            Some(Ok(Reply::Outcome(Outcome::Queued { .. }))) => {
                (self.session, SHORT_MS, Status::Queued)
            }
            Some(Ok(_)) => return self.give_up(world, "Failed"),
            Some(Err(fault)) if world.random_below(3) == 0 => {
                self.wait.on_request_failed(fault.effect);
                return self.give_up(world, "Failed");
            }
            // The client retries, or keeps waiting for the answer.
            Some(Err(_)) | None => return,
        };
        (self.session, self.phase) = (session, Phase::Waits);
        self.resume(world, Lease { confirmed: ms(sent), ttl: ms(ttl_ms) }, status);
    }

    fn resume(&mut self, world: &World, lease: Lease, status: Status) {
        let key = self.key;
        let session = self.session;
        let wants = self.wants.clone();
        self.wait.resume(Take { key, session, lease, wants, ttl: None, status }, ms(world.now));
    }

    fn drive(&mut self, world: &mut World) {
        let now = ms(world.now);
        match Self::receive(world, &mut self.renewal) {
            Some(Ok(Reply::KeptAlive(left))) => self.wait.on_renewal_result(Ok(left), now),
            Some(other) => self.wait.on_renewal_result(Err(&other.unwrap_err()), now),
            None => {}
        }
        match Self::receive(world, &mut self.call) {
            Some(Ok(reply)) => self.wait.on_reply(reply, now),
            Some(Err(fault)) if !self.wait.on_call_failed(&fault, now) => {
                return self.give_up(world, "Failed");
            }
            Some(Err(_)) | None => {}
        }
        if self.wait.is_confirming_grants() {
            self.confirming_since.get_or_insert(world.now);
        }
        loop {
            let (lane, call) = match self.wait.next(now) {
                Next::Call(call) => (&mut self.call, call),
                Next::Renew { session, .. } => (&mut self.renewal, Call::KeepAlive(session)),
                Next::Idle(until) => {
                    let is_woken = until.map_or(self.call.is_some(), |until| until > now);
                    return assert!(is_woken, "{} would hang or spin", self.owner);
                }
                Next::End(end) => return self.end(world, end),
            };
            assert!(lane.replace(Self::send(world, &call)).is_none(), "one at a time");
        }
    }

    fn end(&mut self, world: &mut World, end: End) {
        let (ending, grants) = match end {
            End::Held { grants, lease } => {
                let forced = grants.iter().any(|grant| world.forced.contains_key(&grant.token));
                let holder = world.machine.validate(grants[0].lock.as_str(), grants[0].token);
                let ends = holder.map(|holder| ms(world.machine.now_ms() + holder.expires_in_ms));
                assert!(forced || Some(lease.deadline()) < ends, "{}: {lease:?}", self.owner);
                ("Held", grants)
            }
            End::Decided(Outcome::Granted(grants)) => ("Granted", grants),
            End::Parked { lease, .. } => {
                (self.wait, self.renewal) =
                    (Wait::new(self.key, limits(self.kind, world.now)), None);
                return self.resume(world, lease, Status::Queued);
            }
            End::Decided(refusal) => return self.give_up(world, &format!("{refusal:?}")),
            other => return self.give_up(world, &format!("{other:?}")),
        };
        self.check_grants_held(world, &grants);
        ending.clone_into(&mut self.ending);
        self.phase = Phase::Holds(grants, world.now + world.random_below(12_000));
    }

    /// Withdraws the request and stops the client. Duplicates of its calls may still be in flight.
    fn give_up(&mut self, world: &mut World, ending: &str) {
        let (session, command) = match self.wait.withdrawal() {
            Some(Withdrawal::Close(session)) => (session, Some(Command::CloseSession)),
            Some(Withdrawal::Cancel(target)) => (self.session, Some(Command::Cancel { target })),
            None => (self.session, None),
        };
        if let Some(command) = command {
            let mut request = world.request(command);
            if session != SessionId::default() {
                request.key = RequestKey::Session { session, seq: 2 };
            }
            world.execute(request);
        }
        (self.phase, self.ending) = (Phase::Gone, ending.to_owned());
    }
}
