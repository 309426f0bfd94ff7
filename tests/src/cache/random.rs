//! Random requests to the backing store. They use few keys, nodes and epochs, so that they often
//! conflict.

use dsync_core::cache::backing::SKIP;
use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, Query, Selector, StoreReply, StoreRequest, WriteId,
    WritePayload, Writer,
};
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::item::{Expiry, Session};
use dsync_core::cache::merge::{Merged, can_merge, is_set_if_absent};
use dsync_core::cache::op::{Action, Bytes, Condition, Key, Op, Value, normalize_tags};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::view::{Member, View, partition_of};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The keys that requests use, deliberately unsorted.
const KEYS: [&str; 7] = ["b", "a", "a:1", "ü", "a:2", "a:10", "\u{10ffff} {x}"];
const NODES: [&str; 2] = ["n1", "n 2"];
const TAGS: [&str; 3] = ["red", "blå", "red:1"];
/// Values that do and do not parse as integers, including edge cases.
const TEXTS: [&str; 14] = [
    "",
    "x",
    "0",
    "7",
    "-12",
    "03",
    "+3",
    "-0",
    " 1",
    "1.0",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "9007199254740993",
];
const INCREMENTS: [i64; 9] =
    [0, 1, -1, 5, i64::MAX, i64::MIN, i64::MIN + 1, 9_007_199_254_740_992, -9_007_199_254_740_992];

/// The current epochs of the backing store, which are needed to generate commands that it accepts.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Epoch of the cache view.
    pub epoch: u64,
    /// The epoch whose writes the store accepts.
    pub serving: u64,
}

/// A generator of requests. The same seed always gives the same sequence.
#[derive(Debug)]
pub struct Random {
    rng: StdRng,
    ids: u128,
    sent: Vec<Command>,
    /// The last load that was claimed.
    load: Option<(Key, u64)>,
}

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().expect("a good name")
}

impl Random {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            ids: u128::from(seed) << 90,
            sent: Vec::new(),
            load: None,
        }
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Returns a random number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.rng.random_range(0..end)
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        let at = self.rng.random_range(0..of.len());
        *of.get(at).expect("below the length")
    }

    /// Returns a random key.
    pub fn key(&mut self) -> Key {
        name(self.pick(&KEYS))
    }

    /// Returns a random request. `version` looks up the current version of a key.
    pub fn next_request(&mut self, now: Now, version: impl Fn(&Key) -> u64) -> StoreRequest {
        match self.below(100) {
            0..=11 => StoreRequest::Look(self.random_query()),
            12..=14 => StoreRequest::Live(self.random_heartbeat()),
            _ => StoreRequest::Do(self.command(now, version)),
        }
    }

    /// Records the reply to a request, so that later requests can use the ticket of a claimed load.
    pub fn record_reply(&mut self, asked: &StoreRequest, reply: &StoreReply) {
        if let StoreRequest::Do(Command::Claim { key, .. }) = asked
            && let StoreReply::Done(CommandResult::Claimed(ticket)) = reply
        {
            self.load = Some((key.clone(), *ticket));
        }
    }

    /// Returns a random request of the kinds that format 3 added.
    pub fn format3_request(&mut self, now: Now, version: impl Fn(&Key) -> u64) -> StoreRequest {
        let key = self.key();
        let (loading, ticket) = self.load.clone().unwrap_or_else(|| (key.clone(), 1));
        let lease_ms = 3_600_000;
        let command = match self.below(24) {
            0 => return StoreRequest::Look(Query::Usage),
            1 => return StoreRequest::Look(Query::Sample(vec![(0, 2), (self.below(4) + 2, 3)])),
            2 => return StoreRequest::Look(Query::Loading(loading)),
            3 => {
                let policy = self.pick(&[Policy::Evict, Policy::Evict, Policy::Refuse]);
                Command::SetPolicy { policy, if_none: policy == Policy::Evict && self.chance(50) }
            }
            4 | 5 => {
                let keys =
                    [key, self.key()].map(|key| (key.clone(), version(&key) + self.below(2)));
                let mut keys = keys.to_vec();
                keys.dedup_by(|a, b| a.0 == b.0);
                Command::Evict { by: self.random_writer(now.serving), keys }
            }
            6..=9 => Command::Claim { key, id: u128::from(self.below(3)), lease_ms },
            10 => Command::RenewLoad { key: loading, ticket, lease_ms: lease_ms * self.below(2) },
            11 => Command::Invalidating(self.random_selector()),
            12 => Command::ClearFence(key),
            13..=16 => {
                let stale_ms = lease_ms * self.below(2);
                let kind = EditKind::Fill { value: self.random_value(), ticket, stale_ms };
                self.random_edit_command(loading, kind, now)
            }
            _ => {
                let kind = match self.below(5) {
                    0 => EditKind::Set(self.random_value()),
                    1 => EditKind::Store(self.random_value()),
                    2 => EditKind::Delete,
                    3 => EditKind::Increment(self.pick(&INCREMENTS)),
                    _ => EditKind::Touch,
                };
                self.random_edit_command(key, kind, now)
            }
        };
        self.sent.push(command.clone());
        StoreRequest::Do(command)
    }

    /// Returns a random request of the kinds that format 4 added. `wall_ms` is the Unix time.
    pub fn format4_request(
        &mut self,
        now: Now,
        wall_ms: u64,
        version: impl Fn(&Key) -> u64,
    ) -> StoreRequest {
        let key = self.key();
        StoreRequest::Do(match self.below(8) {
            0 => {
                let scope = Scope::new(
                    vec![self.random_selector()],
                    self.chance(30).then(|| "a".to_owned()),
                );
                Command::BeginRemoval {
                    id: u64::MAX - self.below(2),
                    by: name(self.pick(&NODES)),
                    scope,
                }
            }
            1 | 2 => Command::EndRemoval(u64::MAX - self.below(2)),
            3 => {
                let edit =
                    Edit { expiry: Expiry::At(wall_ms + 7_200_000), ..Edit::new(EditKind::Touch) };
                let by = self.random_writer(now.serving);
                let id = self.id();
                Command::Write {
                    key,
                    by,
                    id,
                    write: WritePayload::Apply(Op { request: id, action: edit.into() }),
                }
            }
            _ => {
                let up_to = version(&key).saturating_sub(self.below(3));
                let kind = EditKind::Remove { up_to, if_evictable: self.chance(50) };
                self.random_edit_command(key, kind, now)
            }
        })
    }

    fn random_edit_command(&mut self, key: Key, kind: EditKind, now: Now) -> Command {
        let hours = 3_600_000 * (1 + self.below(3));
        let expiries =
            [Expiry::Kept, Expiry::Never, Expiry::After(hours), Expiry::AfterIfNone(hours)];
        let always = Condition::Always;
        let condition = self.pick(&[always, always, always, Condition::Absent, Condition::Present]);
        let fence = self.chance(40).then(|| self.pick(&[9, 10, u64::MAX - 1, u64::MAX]));
        let action = Edit { kind, condition, expiry: self.pick(&expiries), fence }.into();
        let by = self.random_writer(now.serving);
        let id = self.id();
        let earlier =
            if can_merge(&action) && !is_set_if_absent(&action) { self.pick(&[0, 3]) } else { 0 };
        Command::Write {
            key,
            by,
            id,
            write: Merged { op: Op { request: id, action }, earlier }.into(),
        }
    }

    fn random_selector(&mut self) -> Selector {
        match self.below(5) {
            0 | 1 => Selector::Tag(name(self.pick(&TAGS))),
            _ => Selector::Prefix(self.pick(&["", "a", "a:", "ü", "z"]).to_owned()),
        }
    }

    fn epoch_near(&mut self, epoch: u64) -> u64 {
        match self.below(20) {
            0 => epoch + 1,
            1 => epoch.saturating_sub(1),
            _ => epoch,
        }
    }

    fn command(&mut self, now: Now, version: impl Fn(&Key) -> u64) -> Command {
        let told_again = self.sent.len().min(6);
        if told_again > 0 && self.chance(15) {
            let back = self.rng.random_range(0..told_again);
            return self.sent.get(self.sent.len() - 1 - back).expect("one of them").clone();
        }
        let command = match self.below(30) {
            0 => {
                let epoch = self.epoch_near(now.epoch);
                let next = now.epoch + self.below(3);
                Command::Replace { epoch, view: self.random_view(next) }
            }
            1 | 2 => {
                Command::TakeOver { epoch: self.epoch_near(now.epoch), skip: self.version_skip() }
            }
            3 => Command::Fence {
                partition: partition_of(&self.key()),
                node: name(self.pick(&NODES)),
                session: self.random_session(now.serving),
                skip: self.version_skip(),
            },
            _ => {
                let key = self.key();
                let by = self.random_writer(now.serving);
                let id = self.id();
                let version = version(&key);
                Command::Write { key, by, id, write: self.random_write_payload(version) }
            }
        };
        self.sent.push(command.clone());
        command
    }

    fn version_skip(&mut self) -> u64 {
        *[0, 0, 1, SKIP].get(self.rng.random_range(0..4)).expect("one of them")
    }

    fn id(&mut self) -> WriteId {
        self.ids += 1;
        self.ids
    }

    fn random_session(&mut self, serving: u64) -> Session {
        Session { epoch: self.epoch_near(serving), generation: 1 + self.below(4) }
    }

    fn random_writer(&mut self, serving: u64) -> Writer {
        if self.chance(50) {
            return Writer::Home(self.epoch_near(serving));
        }
        Writer::Holder(name(self.pick(&NODES)), self.random_session(serving))
    }

    fn random_write_payload(&mut self, version: u64) -> WritePayload {
        let condition = match self.below(10) {
            0 => Condition::Absent,
            1 => Condition::Present,
            2 => Condition::Version(version),
            3 => Condition::Version(version + 1),
            _ => Condition::Always,
        };
        let ttl_ms = self.chance(30).then(|| 3_600_000 * (1 + self.below(3)));
        let action = match self.below(20) {
            0..=8 => Action::Set { value: self.random_value(), condition, ttl_ms },
            9..=13 => Action::Delete { condition },
            14..=18 => Action::Increment { by: self.pick(&INCREMENTS) },
            _ => {
                return WritePayload::Put {
                    value: self.random_value(),
                    version: version + self.below(4),
                };
            }
        };
        WritePayload::Apply(Op { request: self.ids, action })
    }

    fn random_value(&mut self) -> Value {
        let bytes = match self.below(10) {
            0 => vec![0, 255, 10, 13, 0],
            1 => vec![b'1'; 200],
            _ => self.pick(&TEXTS).as_bytes().to_vec(),
        };
        let count = self.below(3);
        let tags = (0..count).map(|_| name(self.pick(&TAGS))).collect();
        Value { bytes: Bytes::from(bytes), tags: normalize_tags(tags) }
    }

    fn random_member(&mut self) -> Member {
        Member {
            node: name(self.pick(&NODES)),
            incarnation: u64::MAX - self.below(3),
            address: "127.0.0.1:7".to_owned(),
            lease_ms: self.below(5_000),
            writes_back: self.chance(50),
        }
    }

    fn random_view(&mut self, epoch: u64) -> View {
        let members = (0..self.below(3)).map(|_| self.random_member()).collect();
        let silent = (0..self.below(2)).map(|_| self.random_member()).collect();
        View { epoch, run: "r".to_owned(), members, silent, back: self.chance(50) }
    }

    fn random_heartbeat(&mut self) -> HeartbeatRequest {
        HeartbeatRequest {
            member: self.random_member(),
            count: self.below(100),
            leaves: self.chance(20),
        }
    }

    fn random_query(&mut self) -> Query {
        let of = self.random_selector();
        match self.below(5) {
            0 => Query::Size,
            1 => Query::Get(self.key()),
            _ => {
                let after = self.chance(40).then(|| self.key());
                Query::Keys { of, after, limit: u32::try_from(self.below(5)).unwrap_or(1) }
            }
        }
    }
}
