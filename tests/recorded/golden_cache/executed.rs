//! Golden encodings of the writes that the leader executes, and of their results and effects.

use dsync_core::cache::command::{Command, CommandResult, Task};
use dsync_core::cache::executor::{self, Expired, Input, Pace, Proposal, Read, Source};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::Outcome;
use dsync_core::cache::stream::{
    BatchResult, Late, Refusal, Request, Rights, Seen, SenderId, Transaction, Watch, Write,
    WriteBatch, WriteResult,
};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::Reply;
use dsync_harness::variants;
use dsync_harness::wire::golden::golden;

use super::{key, name, op, scope, value};

pub(super) fn transaction() -> Transaction {
    Transaction {
        calls: [Call::new(0, &[b"incrby", b"k", b"300"])].into(),
        watched: vec![Watch { key: key(), version: 1, existed: true }],
        rights: Rights { prefixes: Some(["k".to_owned()].into()), may_flush: true },
    }
}

fn writes() -> Vec<Write> {
    vec![
        Write::Change(key(), op(), Seen { index: 300, version: 400 }),
        Write::Transaction(transaction()),
        Write::Remove { id: 300, by: name("n"), scope: scope(), is_counted: true },
    ]
}

fn batch() -> WriteBatch {
    let request = Request { age_ms: 300, late: None, reply_bytes: 500, writes: writes() };
    let late = Request { late: Some(Late { known: 400, is_in_order: true }), ..request.clone() };
    let sender = SenderId { node: 7, incarnation: 8 };
    WriteBatch { sender, number: 9, received_ms: 600, requests: vec![request, late] }
}

/// Executes the sample batch, because only the executor can construct effects and results.
fn proposal() -> Proposal {
    let input = Input { term: 3, now_ms: 300, wall_ms: 400, ..Input::default() };
    let tasks = [Task::Write(batch())];
    executor::execute(Source::Held(&BackingMachine::new()), input, &tasks, Pace::Slow).unwrap()
}

pub(super) fn effects() -> Command {
    proposal().entries.remove(0).commands.remove(0)
}

pub(super) fn results() -> Vec<WriteResult> {
    vec![
        WriteResult::Changed(Outcome::Set, 300),
        WriteResult::Replies(vec![Reply::OK]),
        WriteResult::WatchFailed,
        WriteResult::Refused(Refusal::NodesFull),
        WriteResult::Deferred,
        WriteResult::Hidden,
        WriteResult::Late,
    ]
}

pub(super) fn read() -> Read {
    let results = vec![WriteResult::WatchFailed];
    Read { results, keys: vec![(key(), true)], lists_keys: true, expiry: Expired::ByLog }
}

#[test]
fn executed_writes() {
    let tasks = [
        Task::Write(batch()),
        Task::Claim { key: key(), id: 300, lease_ms: 400 },
        Task::RenewLoad { key: key(), ticket: 300, lease_ms: 400 },
        Task::ClearFence(key()),
        Task::Evict(vec![(key(), 300)]),
        Task::Log(Command::Open),
        Task::ReturnPops,
    ];
    let refusals = [
        Refusal::Full { used: 300, limit: 400 },
        Refusal::NoRoom(300),
        Refusal::NodesFull,
        Refusal::PinsFull,
        Refusal::LastingFull,
        Refusal::ExemptFull(None),
        Refusal::TooManyRequests,
        Refusal::Expired,
        Refusal::RepliesTooLong,
        Refusal::Aborted("a".to_owned()),
        Refusal::Denied("d".to_owned()),
        Refusal::ScriptFlushes,
    ];
    let one = || vec![Reply::OK];
    let replies = [
        Reply::OK,
        Reply::status("s"),
        Reply::error("e"),
        Reply::Integer(-2),
        Reply::Bulk(value().bytes),
        Reply::Text("t".to_owned()),
        Reply::Nil,
        Reply::NilArray,
        Reply::Array(one()),
        Reply::Map(one()),
        Reply::Set(one()),
        Reply::Push(one()),
        Reply::Pairs(one()),
        Reply::double(0.5),
        Reply::Boolean(true),
        Reply::BigNumber("1".to_owned()),
    ];
    let answer = proposal().answers.complete(vec![CommandResult::Applied(Some(500))]).remove(0);
    let Some(CommandResult::Executed(done)) = answer else { panic!("{answer:?}") };
    let text = [
        golden(&tasks, variants!(Task: Write Claim RenewLoad ClearFence Evict Log ReturnPops)),
        golden(&writes(), variants!(Write: Change Transaction Remove)),
        golden(
            &results(),
            variants!(WriteResult: Changed Replies WatchFailed Refused Deferred Hidden Late),
        ),
        golden(
            &refusals,
            variants!(Refusal: Full NoRoom NodesFull PinsFull LastingFull ExemptFull TooManyRequests Expired RepliesTooLong Aborted Denied ScriptFlushes),
        ),
        golden(
            &replies,
            variants!(Reply: Ok Status Error Integer Bulk Text Nil NilArray Array Map Set Push Pairs Double Boolean BigNumber),
        ),
        golden(&[done, BatchResult::Outdated], variants!(BatchResult: Done Outdated)),
    ];
    insta::assert_snapshot!(text.concat());
}
