//! Runs real scripts in the cache's executor, in situations that real nodes cannot be timed into.

use dsync_core::cache::command::{Command, CommandResult, Task};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::executor::{Input, Pace, Source, execute_with_scripts};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::stream::{
    BatchResult, Outbox, Refusal, SenderId, Transaction, Write, WriteResult,
};
use dsync_core::raft::LogPosition;
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::Reply;

use super::Pool;

const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";
const EXTEND: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then \
    return redis.call('set', KEYS[1], ARGV[1], 'px', 9000) end";
const INCREMENT: &str = "return redis.call('incr', KEYS[1])";

struct Cache {
    machine: BackingMachine,
    outbox: Outbox,
    pool: Pool,
}

fn write(words: &[&str]) -> Vec<Write> {
    let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
    vec![Write::Transaction(Transaction::new([Call::new(0, &words)]))]
}

fn replied(reply: Reply) -> WriteResult {
    WriteResult::Replies(vec![reply])
}

impl Cache {
    fn new() -> Self {
        let outbox = Outbox::new(SenderId { node: 1, incarnation: 1 });
        let mut cache = Self { machine: BackingMachine::new(), outbox, pool: Pool::default() };
        let evict = Command::SetPolicy { policy: Policy::Evict, if_none: false };
        cache.apply(&Batch { commands: vec![evict, Command::Open], limit: 0 });
        cache
    }

    fn apply(&mut self, entry: &Batch) -> Vec<CommandResult> {
        self.machine.apply(LogPosition { index: self.machine.index() + 1, term: 1, t_ms: 0 }, entry)
    }

    /// Commits a copy of the current batch, without telling the outbox.
    fn commit(&mut self) -> Vec<Vec<WriteResult>> {
        let tasks = [Task::Write(self.outbox.send(0).unwrap())];
        let input = Input { term: 1, ..Input::default() };
        let source = Source::Held(&self.machine);
        let proposal =
            execute_with_scripts(source, input, &tasks, Pace::Slow, Some(&self.pool)).unwrap();
        let applied = self.apply(&proposal.entries[0]);
        let answer = proposal.answers.complete(applied).remove(0);
        let Some(CommandResult::Executed(BatchResult::Done { results, .. })) = answer else {
            panic!("{answer:?}")
        };
        results.decode().unwrap()
    }

    fn finish(&mut self) -> WriteResult {
        let results = self.commit();
        self.outbox.handle_batch_results(results).remove(0).1.remove(0)
    }

    fn run(&mut self, words: &[&str]) -> WriteResult {
        self.outbox.submit(0, write(words), 0, 0);
        self.finish()
    }
}

#[test]
fn a_late_script_runs_whole_on_older_values_or_not_at_all() {
    let overwrite = "redis.call('set', KEYS[1], 'late') redis.call('sadd', 'tags', KEYS[1])";
    let pop = "redis.call('sadd', 'tags', 1) return redis.call('getdel', KEYS[1])";
    for (script, is_older, expected) in [
        (RELEASE, true, Reply::Nil),
        (INCREMENT, true, Reply::bulk("8")),
        (INCREMENT, false, Reply::bulk("7")),
        (EXTEND, false, Reply::bulk("7")),
        (overwrite, true, Reply::bulk("late")),
        (overwrite, false, Reply::bulk("7")),
        (pop, true, Reply::bulk("7")),
    ] {
        let mut cache = Cache::new();
        cache.run(&["set", "k", "7"]);
        let known = if is_older { cache.machine.latest_version() } else { 0 };
        cache.outbox.submit_late(0, write(&["eval", script, "1", "k", "7"]), known, 0);
        assert_eq!(cache.finish() == WriteResult::Late, expected != Reply::bulk("7"), "{script}");
        let tags = Reply::Integer((expected == Reply::bulk("late")).into());
        assert_eq!(cache.run(&["get", "k"]), replied(expected), "{script}");
        assert_eq!(cache.run(&["exists", "tags"]), replied(tags));
    }
}

#[test]
fn a_script_that_two_leaders_left_unanswered_is_not_run_again() {
    for (terms, was_committed, runs) in
        [([1, 1], false, true), ([1, 2], true, true), ([1, 2], false, false)]
    {
        let mut cache = Cache::new();
        cache.outbox.submit(0, write(&["eval", INCREMENT, "1", "k"]), 0, 0);
        if was_committed {
            cache.commit();
        }
        for term in terms {
            cache.outbox.send(0);
            cache.outbox.record_missing_answer(term);
        }
        let result = cache.finish();
        assert_eq!(result == replied(Reply::Integer(1)), runs, "{result:?}");
        assert_eq!(matches!(result, WriteResult::Refused(Refusal::Aborted(_))), !runs);
        let next = Reply::Integer(1 + i64::from(runs));
        assert_eq!(cache.run(&["eval", INCREMENT, "1", "k"]), replied(next));
    }
}

#[test]
fn a_snapshot_has_the_sources_except_those_of_refused_scripts() {
    let mut cache = Cache::new();
    let runaway = "local function f() return 1 + f() end f()";
    cache.run(&["eval", INCREMENT, "1", "k"]);
    assert!(matches!(cache.run(&["eval", runaway, "0"]), WriteResult::Refused(_)));
    let snapshot = postcard::to_stdvec(&cache.machine.take_snapshot()).unwrap();
    cache.machine = BackingMachine::restore(postcard::from_bytes(&snapshot).unwrap()).unwrap();
    let [kept, dropped] = [INCREMENT, runaway].map(|source| super::digest(source.as_bytes()));
    let expected = Reply::Array(vec![Reply::Integer(1), Reply::Integer(0)]);
    assert_eq!(cache.run(&["script", "exists", &kept, &dropped]), replied(expected));
}

#[test]
fn scripts_in_one_millisecond_get_different_times() {
    let mut cache = Cache::new();
    let add = "local t = redis.call('time') return redis.call('zadd', 'z', t[1], t[1] .. t[2])";
    for _ in 0..3 {
        assert_eq!(cache.run(&["eval", add, "0"]), replied(Reply::Integer(1)));
    }
}

#[test]
fn a_script_that_ends_at_a_refused_command_has_no_effect() {
    for refused in ["'set', 'v', string.rep('x', 600000)", "'xadd', 's', '*', 'a', 1"] {
        let mut cache = Cache::new();
        let script = format!("redis.call('set', 'k', 1) redis.call({refused})");
        assert!(matches!(cache.run(&["eval", &script, "0"]), WriteResult::Refused(_)));
        assert_eq!(cache.run(&["get", "k"]), replied(Reply::Nil));
    }
}

#[test]
fn oversized_data_does_not_pause_a_script() {
    let mut cache = Cache::new();
    let script = "return #string.rep('x', tonumber(ARGV[1]))";
    for _ in 0..2 {
        assert!(matches!(cache.run(&["eval", script, "0", "99000000"]), WriteResult::Refused(_)));
    }
    assert_eq!(cache.run(&["eval", script, "0", "1"]), replied(Reply::Integer(1)));
}

#[test]
fn a_pipeline_of_endless_scripts_lets_other_writes_go_first() {
    let mut cache = Cache::new();
    let endless = |n: usize| write(&["eval", &format!("while true do end -- {n}"), "0"]);
    cache.outbox.submit(0, (0..300).flat_map(endless).collect(), 0, 0);
    let other = cache.outbox.submit(0, write(&["incr", "n"]), 0, 0);
    let mut finished = Vec::new();
    for _ in 0..2 {
        let results = cache.commit();
        finished.extend(cache.outbox.handle_batch_results(results));
    }
    assert_eq!(finished.pop(), Some((other, vec![replied(Reply::Integer(1))])));
    assert!(matches!(finished[0].1[..], [WriteResult::Refused(_), WriteResult::Deferred]));
}
