//! The fuzz target for input from Redis clients.

use dsync_core::cache::command::{CommandResult, Query, QueryResult, Task};
use dsync_core::cache::executor::{self, Input, Pace, Source};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::VALUE_MAX;
use dsync_core::cache::scripts::Interpreter;
use dsync_core::cache::stream::{
    self, BatchResult, SenderId, Transaction, Write, WriteBatch, WriteResult,
};
use dsync_core::raft::LogPosition;
use dsync_core::resp::call::Call;
use dsync_core::resp::frame::{COMMAND_MAX, Decoder, Frame};
use dsync_core::resp::reply::{Reply, Version};
use dsync_core::resp::request::{Context, Request, parse};
use dsync_core::resp::{glob, keys, table};

/// Decodes a stream that arrives in chunks of `piece` bytes, and returns its commands and error
/// replies.
fn commands(stream: &[u8], piece: usize) -> Vec<Result<Vec<Vec<u8>>, Reply>> {
    let mut decoder = Decoder::default();
    let mut input = Vec::new();
    let mut found = Vec::new();
    let mut pieces = stream.chunks(piece);
    loop {
        let used = match decoder.decode(&input) {
            Err(error) => return found.into_iter().chain([Err(error.reply())]).collect(),
            Ok(Frame::Partial(length)) => {
                assert!(input.len() < length && length <= COMMAND_MAX + 64, "it asks for {length}");
                let Some(piece) = pieces.next() else { return found };
                input.extend_from_slice(piece);
                continue;
            }
            Ok(frame @ (Frame::Command(length) | Frame::Part(length))) => {
                let words = decoder.arguments(&input).to_vec();
                found.push(Ok(words.into_iter().map(<[u8]>::to_vec).collect()));
                if frame == Frame::Part(length) {
                    continue;
                }
                0..length
            }
            Ok(Frame::TooLong(length, refusal)) => {
                found.push(Err(refusal));
                0..length
            }
            Ok(Frame::Skip(length)) => 0..length,
            Ok(Frame::Cut(bytes)) => bytes,
        };
        assert!(input.drain(used).len() > 0, "it makes no progress");
    }
}

/// Fuzzes a stream of Redis commands. The first byte sets the chunk size.
///
/// Checks that chunking makes no difference, that every key can be recovered from its name in the
/// cache, that no value grows beyond the limit, that errors are single lines, and that the server
/// answers.
pub fn redis_commands(bytes: &[u8]) {
    let Some((first, stream)) = bytes.split_first() else { return };
    let found = commands(stream, usize::from(*first) + 1);
    assert_eq!(found, commands(stream, usize::MAX));
    super::gateways::send_to_server(std::iter::once([b"PING\r\n", stream].concat()), |reply| {
        assert!(reply.starts_with(b"+PONG\r\n"));
    });
    let mut machine = BackingMachine::new();
    for command in found {
        let reply =
            command.and_then(|words| run_command(&mut machine, &words, first % keys::DATABASES));
        if let Err(error @ Reply::Error(_)) = reply {
            let mut line = Vec::new();
            error.write(Version::Resp2, &mut line);
            assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        }
    }
}

fn run_command(machine: &mut BackingMachine, words: &[Vec<u8>], db: u8) -> Result<(), Reply> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let last = words.last().copied().unwrap_or_default();
    for word in words.iter().take(8) {
        let Ok(name) = keys::encode_cache_key(db, word) else { continue };
        let (its_db, listed) = keys::decode_cache_key(name.as_str()).expect("a scan can name it");
        assert_eq!(keys::encode_cache_key(its_db, &listed).as_ref(), Ok(&name));
        assert!(its_db == db && (*listed == **word || word.len() > 500));
        let prefixes = keys::prefixes(db, &glob::literal_prefix(last));
        let is_listed = prefixes.iter().any(|prefix| name.as_str().starts_with(prefix));
        assert!(is_listed || !glob::matches(last, &listed), "a scan would miss {name}");
    }
    let context = Context { db, now_us: 1 << 50, is_queued: false, discarded: None };
    match parse(table::resolve_command(&words)?, &words, &context) {
        Request::Keys(call) => execute(machine, &call, None).map_or(Ok(()), Err),
        Request::Answer(reply) | Request::Refused(reply, _) => Err(reply),
        _ => Ok(()),
    }
}

/// Executes a command as the leader does, applies its effects, and returns its reply.
pub(super) fn execute(
    machine: &mut BackingMachine,
    call: &Call,
    interpreter: Option<&dyn Interpreter>,
) -> Option<Reply> {
    let writes = vec![Write::Transaction(Transaction::new([call.clone()]))];
    let requests = vec![stream::Request { age_ms: 0, late: None, reply_bytes: 0, writes }];
    let sender = SenderId { node: 1, incarnation: 1 };
    let task =
        Task::Write(WriteBatch { sender, number: machine.index() + 1, received_ms: 0, requests });
    let now_ms = machine.now_ms() + 1;
    let input = Input { term: 1, now_ms, wall_ms: 1 << 40, limit: 4 << 20, ..Input::default() };
    let proposal = executor::execute_with_scripts(
        Source::Held(machine),
        input,
        &[task],
        Pace::Slow,
        interpreter,
    )
    .expect("only a quick run can be too slow");
    let mut applied = Vec::new();
    for entry in &proposal.entries {
        applied =
            machine.apply(LogPosition { index: machine.index() + 1, term: 1, t_ms: now_ms }, entry);
    }
    for key in call.keys() {
        if let QueryResult::Item { item, .. } = machine.execute_query(now_ms, &Query::Get(key)) {
            assert!(item.value.is_none_or(|it| it.bytes.as_slice().len() <= VALUE_MAX), "{call:?}");
        }
    }
    let result = proposal.answers.complete(applied).pop().flatten();
    let Some(CommandResult::Executed(BatchResult::Done { results, .. })) = result else {
        panic!("the effects of {call:?} were not applied");
    };
    let result = results.decode().expect("this program has encoded the results").concat().pop();
    if let Some(WriteResult::Replies(mut replies)) = result { replies.pop() } else { None }
}
