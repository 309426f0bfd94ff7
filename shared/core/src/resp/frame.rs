//! Finds commands in a stream of bytes: arrays of bulk strings, or inline lines.
//!
//! The decoder copies only inline commands, and never scans an argument twice, however the bytes
//! are split.
//!
//! An oversized write must not leave a stale value behind, so its keys are still decoded. An
//! oversized argument is cut out of its command, and a long `MSET` or `DEL` is split into parts.

use std::ops::Range;
use std::sync::LazyLock;

use super::commands::is_keyword;
use super::number::parse_strict_integer;
use super::reply::Reply;

/// Maximum number of arguments of a command.
pub const ARGUMENTS_MAX: usize = 65_536;
/// Maximum length of an argument.
pub const ARGUMENT_MAX: usize = 1024 * 1024;
/// Maximum length of a command.
pub const COMMAND_MAX: usize = 8 * 1024 * 1024;
/// Maximum length of an inline command.
pub const INLINE_MAX: usize = 64 * 1024;
/// Maximum length of a bulk string that Redis itself accepts. A longer one is a protocol error.
const BULK_MAX: usize = 512 * 1024 * 1024;
/// Maximum length of the header line of an array or a bulk string.
const HEADER_MAX: usize = 32;
/// Capacity for argument spans that the decoder retains between commands. It is small because
/// idle connections keep it.
const SPANS_KEPT: usize = 16;

/// The length at which a long command is split. The margin leaves space for a last key and value.
const PART_BYTES: usize = COMMAND_MAX - 3 * ARGUMENT_MAX;
/// How many bytes of an oversized argument to request at a time while discarding it.
const DISCARD_CHUNK_BYTES: usize = 16 * 1024;
/// The span that marks an oversized argument that was discarded.
const DISCARDED_SPAN: Range<usize> = usize::MAX..usize::MAX;
/// The placeholder for a discarded argument. It is too long to be a valid key or value.
static PLACEHOLDER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; ARGUMENT_MAX + 1]);

/// What the decoder found at the start of the buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A complete command of this length in bytes. See [`Decoder::arguments`].
    Command(usize),
    /// One part of a split command, with its length. Each part is a valid command. The caller must
    /// not consume its bytes. The last part is returned as `Command`.
    Part(usize),
    /// A range of bytes that the caller must remove from the middle of the current command.
    Cut(Range<usize>),
    /// The caller should discard this many bytes from the start of the buffer.
    Skip(usize),
    /// The number of bytes read of an oversized command, and the error reply to it. The rest of the
    /// command will be skipped.
    TooLong(usize, Reply),
    /// The command is incomplete, and needs at least this many bytes.
    Partial(usize),
}

/// Malformed input, after which the rest of the stream cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProtocolError(pub String);

impl ProtocolError {
    /// Returns the error reply for the client.
    pub fn reply(&self) -> Reply {
        Reply::error(format!("Protocol error: {}", self.0))
    }
}

fn protocol_error<T>(why: &str) -> Result<T, ProtocolError> {
    Err(ProtocolError(why.to_owned()))
}

/// The name and the arguments of a command.
#[derive(Debug, Clone, Copy)]
pub struct Arguments<'a> {
    bytes: &'a [u8],
    spans: &'a [Range<usize>],
}

impl<'a> Arguments<'a> {
    /// Returns the key if the command is a `GET`.
    pub fn key_of_get(self) -> Option<&'a [u8]> {
        let [name, key] = self.spans else { return None };
        let is_get = self.bytes.get(name.clone())?.eq_ignore_ascii_case(b"get");
        self.bytes.get(key.clone()).filter(|_| is_get)
    }

    /// Returns the number of arguments, including the command name.
    pub const fn count(self) -> usize {
        self.spans.len()
    }

    /// Returns all arguments, beginning with the command name.
    pub fn to_vec(self) -> Vec<&'a [u8]> {
        self.spans
            .iter()
            .map(|span| self.bytes.get(span.clone()).unwrap_or_else(|| &PLACEHOLDER))
            .collect()
    }
}

/// The decoding state of one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    spans: Vec<Range<usize>>,
    /// The unescaped words of an inline command.
    words: Option<Vec<u8>>,
    /// The number of arguments of the current command that have not been read yet.
    left: usize,
    /// The number of bytes of the current command that have been read.
    at: usize,
    /// While a command is being skipped, the bytes that remain of its current argument.
    skipping: Option<usize>,
    /// The number of bytes of an oversized argument that remain to be discarded at offset `at`.
    bytes_to_discard: usize,
    /// The length of the first oversized argument that was discarded from the current command.
    discarded_length: Option<usize>,
    /// Whether the previous frame was a [`Frame::Part`].
    is_after_part: bool,
}

impl Decoder {
    /// Decodes the next frame. The caller removes the bytes that the frame consumed, and calls
    /// again with the rest.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid command.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<Frame, ProtocolError> {
        if let Some(rest) = self.skipping {
            return self.skip(rest, bytes);
        }
        if std::mem::take(&mut self.is_after_part) {
            self.spans.truncate(1);
            self.discarded_length = None;
            let name_end = self.spans.first().map_or(0, |name| name.end + 2);
            return Ok(Frame::Cut(name_end..std::mem::replace(&mut self.at, name_end)));
        }
        // A command with no arguments left is still in progress if its last argument was just
        // discarded.
        let is_open = self.discarded_length.is_some() && self.at > 0;
        if self.left == 0 && !is_open {
            self.spans.clear();
            self.discarded_length = None;
            self.spans.shrink_to(SPANS_KEPT);
            self.words = None;
            if !bytes.starts_with(b"*") {
                return self.decode_inline(bytes);
            }
            let Some((count, length)) = parse_header(bytes, "invalid multibulk length")? else {
                return Ok(Frame::Partial(bytes.len() + 1));
            };
            self.left = argument_count(count)?;
            if self.left == 0 {
                return Ok(Frame::Skip(length));
            }
            self.at = length;
        }
        self.decode_bulk_strings(bytes)
    }

    /// Returns the command that [`decode`](Self::decode) has just found in `bytes`.
    pub fn arguments<'a>(&'a self, bytes: &'a [u8]) -> Arguments<'a> {
        Arguments { bytes: self.words.as_deref().unwrap_or(bytes), spans: &self.spans }
    }

    /// Returns the length of the first oversized argument discarded from the decoded command.
    pub const fn discarded_length(&self) -> Option<usize> {
        self.discarded_length
    }

    fn command_name<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        self.spans.first().and_then(|name| bytes.get(name.clone())).unwrap_or_default()
    }

    /// Returns whether the next argument may be replaced by [`PLACEHOLDER`] if it is oversized. The
    /// large placeholder does not count toward [`COMMAND_MAX`], so only commands that never copy it
    /// may have more than one.
    fn can_discard_argument(&self, bytes: &[u8]) -> bool {
        let copies_none = ["mset", "del", "unlink", "watch"]
            .iter()
            .any(|it| is_keyword(self.command_name(bytes), it));
        !self.spans.is_empty() && (self.discarded_length.is_none() || copies_none)
    }

    /// Returns whether the command can be split here: it changes each key independently, and its
    /// next argument is a key.
    fn can_split_here(&self, bytes: &[u8]) -> bool {
        let name = self.command_name(bytes);
        let is_between_pairs = self.left.is_multiple_of(2) && self.spans.len() % 2 == 1;
        is_keyword(name, "del")
            || is_keyword(name, "unlink")
            || (is_keyword(name, "mset") && is_between_pairs)
    }

    fn continue_discarding(&mut self, bytes: &[u8]) -> Frame {
        let now = self.bytes_to_discard.min(bytes.len().saturating_sub(self.at));
        self.bytes_to_discard -= now;
        if now == 0 {
            return Frame::Partial(self.at + self.bytes_to_discard.min(DISCARD_CHUNK_BYTES));
        }
        Frame::Cut(self.at..self.at + now)
    }

    fn decode_bulk_strings(&mut self, bytes: &[u8]) -> Result<Frame, ProtocolError> {
        while self.left > 0 || self.bytes_to_discard > 0 {
            if self.bytes_to_discard > 0 {
                return Ok(self.continue_discarding(bytes));
            }
            if self.spans.len() == 1 && self.left >= ARGUMENTS_MAX && !self.can_split_here(bytes) {
                let count = self.left + 1;
                return protocol_error(&format!(
                    "invalid multibulk length: {count} arguments, at most {ARGUMENTS_MAX} are allowed"
                ));
            }
            if (self.spans.len() >= ARGUMENTS_MAX - 1 || self.at > PART_BYTES)
                && self.can_split_here(bytes)
            {
                self.is_after_part = true;
                return Ok(Frame::Part(self.at));
            }
            let Some((size, length)) = parse_bulk_header(bytes.get(self.at..).unwrap_or_default())?
            else {
                return Ok(Frame::Partial(bytes.len() + 1));
            };
            let begin = self.at + length;
            let end = begin + size + 2;
            if size > ARGUMENT_MAX
                && self.can_discard_argument(bytes)
                && begin + DISCARD_CHUNK_BYTES <= COMMAND_MAX
            {
                self.spans.push(DISCARDED_SPAN);
                self.discarded_length.get_or_insert(size);
                (self.left, self.at, self.bytes_to_discard) = (self.left - 1, begin, size + 2);
                continue;
            }
            if size > ARGUMENT_MAX || end > COMMAND_MAX {
                (self.left, self.at, self.skipping) = (self.left - 1, 0, Some(size + 2));
                return Ok(Frame::TooLong(begin, too_long_error(size)));
            }
            match bytes.get(end - 2..end) {
                None => return Ok(Frame::Partial(end)),
                Some(b"\r\n") => {}
                Some(_) => return protocol_error("an argument is longer than its stated length"),
            }
            self.spans.push(begin..begin + size);
            (self.left, self.at) = (self.left - 1, end);
        }
        Ok(Frame::Command(std::mem::take(&mut self.at)))
    }

    fn skip(&mut self, rest: usize, bytes: &[u8]) -> Result<Frame, ProtocolError> {
        if rest == 0 {
            let Some((size, length)) = parse_bulk_header(bytes)? else {
                return Ok(Frame::Partial(bytes.len() + 1));
            };
            (self.left, self.skipping) = (self.left - 1, Some(size + 2));
            return Ok(Frame::Skip(length));
        }
        let now = rest.min(bytes.len());
        self.skipping = (rest > now || self.left > 0).then_some(rest - now);
        Ok(if now == 0 { Frame::Partial(1) } else { Frame::Skip(now) })
    }

    fn decode_inline(&mut self, bytes: &[u8]) -> Result<Frame, ProtocolError> {
        let unseen = bytes.iter().enumerate().take(INLINE_MAX).skip(self.at);
        let Some((end, _)) = unseen.into_iter().find(|(_, byte)| **byte == b'\n') else {
            if bytes.len() >= INLINE_MAX {
                return protocol_error("too big inline request");
            }
            self.at = bytes.len();
            return Ok(Frame::Partial(bytes.len() + 1));
        };
        self.at = 0;
        let mut words = Vec::new();
        let mut rest = bytes.get(..end).unwrap_or_default().trim_ascii();
        while !rest.is_empty() {
            let begin = words.len();
            let Some(after) = read_word(rest, &mut words) else {
                return protocol_error("unbalanced quotes in request");
            };
            self.spans.push(begin..words.len());
            rest = after.trim_ascii_start();
        }
        self.words = Some(words);
        Ok(if self.spans.is_empty() { Frame::Skip(end + 1) } else { Frame::Command(end + 1) })
    }
}

/// Parses a header line, and returns the number after its type byte and the length of the line.
/// Returns `None` if the line is incomplete.
fn parse_header(bytes: &[u8], invalid: &str) -> Result<Option<(i64, usize)>, ProtocolError> {
    let Some(end) = bytes.iter().take(HEADER_MAX).position(|byte| *byte == b'\n') else {
        return if bytes.len() < HEADER_MAX { Ok(None) } else { protocol_error(invalid) };
    };
    let number =
        bytes.get(1..end).and_then(|line| line.strip_suffix(b"\r")).and_then(parse_strict_integer);
    number.map_or_else(|| protocol_error(invalid), |number| Ok(Some((number, end + 1))))
}

fn argument_count(count: i64) -> Result<usize, ProtocolError> {
    if count > i64::from(i32::MAX) {
        return protocol_error("invalid multibulk length");
    }
    Ok(usize::try_from(count).unwrap_or(0))
}

fn parse_bulk_header(bytes: &[u8]) -> Result<Option<(usize, usize)>, ProtocolError> {
    const INVALID: &str = "invalid bulk length";
    match bytes.first() {
        None => return Ok(None),
        Some(b'$') => {}
        Some(other) => {
            return protocol_error(&format!("expected '$', got '{}'", other.escape_ascii()));
        }
    }
    let Some((size, length)) = parse_header(bytes, INVALID)? else { return Ok(None) };
    let size = usize::try_from(size).ok().filter(|size| *size <= BULK_MAX);
    size.map_or_else(|| protocol_error(INVALID), |size| Ok(Some((size, length))))
}

fn too_long_error(size: usize) -> Reply {
    if size > ARGUMENT_MAX {
        return Reply::value_too_long(size);
    }
    Reply::refusal(format!("the command is too long: at most {COMMAND_MAX} bytes are allowed"))
}

/// Appends the first word of `line` to `word`, and returns the rest. Returns `None` if a quote is
/// unbalanced, or does not end the word.
fn read_word<'a>(mut line: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut quote = None;
    loop {
        let (byte, rest) = match (quote, line) {
            (None, []) => return Some(line),
            (Some(_), []) => return None,
            (None, [space, ..]) if space.is_ascii_whitespace() => return Some(line),
            (None, [open @ (b'"' | b'\''), rest @ ..]) => {
                (quote, line) = (Some(*open), rest);
                continue;
            }
            (Some(open), [close, rest @ ..]) if *close == open => {
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest);
            }
            (Some(b'"'), [b'\\', letter, rest @ ..]) => unescape(*letter, rest),
            (Some(b'\''), [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        line = rest;
    }
}

/// Decodes the escape sequence that a backslash and `letter` begin. Returns its byte and the
/// remaining input.
fn unescape(letter: u8, rest: &[u8]) -> (u8, &[u8]) {
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    if let (b'x', [high, low, after @ ..]) = (letter, rest)
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        return (high * 16 + low, after);
    }
    let byte = match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    };
    (byte, rest)
}
