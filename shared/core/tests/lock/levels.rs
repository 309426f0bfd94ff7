//! Tests invariant L11 from the view of the commands that share a grant. Each can rely on its
//! promised lease, regardless of when and in which order the others renew and release.

use dsync_core::lock::{
    Acquire, Batch, Command, LockMachine, LockSpec, Mode, NewSession, Outcome, Request, RequestKey,
    Requester, SessionId, Settings, Token,
};
use dsync_core::raft::LogPosition;
use proptest::prelude::*;

use crate::support::history::name;

/// An action of a client command. Its durations are in seconds.
#[derive(Debug, Clone, Copy)]
enum Act {
    Acquire {
        ttl: u64,
        stays: bool,
    },
    Renew {
        ttl: Option<u64>,
    },
    Release,
    /// A self-renewing command exits, and asks the cluster to keep its level for `time`.
    Hold {
        time: u64,
    },
}

/// A command that has not released its level.
#[derive(Debug)]
struct Client {
    session: SessionId,
    token: Token,
    stays: bool,
    has_left: bool,
    promised_ms: u64,
}

#[derive(Debug, Default)]
struct World {
    machine: LockMachine,
    clients: Vec<Client>,
    now_ms: u64,
}

impl World {
    fn send(&mut self, session: Option<SessionId>, command: Command) -> Outcome {
        let index = self.machine.index() + 1;
        let key = session.map_or(RequestKey::Detached(index.into()), |session| {
            RequestKey::Session { session, seq: index }
        });
        let settings = Settings { new_term_grace_ms: 0, lock_delay_ms: 0, ..Settings::default() };
        let requests = vec![Request { key, first_outstanding: 0, command }];
        let batch = Batch { settings, requests, ..Batch::default() };
        self.machine
            .apply(LogPosition { index, term: 1, t_ms: self.now_ms }, &batch)
            .outcomes
            .remove(0)
    }

    fn acquire(&mut self, ttl_ms: u64, stays: bool) {
        let session = Some(NewSession { owner: name("me"), meta: String::new(), ttl_ms });
        let requester = Requester::Take { session, line: vec![7], self_renewing: stays };
        let wants = vec![LockSpec { lock: name("x"), mode: Mode::Exclusive }];
        let take = Acquire { waiting_ttl_ms: ttl_ms, ..Acquire::new(wants, requester) };
        let outcome = self.send(None, take.into());
        let Outcome::Taken { session, grants, .. } = outcome else { panic!("{outcome:?}") };
        let token = grants[0].token;
        let promised_ms = self.now_ms + ttl_ms;
        self.clients.push(Client { session, token, stays, has_left: false, promised_ms });
    }

    fn perform_action(&mut self, who: usize, act: Act, by_session: bool) {
        if let Act::Acquire { ttl, stays } = act {
            return self.acquire(ttl * 1_000, stays);
        }
        let who = who % self.clients.len().max(1);
        let Some(client) = self.clients.get(who).filter(|client| !client.has_left) else { return };
        let Client { session, token, stays, .. } = *client;
        let lock = name("x");
        let outcome = match act {
            Act::Release => return self.release(who, by_session),
            Act::Renew { ttl } if stays || by_session => {
                let ttl_ms = ttl.map(|ttl| ttl * 1_000);
                self.send(None, Command::RenewLevel { lock, token, session, ttl_ms })
            }
            Act::Renew { ttl } => {
                self.send(None, Command::Renew { lock, token, ttl_ms: ttl.map(|ttl| ttl * 1_000) })
            }
            Act::Hold { time } if stays => {
                self.clients[who].has_left = true;
                let later = Command::CloseLater { after_ms: time * 1_000, meta: String::new() };
                self.send(Some(session), later)
            }
            _ => return,
        };
        if let Outcome::Renewed { expires_in_ms, .. } = outcome {
            self.clients[who].promised_ms = self.now_ms + expires_in_ms;
        }
    }

    fn release(&mut self, who: usize, by_session: bool) {
        let (Client { session, token, stays, .. }, lock) = (self.clients.remove(who), name("x"));
        if stays {
            self.send(Some(session), Command::CloseSession);
        } else if by_session {
            self.send(None, Command::ReleaseLevel { lock, token, session });
        } else {
            self.send(None, Command::Release { lock, token: Some(token), owner: None, all: false });
        }
    }
}

fn action_strategy() -> impl Strategy<Value = Act> {
    let time = || prop_oneof![1..5_u64, 1..60_u64];
    prop_oneof![
        3 => (time(), prop::bool::weighted(0.25))
            .prop_map(|(ttl, stays)| Act::Acquire { ttl, stays }),
        2 => prop::option::of(time()).prop_map(|ttl| Act::Renew { ttl }),
        3 => Just(Act::Release),
        1 => time().prop_map(|time| Act::Hold { time }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(2_000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_grant_lasts_for_every_level_and_ends_with_the_last_release(
        steps in prop::collection::vec((0..4_000_u64, 0..8_usize, action_strategy(), any::<bool>()), 1..30),
        all_by_session in any::<Option<bool>>(),
    ) {
        let mut world = World::default();
        for (pause_ms, who, act, by_session) in steps {
            world.now_ms += pause_ms;
            world.perform_action(who, act, all_by_session.unwrap_or(by_session));
            for client in world.clients.iter().filter(|client| client.promised_ms > world.now_ms) {
                let holder = world.machine.validate("x", client.token);
                let until = holder.map(|holder| world.machine.now_ms() + holder.expires_in_ms);
                prop_assert!(until >= Some(client.promised_ms), "{client:?}, held until {until:?}");
            }
        }
        // If some commands release by token and others by session, a level may remain until its
        // lease expires.
        if let Some(by_session) = all_by_session {
            while !world.clients.is_empty() {
                world.release(0, by_session);
            }
            prop_assert_eq!(world.machine.get("x"), None);
        }
    }
}
