//! Snapshots of the state: equal states give equal bytes.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::ser::{self, SerializeTuple as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::deadlines::{Deadline, Deadlines};
use super::machine::LockMachine;
use super::nested_owners::{Nesting, NestingIndex};
use super::notes::GrantStarts;
use super::state::{Session, State};
use crate::compat::format::Format;
use crate::compat::record::{self, Appendix};
use crate::migrate::Replay;
use crate::migrate::lock::Format3;
use crate::protocol::fault::{Code, Fault};

/// The highest version of the snapshot format.
pub const SNAPSHOT_VERSION: u16 = 5;

/// The state at one log index.
///
/// Canonical: machines with the same state have snapshots with the same bytes, so nodes can compare
/// hashes. Derived data is not included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub(super) version: u16,
    pub(super) state: State,
}

/// A frozen copy of the state, to be serialised while the machine continues. Creating it copies
/// nothing.
#[derive(Debug)]
pub struct Frozen(Snapshot);

impl Serialize for Frozen {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(to)
    }
}

/// Serializes a tuple of the version, the state, and the parts that later versions added: two since
/// version 2, one more since version 3, and the optional fields of the records since version 4.
impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let State { history, nesting, .. } = &self.state;
        let mut parts = to.serialize_tuple(match self.version {
            1 => 2,
            2 => 4,
            3 => 5,
            _ => 6,
        })?;
        parts.serialize_element(&self.version)?;
        parts.serialize_element(&self.state)?;
        if self.version > 1 {
            parts.serialize_element(history)?;
            parts.serialize_element(nesting)?;
        }
        if self.version > 2 {
            parts.serialize_element(&history.restored_from)?;
        }
        if self.version == 4 {
            parts.serialize_element(&Format3::from_state(&self.state))?;
        } else if self.version > 4 {
            parts.serialize_element(
                &encode_optional_fields(&self.state).map_err(ser::Error::custom)?,
            )?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(6, Parts)
    }
}

struct Parts;

impl<'de> Visitor<'de> for Parts {
    type Value = Snapshot;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a snapshot of the locks")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Snapshot, A::Error> {
        let missing = |part| de::Error::invalid_length(part, &self);
        let version: u16 = parts.next_element()?.ok_or_else(|| missing(0))?;
        let mut state: State = parts.next_element()?.ok_or_else(|| missing(1))?;
        // The remaining parts of a newer version cannot be read. `restore` rejects such a snapshot
        // by its version number.
        if matches!(version, 2..=5) {
            state.history = parts.next_element()?.ok_or_else(|| missing(2))?;
            state.nesting = parts.next_element()?.ok_or_else(|| missing(3))?;
        }
        if matches!(version, 3..=5) {
            state.history.restored_from = parts.next_element()?.ok_or_else(|| missing(4))?;
        }
        if version == 4 {
            let additions: Format3 = parts.next_element()?.ok_or_else(|| missing(5))?;
            additions.restore_fields_into(&mut state);
        } else if version == 5 {
            let appendices = parts.next_element()?.ok_or_else(|| missing(5))?;
            restore_optional_fields(&mut state, appendices).map_err(de::Error::custom)?;
        } else {
            state.infer_renewers();
        }
        Ok(Snapshot { version, state })
    }
}

fn encode_optional_fields(state: &State) -> record::Result<[Appendix; 5]> {
    Ok([
        Appendix::from_records([state])?,
        Appendix::from_records(state.sessions.values())?,
        Appendix::from_records(state.nesting.values())?,
        Appendix::from_records(state.locks.values().flat_map(|lock| lock.holders.values()))?,
        Appendix::from_records(state.tickets.values())?,
    ])
}

fn restore_optional_fields(state: &mut State, appendices: [Appendix; 5]) -> record::Result<()> {
    let [own, sessions, nesting, grants, tickets] = appendices;
    own.restore_into([&mut *state])?;
    sessions.restore_into(state.sessions.values_mut())?;
    nesting.restore_into(state.nesting.values_mut())?;
    grants.restore_into(state.locks.values_mut().flat_map(|lock| lock.holders.values_mut()))?;
    tickets.restore_into(state.tickets.values_mut())
}

/// Returns the highest snapshot version that `format` supports.
fn latest_version(format: Format) -> u16 {
    let versions = [(Replay::Records, 5), (Replay::Levels, 4), (Replay::LockHistory, 3)];
    versions.into_iter().find(|(rule, _)| format.has(*rule)).map_or(1, |(_, version)| version)
}

impl Snapshot {
    /// Creates a snapshot of `state`, using the lowest version that can represent it.
    pub(super) fn from_state(format: Format, state: State) -> Self {
        let version = match latest_version(format) {
            3 if state.history.restored_from.is_empty() => 2,
            latest => latest,
        };
        Self { version, state }
    }
}

impl LockMachine {
    /// Returns a snapshot of the current state. Equal states give equal snapshots.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::from_state(self.format, self.state.without_derived_data())
    }

    /// Freezes the current state for serialisation, with the same bytes as a
    /// [`snapshot`](Self::snapshot).
    pub fn frozen(&self) -> Frozen {
        Frozen(Snapshot::from_state(self.format, self.state.frozen()))
    }

    /// Returns a snapshot for a backup at cluster time `now_ms`. The time since the last entry
    /// counts as elapsed.
    pub fn backup(&self, now_ms: u64) -> Frozen {
        let state = State { now_ms: self.state.now_ms.max(now_ms), ..self.state.frozen() };
        Frozen(Snapshot::from_state(self.format, state))
    }

    /// Returns the highest version of snapshots in the active format.
    pub(super) fn latest_version(&self) -> u16 {
        latest_version(self.format)
    }

    /// Creates a machine from a snapshot.
    ///
    /// # Errors
    /// Returns `Incompatible` for an unsupported version, and `Internal` for an inconsistent state.
    /// The message describes the problem.
    pub fn restore(snapshot: Snapshot) -> Result<Self, Fault> {
        let Snapshot { version, state } = snapshot;
        if !(1..=SNAPSHOT_VERSION).contains(&version) {
            let message = format!(
                "the lock snapshot has format {version}, this program supports 1 to \
                 {SNAPSHOT_VERSION}"
            );
            return Err(Fault::new(Code::Incompatible, message)
                .hint("use a snapshot from this version of dsd, or run the version that made it"));
        }
        check_consistency(&state)?;
        let mut machine = Self { state, ..Self::default() };
        machine.reindex();
        Ok(machine)
    }

    /// Rebuilds the indexes, deadlines and counters that snapshots do not contain.
    pub(super) fn reindex(&mut self) {
        let mut deadlines = Deadlines::default();
        self.awaited.clear();
        self.reentering.clear();
        self.grant_starts = GrantStarts::default();
        self.tracked_bytes = self.state.sessions.values().map(Session::memory).sum();
        self.state.remembered.reindex();
        for (id, session) in &self.state.sessions {
            deadlines.add(session.expires_at_ms, Deadline::Session(*id));
        }
        for (id, lease) in &self.state.waiting_leases {
            deadlines.add(lease.until_ms, Deadline::WaitingLease(*id));
        }
        for (name, lock) in self.state.locks.iter_mut() {
            for (token, held) in &lock.holders {
                self.tracked_bytes += held.memory(name);
                self.grant_starts.add(&held.note);
                lock.occupancy.add(held.mode);
                if let Some(until) = held.hold_until_ms {
                    deadlines.add(until, Deadline::Hold(name.clone(), *token));
                }
                if let Some(wound) = &held.wound {
                    deadlines.add(wound.until_ms, Deadline::Wound(name.clone(), *token));
                }
                if let Some(session) = self.state.sessions.get_mut(&held.session) {
                    session.record_grant(&held.owner, name, *token);
                }
            }
            for (token, lost) in &lock.lost {
                lock.occupancy.add(lost.mode);
                deadlines.add(lost.until_ms, Deadline::Delay(name.clone(), *token));
            }
            let users = lock.holders.values().map(|h| h.mode);
            let users: Vec<_> = users.chain(lock.lost.values().map(|l| l.mode)).collect();
            for mode in users {
                lock.add_permit_user(mode);
            }
            self.grants += lock.holders.len();
            lock.recompute_compatible_prefix();
        }
        self.deadlines = deadlines;
        self.nested = NestingIndex::from_sessions(&self.state.nesting, self.format);
        let tickets = std::mem::take(&mut self.state.tickets);
        for (id, ticket) in &tickets {
            self.index_ticket(*id, ticket);
        }
        self.state.tickets = tickets;
    }
}

/// Checks that all references between the objects in a restored state are valid.
fn check_consistency(state: &State) -> Result<(), Fault> {
    let wrong = |what: String| {
        Fault::new(Code::Internal, format!("the lock snapshot is inconsistent: {what}"))
            .hint("use another snapshot; this one was changed, or comes from a faulty node")
    };
    let mut owners = BTreeMap::new();
    for (name, lock) in &state.locks {
        for (token, held) in &lock.holders {
            if !state.sessions.contains_key(&held.session) {
                let session = held.session.0;
                return Err(wrong(format!(
                    "lock {name} is held by session {session}, which does not exist"
                )));
            }
            if *token > state.last_token {
                return Err(wrong(format!("token {} was never issued", token.0)));
            }
            if owners.insert((held.session, &held.owner, name), token).is_some() {
                return Err(wrong(format!("{} holds lock {name} twice", held.owner)));
            }
        }
    }
    let mut waiting = BTreeMap::new();
    for (id, ticket) in &state.tickets {
        if !state.sessions.contains_key(&ticket.session) || *id > state.last_ticket {
            return Err(wrong(format!("ticket {} has no session", id.0)));
        }
        if waiting.insert((ticket.session, &ticket.owner), id).is_some() {
            return Err(wrong(format!("{} has two waiting requests", ticket.owner)));
        }
        let has_required_grant = |w: &super::state::TicketLock| {
            w.status.is_ordinary()
                || state.nesting.get(&ticket.session).is_some_and(Nesting::has_ancestors)
                || owners.contains_key(&(ticket.session, &ticket.owner, &w.want.lock))
        };
        if !ticket.wants.iter().all(has_required_grant) {
            return Err(wrong(format!("ticket {} refers to a grant that does not exist", id.0)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::tree::Tree;
    use crate::lock::state::TicketStatus;
    use crate::lock::{
        Acquire, Batch, Command, LockSpec, Mode, Outcome, Request, RequestKey, Requester,
        SessionId, Settings, Token,
    };
    use crate::protocol::name::Name;
    use crate::raft::LogPosition;

    /// Returns a machine with one session, in which one owner holds `x` and another waits for it.
    fn machine_with_holder_and_waiter() -> LockMachine {
        let name = |text| Name::parse("name", text).unwrap();
        let acquire = |owner| {
            Command::from(Acquire {
                wait_ms: 1_000,
                ..Acquire::new(
                    vec![LockSpec { lock: name("x"), mode: Mode::Exclusive }],
                    Requester::Owner { owner: name(owner), age: 0 },
                )
            })
        };
        let open = Command::OpenSession {
            ttl_ms: 15_000,
            owner: name("ci"),
            meta: String::new(),
            ephemeral: false,
        };
        let key = |seq| RequestKey::Session { session: SessionId(1), seq };
        let requests = vec![(RequestKey::Detached(1), open), (key(1), acquire("a"))];
        let requests = requests.into_iter().chain([(key(2), acquire("b"))]);
        let requests =
            requests.map(|(key, command)| Request { key, first_outstanding: 0, command }).collect();
        let mut machine = LockMachine::new();
        let at = LogPosition { index: 1, term: 1, t_ms: 0 };
        machine.apply(at, &Batch { requests, ..Batch::default() });
        machine
    }

    #[test]
    fn freezing_shares_the_state_without_copying() {
        let machine = machine_with_holder_and_waiter();
        let here = &machine.state;
        let Frozen(frozen) = machine.frozen();
        assert!(frozen.state.locks.is_shared_with(&here.locks));
        assert!(frozen.state.sessions.is_shared_with(&here.sessions));
        assert!(frozen.state.tickets.is_shared_with(&here.tickets));
        assert!(frozen.state.remembered.is_shared_with(&here.remembered));
    }

    #[test]
    fn unsupported_snapshot_version_is_refused() {
        let mut snapshot = machine_with_holder_and_waiter().snapshot();
        snapshot.version = SNAPSHOT_VERSION + 1;
        let fault = LockMachine::restore(snapshot).unwrap_err();
        assert_eq!(fault.code, Code::Incompatible);
        assert_eq!(fault.message, "the lock snapshot has format 6, this program supports 1 to 5");
    }

    #[test]
    fn inconsistent_snapshot_is_refused() {
        type Harm = fn(&mut State);
        let harms: [(Harm, &str); 4] = [
            (|state| state.sessions = Tree::default(), "held by session 1, which does not exist"),
            (|state| state.last_token = Token(0), "never issued"),
            (|state| state.last_ticket.0 = 0, "has no session"),
            (
                |state| {
                    let ticket = state.tickets.values_mut().next().unwrap();
                    ticket.wants[0].status = TicketStatus::Held;
                },
                "refers to a grant",
            ),
        ];
        for (harm, what) in harms {
            let mut snapshot = machine_with_holder_and_waiter().snapshot();
            harm(&mut snapshot.state);
            let fault = LockMachine::restore(snapshot).unwrap_err();
            assert!(fault.code == Code::Internal && fault.message.contains(what), "{fault}");
        }
        assert_eq!(
            LockMachine::restore(machine_with_holder_and_waiter().snapshot()),
            Ok(machine_with_holder_and_waiter())
        );
    }

    /// Opens a session and acquires a lock in it. Returns the session and the token.
    fn grant(machine: &mut LockMachine, index: u64, key: u128) -> (SessionId, Token) {
        let owner = Name::parse("owner", "o").unwrap();
        let mut execute_command = |index: u64, key, command| {
            let request = Request { key, first_outstanding: 0, command };
            let settings = Settings::default();
            let batch = Batch { settings, requests: vec![request], ..Batch::default() };
            machine.apply(LogPosition { index, term: 1, t_ms: index }, &batch).outcomes.remove(0)
        };
        let open = Command::OpenSession {
            ttl_ms: 15_000,
            owner: owner.clone(),
            meta: String::new(),
            ephemeral: false,
        };
        let opened = execute_command(index, RequestKey::Detached(key), open);
        let Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        let lock = Name::parse("lock", &format!("l{key}")).unwrap();
        let acquire = Command::from(Acquire::new(
            vec![LockSpec { lock, mode: Mode::Exclusive }],
            Requester::Owner { owner, age: 0 },
        ));
        let granted = execute_command(index + 1, RequestKey::Session { session, seq: 1 }, acquire);
        let Outcome::Granted(grants) = granted else { panic!("{granted:?}") };
        (session, grants[0].token)
    }

    #[test]
    fn repeated_restores_never_reuse_tokens_or_session_ids() {
        let mut machine = LockMachine::new();
        let mut given = vec![grant(&mut machine, 1, 1)];
        let backup = machine.snapshot();
        for round in 1..4 {
            given.push(grant(&mut machine, round * 10, u128::from(round) + 1));
            let restored = backup.clone().restored_from_backup(&machine, 0).unwrap();
            machine = LockMachine::restore(restored).unwrap();
            given.push(grant(&mut machine, round * 10 + 5, u128::from(round) + 100));
        }
        assert!(given.windows(2).all(|w| w[0].0 < w[1].0 && w[0].1 < w[1].1), "{given:?}");
    }
}
