//! The source of a script: its digest, its `#!lua` line and its limits.

use std::time::Duration;

use dsync_core::access::hex;
use dsync_core::cache::scripts::Flags;
use dsync_core::resp::reply::Reply;
use ring::digest::SHA1_FOR_LEGACY_USE_ONLY;

use super::native::excerpt;

/// The maximum size of a source, in bytes.
const SOURCE_MAX: usize = 256 << 10;
/// The maximum number of [`CHAINED_WORDS`] in a source.
const CHAINED_WORDS_MAX: usize = 8_000;
/// The compiler takes quadratic time for a chain of these words, and cannot be interrupted.
const CHAINED_WORDS: [&[u8]; 4] = [b"and", b"or", b"elseif", b"break"];

/// Returns the SHA-1 of `bytes` in lowercase hexadecimal, which is how Redis names a script.
pub(super) fn digest(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref())
}

/// Returns the flags of a script, or `None` if it has no `#!` line.
pub(super) fn parse_flags(source: &[u8]) -> Result<Option<Flags>, Reply> {
    let (line, body) = split_shebang(source);
    if line.is_empty() {
        return Ok(None);
    }
    if body.is_empty() {
        return Err(Reply::error("Invalid script shebang"));
    }
    let refuse = |why, word| Err(Reply::error(format!("{why}: {}", excerpt(word))));
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return refuse("Unexpected engine in script shebang", engine);
    }
    let mut flags = Flags::default();
    for option in words {
        let Some(list) = option.strip_prefix(b"flags=") else {
            return refuse("Unknown lua shebang option", option);
        };
        for flag in list.split(|byte| *byte == b',').filter(|_| !list.is_empty()) {
            match flag {
                b"no-writes" => flags.no_writes = true,
                b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return refuse("Unexpected flag in script shebang", flag),
            }
        }
    }
    Ok(Some(flags))
}

/// Splits off the `#!` line. The body keeps the line break, so that line numbers stay correct.
pub(super) fn split_shebang(source: &[u8]) -> (&[u8], &[u8]) {
    if !source.starts_with(b"#!") {
        return (&[], source);
    }
    source.split_at(memchr::memchr(b'\n', source).unwrap_or(source.len()))
}

/// Checks a source against the limits, and returns an estimate of the time to compile it.
pub(super) fn validate(source: &[u8]) -> Result<Duration, Reply> {
    if source.len() > SOURCE_MAX {
        let size = source.len();
        return Err(Reply::refusal(format!(
            "script is {size} bytes long: at most {SOURCE_MAX} are allowed"
        )));
    }
    parse_flags(source)?;
    let words = source.split(|byte| !byte.is_ascii_alphabetic());
    let chained = words.filter(|word| CHAINED_WORDS.contains(word)).count();
    if chained > CHAINED_WORDS_MAX {
        return Err(Reply::refusal(format!(
            "script is too complex: at most {CHAINED_WORDS_MAX} uses of 'and', 'or', 'elseif' and \
             'break' are allowed"
        )));
    }
    let nanoseconds = 40 * source.len() + 2 * chained * chained;
    Ok(Duration::from_nanos(nanoseconds.try_into().unwrap_or(u64::MAX)))
}
