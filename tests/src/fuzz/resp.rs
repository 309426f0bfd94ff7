//! The fuzz target for input from Redis clients.

use dsync_core::cache::op::{VALUE_MAX, Value, check_stored};
use dsync_core::resp::frame::{COMMAND_MAX, Decoder, Frame};
use dsync_core::resp::plan::{Held, plan_after_read, plan_for_unwatched_key};
use dsync_core::resp::reply::{Reply, Version};
use dsync_core::resp::request::{Context, LoadedScripts, Request, parse};
use dsync_core::resp::script::Script;
use dsync_core::resp::{glob, keys, table};

struct NoScripts;

impl LoadedScripts for NoScripts {
    fn load(&self, _: &[u8], _: &Script) -> String {
        String::new()
    }

    fn find(&self, _: &str) -> Option<Script> {
        None
    }

    fn flush(&self) {}
}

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
    for command in found {
        let reply =
            command.and_then(|words| parse_and_plan_command(&words, first % keys::DATABASES));
        if let Err(error @ Reply::Error(_)) = reply {
            let mut line = Vec::new();
            error.write(Version::Resp2, &mut line);
            assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        }
    }
}

fn parse_and_plan_command(words: &[Vec<u8>], db: u8) -> Result<(), Reply> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let last = words.last().copied().unwrap_or_default();
    for word in words.iter().take(8) {
        let Ok(name) = keys::encode_cache_key(db, word) else { continue };
        let (its_db, listed) = keys::decode_cache_key(name.as_str()).expect("a scan can name it");
        assert_eq!(keys::encode_cache_key(its_db, &listed).as_ref(), Ok(&name));
        assert!(its_db == db && (listed == *word || word.len() > 500));
        let prefixes = keys::prefixes(db, &glob::literal_prefix(last));
        let is_listed = prefixes.iter().any(|prefix| name.as_str().starts_with(prefix));
        assert!(is_listed || !glob::matches(last, &listed), "a scan would miss {name}");
    }
    let context = Context { db, now_us: 1 << 50, scripts: &NoScripts };
    let request =
        parse(table::resolve_command(&words)?, words.get(1..).unwrap_or_default(), &context);
    if let Request::Keys(command) = &request {
        let steps: Vec<_> = command.steps.iter().map(|(_, step)| step.clone()).collect();
        let value = Value { bytes: last.into(), ..Value::default() };
        let held = Held { value: Some(value), ttl_ms: Some(5), ..Held::default() };
        let plans = [held, Held::default()].map(|held| plan_after_read(&steps, held, 1 << 40));
        let unwatched = plan_for_unwatched_key(&steps, Held::default(), 1 << 40);
        for edit in plans.into_iter().chain([unwatched]).filter_map(|it| it.edit) {
            let is_valid = check_stored(&edit.into()).is_ok();
            assert!(is_valid || last.len() > VALUE_MAX, "{steps:?}");
        }
    }
    if let Request::Answer(reply) = request { Err(reply) } else { Ok(()) }
}
