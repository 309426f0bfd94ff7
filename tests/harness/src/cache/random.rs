//! Random commands for the cache's store. They use few keys, so that they often conflict.

use dsync_core::cache::command::{Command, CommandResult, Selector, Task};
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Bytes, Condition, Key, Op, Value, normalize_tags};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The keys that requests use, deliberately unsorted.
const KEYS: [&str; 7] = ["b", "a", "a:1", "ü", "a:2", "a:10", "\u{10ffff} {x}"];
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
const HOUR_MS: u64 = 3_600_000;

/// A generator of commands. The same seed always gives the same sequence.
#[derive(Debug)]
pub struct Random {
    rng: StdRng,
    ids: u128,
    /// The last load that was claimed.
    load: Option<(Key, u64)>,
}

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().expect("a good name")
}

impl Random {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), ids: u128::from(seed) << 90, load: None }
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Returns a random number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.rng.random_range(0..end)
    }

    /// Returns a random element.
    pub(crate) fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        let at = self.rng.random_range(0..of.len());
        *of.get(at).expect("below the length")
    }

    /// Returns a random key.
    pub fn key(&mut self) -> Key {
        name(self.pick(&KEYS))
    }

    /// Returns a random task about the policy, evictions, loads or fences. `version` looks up the
    /// current version of a key.
    pub fn task(&mut self, version: impl Fn(&Key) -> u64) -> Task {
        let key = self.key();
        match self.below(9) {
            0 => {
                let policy = self.pick(&[Policy::Evict, Policy::Evict, Policy::Refuse]);
                let if_none = policy == Policy::Evict && self.chance(50);
                Task::Log(Command::SetPolicy { policy, if_none })
            }
            1 | 2 => {
                let keys =
                    [key, self.key()].map(|key| (key.clone(), version(&key) + self.below(2)));
                let mut keys = keys.to_vec();
                keys.dedup_by(|a, b| a.0 == b.0);
                Task::Evict(keys)
            }
            3..=6 => Task::Claim { key, id: u128::from(self.below(3)), lease_ms: HOUR_MS },
            7 => {
                let (key, ticket) = self.load.clone().unwrap_or((key, 1));
                Task::RenewLoad { key, ticket, lease_ms: HOUR_MS * self.below(2) }
            }
            _ => Task::ClearFence(key),
        }
    }

    /// Records the result of a task, so that later ones can use the ticket of a claimed load.
    pub fn record_result(&mut self, task: &Task, result: &CommandResult) {
        if let (Task::Claim { key, .. }, CommandResult::Claimed(ticket)) = (task, result) {
            self.load = Some((key.clone(), *ticket));
        }
    }

    /// Returns a random change of a key. `wall_ms` is the Unix time.
    pub fn change(&mut self, wall_ms: u64, version: impl Fn(&Key) -> u64) -> (Key, Op) {
        let mut key = self.key();
        let action = match self.below(10) {
            0..=4 => self.action(version(&key)),
            5 => {
                let (loading, ticket) = self.load.clone().unwrap_or((key, 1));
                key = loading;
                let stale_ms = HOUR_MS * self.below(2);
                let kind = EditKind::Fill { value: self.random_value(), ticket, stale_ms };
                self.random_edit(kind, wall_ms)
            }
            _ => {
                let kind = self.random_edit_kind(version(&key));
                self.random_edit(kind, wall_ms)
            }
        };
        (key, self.op(action))
    }

    /// Returns an operation with a new request id.
    pub fn op(&mut self, action: Action) -> Op {
        self.ids += 1;
        Op { request: self.ids, action }
    }

    /// Returns a random action that every format knows, for a key that has `version`.
    pub fn action(&mut self, version: u64) -> Action {
        let condition = match self.below(10) {
            0 => Condition::Absent,
            1 => Condition::Present,
            2 => Condition::Version(version),
            3 => Condition::Version(version + 1),
            _ => Condition::Always,
        };
        let ttl_ms = self.chance(30).then(|| HOUR_MS * (1 + self.below(3)));
        match self.below(4) {
            0 | 1 => Action::Set { value: self.random_value(), condition, ttl_ms },
            2 => Action::Delete { condition },
            _ => Action::Increment { by: self.pick(&INCREMENTS) },
        }
    }

    /// Returns a random prefix or tag.
    pub fn selector(&mut self) -> Selector {
        match self.below(5) {
            0 | 1 => Selector::Tag(name(self.pick(&TAGS))),
            _ => Selector::Prefix(self.pick(&["", "a", "a:", "ü", "z"]).to_owned()),
        }
    }

    fn random_edit_kind(&mut self, version: u64) -> EditKind {
        match self.below(6) {
            0 => EditKind::Set(self.random_value()),
            1 => EditKind::Store(self.random_value()),
            2 => EditKind::Delete,
            3 => EditKind::Increment(self.pick(&INCREMENTS)),
            4 => {
                let up_to = version.saturating_sub(self.below(3));
                EditKind::Remove { up_to, if_evictable: self.chance(50) }
            }
            _ => EditKind::Touch,
        }
    }

    fn random_edit(&mut self, kind: EditKind, wall_ms: u64) -> Action {
        let hours = HOUR_MS * (1 + self.below(3));
        let expiries = [
            Expiry::Kept,
            Expiry::Never,
            Expiry::After(hours),
            Expiry::AfterIfNone(hours),
            Expiry::At(wall_ms + hours),
        ];
        let always = Condition::Always;
        let condition = self.pick(&[always, always, always, Condition::Absent, Condition::Present]);
        let fence = self.chance(40).then(|| self.pick(&[9, 10, u64::MAX - 1, u64::MAX]));
        Edit { kind, condition, expiry: self.pick(&expiries), fence }.into()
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
}
