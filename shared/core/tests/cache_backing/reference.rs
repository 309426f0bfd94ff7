//! A simple reference implementation of the backing store's rules, with no regard for speed. It
//! keeps the last write of every key in a list, and derives all results from that list.

use dsync_core::cache::command::{
    Command, CommandResult, KeyView, Query, QueryResult, Selector, Size, WriteId,
};
use dsync_core::cache::item::{Changed, Expiry, Item};
use dsync_core::cache::op::{Key, Outcome, Value};
use dsync_core::migrate::cache::{View, WritePayload, Writer, partition_of};
use dsync_core::protocol::name::Name;

/// The last write of a key, which is kept even if the key was deleted or has expired.
#[derive(Debug, Clone)]
struct Entry {
    key: Key,
    value: Option<Value>,
    version: u64,
    until: Option<u64>,
    last: (WriteId, Option<Outcome>),
    last_at: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Reference {
    pub(crate) view: View,
    pub(crate) serving: u64,
    fences: Vec<(u16, Name, u64)>,
    versions: u64,
    entries: Vec<Entry>,
}

impl Reference {
    fn live(&self, now: u64) -> Vec<&Entry> {
        let live = |one: &&Entry| one.value.is_some() && one.until.is_none_or(|until| until > now);
        let mut entries: Vec<&Entry> = self.entries.iter().filter(live).collect();
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        entries
    }

    fn item(&self, now: u64, key: &Key) -> (Item<Value>, Option<u64>) {
        match self.live(now).into_iter().find(|one| one.key == *key) {
            None => (Item { version: self.versions, value: None }, None),
            Some(one) => (
                Item { version: one.version, value: one.value.clone() },
                one.until.map(|until| until - now),
            ),
        }
    }

    fn may_write(&self, key: &Key, by: &Writer) -> bool {
        match by {
            Writer::Home(epoch) => *epoch == self.serving && self.serving > 0,
            Writer::Holder(node, session) => {
                let fenced = self.fences.iter().any(|(partition, of, generation)| {
                    *partition == partition_of(key)
                        && of == node
                        && *generation >= session.generation
                });
                session.epoch == self.serving && self.serving > 0 && !fenced
            }
        }
    }

    /// Returns the key's entry if `id` is its last write and that write is still remembered.
    fn find_repeated_write(&self, now: u64, key: &Key, id: WriteId) -> Option<&Entry> {
        let one = self.entries.iter().find(|one| one.key == *key)?;
        let known = match &one.value {
            Some(_) => one.until.is_none_or(|until| until > now),
            None => now < one.last_at + 60_000,
        };
        (known && one.last.0 == id).then_some(one)
    }

    pub(crate) fn run(&mut self, now: u64, command: &Command) -> CommandResult {
        match command {
            Command::Write { key, by, id, write } => {
                let outcome = match self.find_repeated_write(now, key, *id) {
                    Some(one) => one.last.1,
                    None if !self.may_write(key, by) => return CommandResult::Fenced,
                    None => self.write(now, key, *id, write),
                };
                let (item, ttl_ms) = self.item(now, key);
                CommandResult::Written { item, outcome, ttl_ms }
            }
            Command::Fence { partition, node, session, skip } => {
                let is = session.epoch == self.serving && self.serving > 0;
                if is {
                    let same = |one: &&(u16, Name, u64)| (one.0, &one.1) == (*partition, node);
                    let known = self.fences.iter().filter(same).map(|one| one.2).max();
                    if known.is_none_or(|known| known < session.generation) {
                        self.versions += skip;
                    }
                    self.fences.push((*partition, node.clone(), session.generation));
                }
                CommandResult::Is(is)
            }
            Command::Replace { epoch, view } => {
                let is = self.view.epoch == *epoch && view.epoch > *epoch;
                if is {
                    self.view = view.clone();
                }
                CommandResult::Is(is)
            }
            Command::TakeOver { epoch, skip } => {
                if *epoch != self.view.epoch {
                    return CommandResult::Is(false);
                }
                if *epoch > self.serving {
                    self.versions += skip;
                    self.fences.clear();
                }
                self.serving = *epoch;
                CommandResult::Is(true)
            }
            other => panic!("{other:?} is compared with Redis instead"),
        }
    }

    fn write(&mut self, now: u64, key: &Key, id: WriteId, write: &WritePayload) -> Option<Outcome> {
        let (item, ttl) = self.item(now, key);
        let (value, version, until, outcome) = match write {
            WritePayload::Put { value, version } => (Some(value.clone()), *version, None, None),
            WritePayload::Merged(_) => panic!("it is compared with single writes instead"),
            WritePayload::Apply(op) => {
                let (changed, outcome) = op.action.edit().apply(&item);
                let kept = ttl.map(|ms| now + ms);
                let until = match op.action.edit().expiry {
                    Expiry::Kept => kept,
                    Expiry::Never => None,
                    Expiry::At(_) => panic!("it is compared with Redis instead"),
                    Expiry::After(ms) => Some(now + ms),
                    Expiry::AfterIfNone(ms) => kept.or(Some(now + ms)),
                };
                let next = self.versions + 1;
                match changed {
                    // This write is safe to execute again, so the previous write stays remembered.
                    Changed::Not => return Some(outcome),
                    Changed::To(value) => (Some(value), next, until, Some(outcome)),
                    Changed::Gone => (None, next, None, Some(outcome)),
                }
            }
        };
        self.versions = self.versions.max(version);
        self.entries.retain(|one| one.key != *key);
        let key = key.clone();
        self.entries.push(Entry { key, value, version, until, last: (id, outcome), last_at: now });
        outcome
    }

    pub(crate) fn run_query(&self, now: u64, query: &Query) -> QueryResult {
        match query {
            Query::Get(key) => {
                let (item, ttl_ms) = self.item(now, key);
                QueryResult::Item { item, ttl_ms, versions: self.versions }
            }
            Query::Size => {
                let keys = u64::try_from(self.live(now).len()).unwrap();
                QueryResult::Size(Size { keys, ..Size::default() })
            }
            Query::Keys { of, after, limit } => {
                let of_them = |one: &Entry| match of {
                    Selector::Prefix(prefix) => one.key.as_str().starts_with(prefix.as_str()),
                    Selector::Tag(tag) => one.value.as_ref().unwrap().tags.contains(tag),
                };
                let behind = |one: &Entry| after.as_ref().is_none_or(|after| one.key > *after);
                let view = |one: &Entry| KeyView {
                    collection: None,
                    key: one.key.clone(),
                    version: one.version,
                    bytes: u64::try_from(one.value.as_ref().unwrap().bytes.as_slice().len())
                        .unwrap(),
                    ttl_ms: one.until.map(|until| until - now),
                    tags: one.value.as_ref().unwrap().tags.clone(),
                };
                let live = self.live(now).into_iter();
                let mut keys: Vec<KeyView> =
                    live.filter(|one| of_them(one) && behind(one)).map(view).collect();
                let limit = usize::try_from(*limit).unwrap().max(1);
                let more = keys.len() > limit;
                keys.truncate(limit);
                QueryResult::Keys { keys, more }
            }
            other => panic!("{other:?} is compared with Redis instead"),
        }
    }
}
