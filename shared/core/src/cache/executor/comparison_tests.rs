//! Compares the executor with the frozen machine of format 6 on random writes.
//!
//! They differ on purpose in eviction, late writes, remembered request ids, `WATCH` and `MSETNX`,
//! so no write here depends on those. Their versions differ too, because each command of a transaction now takes one.

use crate::cache::command::{Command, CommandResult, Selector, Task};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::Policy;
use crate::cache::item::Expiry;
use crate::cache::op::{Bytes, Condition, Op, Outcome, Tag, Value};
use crate::cache::removal::Scope;
use crate::cache::stream::{BatchResult, Request, SenderId, Write, WriteBatch, WriteResult};
use crate::cache::testing::{Cache, key, multi};
use crate::cache::uses::hash_of;
use crate::compat::format::Format;
use crate::migrate::cache::ordered::{self, End, IfTtl, SetReply, Step, StepResult, When};
use crate::protocol::name::Name;

const KEYS: [&str; 4] = ["a", "b", "c", "fenced"];

struct Comparison {
    old: Cache,
    new: Cache,
    seed: u64,
    draws: u64,
}

fn tag() -> Tag {
    Tag::parse("tag", "t").unwrap()
}

impl Comparison {
    fn new(seed: u64) -> Self {
        let policy = if seed.is_multiple_of(2) { Policy::Evict } else { Policy::Refuse };
        let (mut old, new) = (Cache::new(policy, 0), Cache::new(policy, 0));
        old.machine.set_format(Format(6));
        Self { old, new, seed, draws: 0 }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.draws += 1;
        (hash_of(self.seed, &self.draws) >> 8) % end
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        let at = self.below(all.len().try_into().unwrap());
        all[usize::try_from(at).unwrap()].clone()
    }

    /// Returns a command as the words after its name and key, and as the step that format 6 logged.
    fn command(&mut self) -> (&'static str, String, Step) {
        let text = self.pick(&["1", "27", "x", "9223372036854775807"]);
        let value = || Bytes::from(text.as_bytes());
        let ms = self.pick(&[30, 100, 5_000]);
        let at = i64::try_from(self.new.input.now_ms).unwrap() + ms;
        let set = |option: &str, when, end, reply| {
            ("set", format!("{text} {option}"), Step::Set(value(), when, end, reply))
        };
        let expire = |option, conditions| {
            ("pexpire", format!("{ms} {option}"), Step::Expire(End::In(ms), conditions))
        };
        let bare = |name, step| (name, String::new(), step);
        let plain = [
            set("", When::Always, End::Never, SetReply::Status),
            set(&format!("px {ms}"), When::Always, End::In(ms), SetReply::Status),
            ("append", text.to_owned(), Step::Append(value())),
            bare("del", Step::Delete(When::Always)),
            bare("get", Step::Get),
        ];
        if self.below(4) == 0 {
            return self.pick(&plain);
        }
        self.pick(&[
            set("nx", When::Absent, End::Never, SetReply::Status),
            set("xx get", When::Present, End::Never, SetReply::Previous),
            set("keepttl", When::Always, End::Kept, SetReply::Status),
            set(&format!("pxat {at}"), When::Always, End::At(at), SetReply::Status),
            set("ifeq 1", When::Equal(b"1"[..].into()), End::Never, SetReply::Status),
            set("ifne 1", When::Different(b"1"[..].into()), End::Never, SetReply::Status),
            (
                "setnx",
                text.to_owned(),
                Step::Set(value(), When::Absent, End::Never, SetReply::Number),
            ),
            (
                "getset",
                text.to_owned(),
                Step::Set(value(), When::Always, End::Never, SetReply::Previous),
            ),
            ("delex", format!("ifeq {text}"), Step::Delete(When::Equal(value()))),
            ("getex", format!("px {ms}"), Step::GetAndExpire(End::In(ms))),
            ("getex", "persist".to_owned(), Step::GetAndExpire(End::Never)),
            ("incrbyfloat", "0.5".to_owned(), Step::AddFloat(0.5_f64.to_bits())),
            ("setrange", format!("3 {text}"), Step::Overwrite(3, value())),
            ("getrange", "1 -2".to_owned(), Step::Range(1, -2)),
            ("pexpireat", at.to_string(), Step::Expire(End::At(at), Vec::new())),
            ("pexpire", "0".to_owned(), Step::Expire(End::In(0), Vec::new())),
            expire("", Vec::new()),
            expire("nx", vec![IfTtl::None]),
            expire("xx gt", vec![IfTtl::Some, IfTtl::Shorter]),
            expire("lt", vec![IfTtl::Longer]),
            bare("incr", Step::Add(1)),
            bare("decr", Step::Add(-1)),
            bare("getdel", Step::Take),
            bare("persist", Step::Persist),
            bare("exists", Step::Exists),
            bare("strlen", Step::Length),
            bare("type", Step::Type),
            bare("ttl", Step::TimeLeft(1_000)),
            bare("pexpiretime", Step::EndTime(1)),
        ])
    }

    fn transaction(&mut self) -> (String, ordered::Write, Write) {
        let count = self.pick(&[1, 1, 2, 4]);
        let (mut lines, mut steps) = (Vec::new(), Vec::new());
        for _ in 0..count {
            // Format 6 did not extend a fence if a transaction created its key and deleted it again.
            let name = self.pick(if count == 1 { &KEYS } else { &KEYS[..3] });
            let (command, arguments, step) = self.command();
            lines.push(format!("{command} {name} {arguments}").trim_end().to_owned());
            steps.push((key(name), step));
        }
        let old = ordered::Write::Transaction(ordered::Transaction { steps, watched: None });
        (lines.join("; "), old, multi(&lines))
    }

    fn change(&mut self) -> (String, ordered::Write, Write) {
        let name = self.pick(&KEYS);
        // The sweep now follows the writes, so a removal can extend the fence of an expired key.
        let tags =
            self.pick(&[None, Some(tag())]).filter(|_| name != "fenced").into_iter().collect();
        let value = Value { bytes: self.pick(&["5", "y"]).as_bytes().into(), tags };
        let kinds =
            [EditKind::Set(value), EditKind::Delete, EditKind::Increment(3), EditKind::Touch];
        let mut edit = Edit::new(self.pick(&kinds));
        edit.condition = self.pick(&[
            Condition::Always,
            Condition::Always,
            Condition::Absent,
            Condition::Present,
        ]);
        if !edit.deletes() {
            edit.expiry = self.pick(&[edit.expiry, Expiry::After(100), Expiry::AfterIfNone(50)]);
        }
        edit.fence = self.pick(&[None, None, Some(1), Some(2)]).filter(|_| name == "fenced");
        let op = Op { request: self.draws.into(), action: edit.clone().into() };
        let new = self.new.change(name, op.request, op.action.clone());
        (format!("{name}: {edit:?}"), ordered::Write::Change(key(name), op), new)
    }

    fn removal(&mut self) -> (String, ordered::Write, Write) {
        let selector = self.pick(&[Selector::Prefix("a".to_owned()), Selector::Tag(tag())]);
        let (id, by) = (self.draws, Name::parse("node", "n").unwrap());
        let (scope, is_counted) = (Scope::new(vec![selector], None), true);
        let old = ordered::Write::Remove { id, by: by.clone(), scope: scope.clone(), is_counted };
        (format!("remove {scope:?}"), old, Write::Remove { id, by, scope, is_counted })
    }

    /// Runs one random write on both machines. Returns its description, and whether the results
    /// are the same.
    fn step(&mut self) -> (String, bool) {
        let (elapsed_ms, elections) = (self.pick(&[0, 1, 1, 40]), u64::from(self.below(30) == 0));
        for cache in [&mut self.old, &mut self.new] {
            cache.wait(elapsed_ms);
            cache.input.term += elections;
        }
        let (text, old, new) = match self.below(20) {
            0 => self.removal(),
            1..=5 => self.change(),
            _ => self.transaction(),
        };
        let sender = SenderId { node: 1 + self.below(2), incarnation: 1 };
        let (number, received_ms) = (self.draws, self.new.input.now_ms);

        let requests =
            vec![ordered::Request { age_ms: 0, late: None, reply_bytes: 0, writes: vec![old] }];
        let batch = ordered::WriteBatch { sender, number, received_ms, requests };
        let old = self.old.apply(vec![Command::Batch(batch)]).remove(0);
        let CommandResult::Batch(ordered::BatchResult::Done { results: old, .. }) = old else {
            panic!("{old:?}")
        };

        let requests = vec![Request { age_ms: 0, late: None, reply_bytes: 0, writes: vec![new] }];
        let new =
            self.new.execute(Task::Write(WriteBatch { sender, number, received_ms, requests }));
        let CommandResult::Executed(BatchResult::Done { results: new, .. }) = new else {
            panic!("{new:?}")
        };
        let (old, new) = (&old[0][0], new.decode().unwrap().remove(0).remove(0));
        let text = format!("node {}: {text} => {old:?}, {new:?}", sender.node);
        (text, is_same_result(old, new))
    }
}

fn is_same_result(old: &ordered::WriteResult, new: WriteResult) -> bool {
    use ordered::WriteResult as Old;
    match (old, new) {
        (Old::Steps(old), WriteResult::Replies(new)) => {
            *old == new.into_iter().map(StepResult::from).collect::<Vec<_>>()
        }
        (Old::Changed(Outcome::Unmet(old), _), WriteResult::Changed(Outcome::Unmet(new), _)) => {
            old.is_some() == new.is_some()
        }
        (Old::Changed(old, _), WriteResult::Changed(new, _)) => *old == new,
        (Old::Removed(_), WriteResult::Hidden) => true,
        _ => false,
    }
}

/// Returns the writes of a seed up to the first difference, if there is one.
fn history_of_difference(seed: u64) -> Option<Vec<String>> {
    let mut both = Comparison::new(seed);
    let mut history = vec![format!("seed {seed}")];
    for _ in 0..60 {
        let (text, is_same) = both.step();
        history.push(text);
        let [old, new] = [&both.old, &both.new].map(|Cache { machine, input, .. }| {
            KEYS.map(|name| {
                let held = machine.held(input.now_ms, &key(name));
                let value = held.value.map(|it| (it.bytes.as_slice().to_vec(), it.tags));
                (value, held.ttl_ms, held.moment, machine.marks.get(input.now_ms, &key(name)))
            })
        });
        if !is_same || old != new {
            let differing = old.iter().zip(&new).filter(|(old, new)| old != new);
            history.extend(differing.map(|(old, new)| format!("old {old:?}, new {new:?}")));
            return Some(history);
        }
    }
    None
}

#[test]
fn random_writes_have_the_same_replies_and_values_as_in_format_6() {
    let mut histories: Vec<_> = (0..500).filter_map(history_of_difference).collect();
    histories.sort_by_key(Vec::len);
    let count = histories.len();
    histories.truncate(3);
    assert!(count == 0, "{count} seeds differ, and the shortest are {histories:#?}");
}
