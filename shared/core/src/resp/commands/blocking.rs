//! Which commands block, what they wait for, and how a pop is undone.
//!
//! The handlers of these commands never block. A node runs one when its keys have elements, and
//! again if another client was faster.

use std::time::Duration;

use super::arguments::{MultiPop, parse_choice};
use super::{Answer, Arguments, exactly};
use crate::cache::collection::Kind;
use crate::cache::keyspace::Keyspace;
use crate::cache::stream::Transaction;
use crate::cache::waiters::Demand;
use crate::resp::call::Call;
use crate::resp::keys::encode_cache_key;
use crate::resp::number::{format_double, parse_integer_argument, parse_timeout};
use crate::resp::reply::Reply;
use crate::resp::table::{Command, Intent, NONE};

/// Maximum number of keys of a pop that blocks, because the node's replica is locked while the pop
/// joins their queues.
pub const KEYS_MAX: usize = 4_096;
/// Maximum number of elements in one command that pushes back, so that the command is hardly longer
/// than the reply that held them.
const PUSH_BACK_ELEMENTS: usize = 256;
const LIST_ENDS: [&str; 2] = ["left", "right"];

/// Takes a blocking command, and runs it as a [provisional pop](crate::cache::pops). Replies with
/// the id of the pop or nil, and the command's reply.
pub(super) const POP: Command = Command::write("dsync.pop", -2, NONE, pop_provisionally);
/// Takes the id of a provisional pop whose client has the elements.
pub(super) const CONFIRM: Command =
    Command::write("dsync.confirm", 2, NONE, |keyspace, id| end_pop(keyspace, id, true))
        .with_intent(Intent::Shrink);
/// Takes the id of a provisional pop, and puts its elements back.
pub(super) const RETURN: Command =
    Command::write("dsync.return", 2, NONE, |keyspace, id| end_pop(keyspace, id, false));

/// Ends the transactions of a connection that has taken elements. Sidekiq moves a scheduled job, and
/// gives up a running one, by a pop and a later push, which must not be refused in between.
pub(super) const WORKER: Command = Command::write("dsync.worker", 1, NONE, |keyspace, _| {
    keyspace.count_as_worker();
    Ok(Reply::OK)
})
.with_intent(Intent::Shrink);

impl Transaction {
    /// Lets the transaction use the room that a full cache keeps for workers.
    #[must_use]
    pub fn of_worker(mut self) -> Self {
        if self.may_add_data() {
            let marker = Call::new(0, &[WORKER.name.as_bytes()]);
            self.calls = self.calls.iter().cloned().chain([marker]).collect();
        }
        self
    }

    /// Removes the reply that [`Self::of_worker`] has caused. Returns whether a write has returned
    /// data, which makes its connection a worker's.
    pub fn finish_replies(&self, replies: &mut Vec<Reply>) -> bool {
        if self.calls.last().is_some_and(|call| call.command().name == WORKER.name) {
            replies.pop();
        }
        self.calls.iter().zip(replies).any(|(call, reply)| !call.is_read() && reply.has_data())
    }
}

fn pop_provisionally(keyspace: &mut Keyspace<'_>, words: Arguments<'_>) -> Answer {
    let pop =
        BlockingPop::parse(&Call::new(keyspace.db(), words)).ok_or_else(Reply::syntax_error)?;
    let replies = pop.attempt(false).calls.iter().map(|call| keyspace.execute(call)).collect();
    let Taken { reply, undo, .. } = pop.taken(replies, false);
    let key = undo.first().and_then(|call| call.keys().pop());
    let id = key.map_or(Reply::Nil, |key| Reply::count(keyspace.record_pop(key, undo)));
    Ok(Reply::Array(vec![id, reply]))
}

fn end_pop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, is_delivered: bool) -> Answer {
    let [id] = exactly(arguments)?;
    keyspace.end_pop(parse_integer_argument(id)?.unsigned_abs(), is_delivered);
    Ok(Reply::OK)
}

/// The result of an [attempt](BlockingPop::attempt).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taken {
    /// The reply for the client.
    pub reply: Reply,
    /// The command that confirms the delivery, if the pop is provisional.
    pub confirm: Option<Call>,
    /// The commands that put the elements back.
    pub undo: Vec<Call>,
}

/// Where a command takes its elements from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Left,
    Right,
    SortedSet,
    /// The command moves the element from one list to another.
    Move,
}

/// A valid command that blocks, unless it is part of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockingPop {
    /// The command.
    pub call: Call,
    /// What the command waits for.
    pub demand: Demand,
    /// How long the command waits, or `None` if it waits for ever.
    pub timeout: Option<Duration>,
    names: Vec<Vec<u8>>,
    source: Source,
}

/// What the keys of a blocking pop hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probed {
    /// Whether a key has elements for the pop.
    pub has_elements: bool,
    /// Whether a key has a type that the pop refuses.
    pub has_other_type: bool,
}

impl BlockingPop {
    /// Returns `None` if the command never blocks, or is invalid. Its handler then has the reply.
    pub fn parse(call: &Call) -> Option<Self> {
        let name = call.command().name;
        if !name.starts_with('b') {
            return None;
        }
        let arguments: Vec<_> = call.words().skip(1).collect();
        let (names, timeout, source, count) = match (name, arguments.as_slice()) {
            ("blpop", [names @ .., timeout]) => (names, timeout, Source::Left, 1),
            ("brpop", [names @ .., timeout]) => (names, timeout, Source::Right, 1),
            ("bzpopmin" | "bzpopmax", [names @ .., timeout]) => {
                (names, timeout, Source::SortedSet, 1)
            }
            ("brpoplpush", [from, _, timeout]) => {
                (std::slice::from_ref(from), timeout, Source::Move, 1)
            }
            ("blmove", [from, _, from_end, to_end, timeout]) => {
                parse_choice(from_end, LIST_ENDS).and(parse_choice(to_end, LIST_ENDS)).ok()?;
                (std::slice::from_ref(from), timeout, Source::Move, 1)
            }
            ("blmpop", [timeout, rest @ ..]) => {
                let pop = MultiPop::parse(rest, LIST_ENDS).ok()?;
                let source = if pop.is_last { Source::Right } else { Source::Left };
                (pop.names, timeout, source, pop.count)
            }
            ("bzmpop", [timeout, rest @ ..]) => {
                let pop = MultiPop::parse(rest, ["min", "max"]).ok()?;
                (pop.names, timeout, Source::SortedSet, pop.count)
            }
            _ => return None,
        };
        let keys = names.iter().map(|name| encode_cache_key(call.db(), name).ok());
        let kind = if source == Source::SortedSet { Kind::SortedSet } else { Kind::List };
        Some(Self {
            call: call.clone(),
            demand: Demand { keys: keys.collect::<Option<_>>()?, kind, count },
            timeout: parse_timeout(timeout).ok()?,
            names: names.iter().map(|name| name.to_vec()).collect(),
            source,
        })
    }

    /// Returns whether the command moves its element to another list. A move is never undone.
    pub fn is_move(&self) -> bool {
        self.source == Source::Move
    }

    /// Returns the read that shows what the keys hold, without a log entry.
    pub fn probe(&self) -> Transaction {
        let type_of = |name: &Vec<u8>| Call::new(self.call.db(), &[b"type", name]);
        Transaction::new(self.names.iter().map(type_of).collect::<Vec<_>>())
    }

    /// Interprets the replies to [`Self::probe`].
    pub fn probed(&self, replies: &[Reply]) -> Probed {
        let (wanted, missing) = (Reply::status(self.demand.kind.as_str()), Reply::status("none"));
        Probed {
            has_elements: replies.contains(&wanted),
            has_other_type: replies.iter().any(|it| *it != wanted && *it != missing),
        }
    }

    /// Returns the transaction of one attempt. It reads the time to live of each key before the pop,
    /// because popping the last element deletes the key.
    pub fn attempt(&self, is_provisional: bool) -> Transaction {
        if is_provisional {
            let words: Vec<_> =
                [POP.name.as_bytes()].into_iter().chain(self.call.words()).collect();
            return Transaction::new([Call::new(self.call.db(), &words)]);
        }
        let names = self.names.iter().filter(|_| !self.is_move());
        let reads = names.map(|name| Call::new(self.call.db(), &[b"pttl", name.as_slice()]));
        Transaction::new(reads.chain([self.call.clone()]).collect::<Vec<_>>())
    }

    /// Interprets the replies to [`Self::attempt`].
    pub fn taken(&self, mut replies: Vec<Reply>, is_provisional: bool) -> Taken {
        let reply = replies.pop().unwrap_or(Reply::Nil);
        if let (true, Reply::Array(parts)) = (is_provisional, &reply)
            && let [id, reply] = parts.as_slice()
        {
            let end = |command: Command| {
                let Reply::Integer(id) = id else { return None };
                Some(Call::new(0, &[command.name.as_bytes(), id.to_string().as_bytes()]))
            };
            let undo = Vec::from_iter(end(RETURN));
            return Taken { reply: reply.clone(), confirm: end(CONFIRM), undo };
        }
        let mut undo = self.push_back(&reply);
        undo.extend(self.restore_expiry(&reply, &replies));
        Taken { reply, confirm: None, undo }
    }

    /// Returns the command that restores the time to live of the key in `reply`, if it had one.
    /// `ttls` are the replies to the reads of [`Self::attempt`].
    fn restore_expiry(&self, reply: &Reply, ttls: &[Reply]) -> Option<Call> {
        let Reply::Array(parts) = reply else { return None };
        let Reply::Bulk(key) = parts.first()? else { return None };
        let position = self.names.iter().position(|name| name.as_slice() == key.as_slice())?;
        let &Reply::Integer(ttl_ms @ 0..) = ttls.get(position)? else { return None };
        let ttl_ms = ttl_ms.to_string();
        Some(Call::new(self.call.db(), &[b"pexpire", key.as_slice(), ttl_ms.as_bytes(), b"nx"]))
    }

    /// Returns the commands that put the elements of `reply` back where they came from.
    fn push_back(&self, reply: &Reply) -> Vec<Call> {
        let (command, options, words_per_element): (&[u8], &[&[u8]], _) = match self.source {
            Source::Left => (b"lpush", &[], 1),
            Source::Right => (b"rpush", &[], 1),
            // A member that was added again meanwhile keeps its newer score.
            Source::SortedSet => (b"zadd", &[b"nx"], 2),
            Source::Move => return Vec::new(),
        };
        let mut words = Vec::new();
        flatten(reply, &mut words);
        // This restores the order of a list, and puts each score before its member.
        words.reverse();
        let Some(key) = words.pop() else { return Vec::new() };
        let push = |elements: &[Vec<u8>]| {
            let head = [command, key.as_slice()].into_iter().chain(options.iter().copied());
            let all: Vec<_> = head.chain(elements.iter().map(Vec::as_slice)).collect();
            Call::new(self.call.db(), &all)
        };
        words.chunks(words_per_element * PUSH_BACK_ELEMENTS).map(push).collect()
    }
}

/// Appends the strings and scores of a reply.
fn flatten(reply: &Reply, words: &mut Vec<Vec<u8>>) {
    if let Reply::Array(elements) = reply {
        for element in elements {
            flatten(element, words);
        }
    } else if let Reply::Bulk(bytes) = reply {
        words.push(bytes.as_slice().to_vec());
    } else if let Reply::Double(score) = reply {
        words.push(format_double(score.get()).into_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Call {
        Call::new(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn only_valid_blocking_commands_block() {
        let keys = |line| BlockingPop::parse(&call(line)).map(|pop| pop.demand.keys.len());
        for line in
            ["LPOP a", "BITCOUNT a", "BLPOP a -1", "BLMOVE a b UP LEFT 0", "BZMPOP 0 2 a MIN"]
        {
            assert_eq!(keys(line), None, "{line}");
        }
        let lines = ["BRPOP a b 0", "BRPOPLPUSH a b 1", "BLMPOP 0.5 3 a b c LEFT COUNT 2"];
        assert_eq!(lines.map(keys), [Some(2), Some(1), Some(3)]);
    }

    #[test]
    fn elements_are_pushed_back_to_the_end_that_they_came_from() {
        let undo = |line, rest: &[Reply]| {
            let reply = Reply::Array([&[Reply::bulk("b")], rest].concat());
            BlockingPop::parse(&call(line)).unwrap().push_back(&reply)
        };
        let [x, y] = ["x", "y"].map(Reply::bulk);
        assert_eq!(undo("BRPOP a b 0", std::slice::from_ref(&x)), [call("rpush b x")]);
        let both = [Reply::Array(vec![x.clone(), y])];
        assert_eq!(undo("BLMPOP 0 2 a b LEFT COUNT 2", &both), [call("lpush b y x")]);
        assert_eq!(undo("BZPOPMIN b 0", &[x, Reply::double(1.5)]), [call("zadd b nx 1.5 x")]);
        let pop = BlockingPop::parse(&call("BLPOP a 0")).unwrap();
        assert!(pop.push_back(&Reply::NilArray).is_empty());
    }
}
