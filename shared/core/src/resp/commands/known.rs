//! Runs the [known scripts](crate::resp::script).

use super::{Answer, Arguments, leading};
use crate::cache::edit::EditKind;
use crate::cache::keyspace::Keyspace;
use crate::cache::pins::Method;
use crate::migrate::cache::ordered::script::{Meaning, ScriptCall};
use crate::migrate::cache::ordered::{Step, in_store};
use crate::resp::number::saturating_i64;
use crate::resp::reply::Reply;
use crate::resp::table::{Command, ONE};

pub(super) const ROW: Command = Command::write("dsync.known", -3, ONE, run);

fn run(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([key, meaning], arguments) = leading(arguments)?;
    let meaning = postcard::from_bytes(meaning).map_err(|_| Reply::syntax_error())?;
    let key = keyspace.key(key)?;
    keyspace.string(&key)?;
    let arguments = arguments.iter().map(|argument| (*argument).into()).collect();
    let step = Step::Script(ScriptCall { meaning, arguments });
    let done = in_store(&[step], keyspace.held(&key), saturating_i64(keyspace.wall_ms()));
    let mut done = done.ok_or_else(Reply::syntax_error)?;
    if let Some(edit) = done.edit {
        match (&edit.kind, meaning) {
            (
                EditKind::Set(value) | EditKind::Store(value),
                Meaning::Increment(_) | Meaning::Count(_),
            ) => {
                keyspace.set(&key, value.bytes.clone(), Method::Count, edit.expiry);
            }
            _ => drop(keyspace.apply_edit(&key, &edit, 0)),
        }
    }
    done.replies.pop().ok_or_else(Reply::syntax_error)
}
