//! The handlers of the commands on keys. Each file has the rows of its commands in the
//! [table](super::table), so a new command needs only a handler and a row.
//!
//! A handler gets the arguments after the command's name, whose number the table has checked. It
//! validates them all before it changes a key, because its error undoes nothing.

mod arguments;
mod bits;
pub mod blocking;
mod expiry;
mod hashes;
mod keys;
mod lists;
mod publish;
mod scripts;
mod sets;
pub(super) mod sort;
mod sorted_sets;
mod strings;

use super::reply::Reply;
use super::table::Command;
use crate::cache::op::Bytes;

/// The rows of all commands on keys.
pub(super) const FAMILIES: &[&[Command]] = &[
    strings::ROWS,
    keys::ROWS,
    expiry::ROWS,
    hashes::ROWS,
    sets::ROWS,
    sorted_sets::ROWS,
    lists::ROWS,
    bits::ROWS,
    sort::ROWS,
    scripts::ROWS,
    publish::ROWS,
];
/// The rows of the commands that only nodes send.
pub(super) const INTERNAL: &[Command] = &[
    keys::EVICT,
    keys::PAGE,
    keys::COUNT,
    scripts::EXISTS,
    scripts::WITHHELD,
    blocking::POP,
    blocking::CONFIRM,
    blocking::RETURN,
    blocking::WORKER,
];

/// The arguments of a command, after its name.
pub(crate) type Arguments<'a> = &'a [&'a [u8]];
/// The reply of a handler. An error is a reply too, but ends the handler early.
pub(crate) type Answer = Result<Reply, Reply>;

/// Returns whether `argument` equals `word`, ignoring ASCII case.
pub(super) fn is_keyword(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

fn bulk(bytes: &Bytes) -> Reply {
    Reply::Bulk(bytes.clone())
}

/// Returns exactly `N` arguments.
fn exactly<'a, const N: usize>(arguments: &[&'a [u8]]) -> Result<[&'a [u8]; N], Reply> {
    arguments.try_into().map_err(|_| Reply::syntax_error())
}

/// Returns the first `N` arguments, and the others.
fn leading<const N: usize>(arguments: Arguments<'_>) -> Result<([&[u8]; N], Arguments<'_>), Reply> {
    let (first, rest) = arguments.split_first_chunk().ok_or_else(Reply::syntax_error)?;
    Ok((*first, rest))
}
