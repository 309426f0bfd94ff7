//! Commands that run and manage [scripts](crate::cache::scripts).

use super::{Answer, Arguments, is_keyword, leading};
use crate::cache::keyspace::{Keyspace, ScriptName};
use crate::resp::number::parse_integer_argument;
use crate::resp::reply::{Reply, argument_excerpt};
use crate::resp::table::{Command, Intent, Keys, NONE};

const KEYS: Keys = NONE.and_counted(2);

pub(super) const ROWS: &[Command] = &[
    Command::write("eval", -3, KEYS, |it, words| evaluate(it, words, ScriptName::Source, false)),
    Command::write("evalsha", -3, KEYS, |it, words| evaluate(it, words, ScriptName::Digest, false)),
    Command::read("eval_ro", -3, KEYS, |it, words| evaluate(it, words, ScriptName::Source, true)),
    Command::read("evalsha_ro", -3, KEYS, |it, words| {
        evaluate(it, words, ScriptName::Digest, true)
    }),
    Command::write("script", -2, NONE, manage).with_intent(Intent::Shrink),
];

/// Takes the place of `SCRIPT EXISTS`, which needs no log entry.
pub(super) const EXISTS: Command = Command::read("dsync.exists-script", -2, NONE, exists);
/// Takes the place of a script that may have made leaders fail.
pub(super) const WITHHELD: Command = Command::write("dsync.withheld", 1, NONE, |keyspace, _| {
    keyspace.abort("two leaders failed while they had this script".to_owned());
    Ok(Reply::Nil)
});

const HELP: [&str; 9] = [
    "SCRIPT <subcommand> [<argument> ...], with these subcommands:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Returns for each digest whether the cluster knows the script.",
    "FLUSH [ASYNC|SYNC]",
    "    Makes the cluster forget all scripts.",
    "KILL",
    "    Does nothing, because a script is stopped after one second.",
    "LOAD <script>",
    "    Makes a script known at all nodes, and returns its digest.",
];

fn evaluate<'a>(
    keyspace: &mut Keyspace<'_>,
    words: Arguments<'a>,
    name: fn(&'a [u8]) -> ScriptName<'a>,
    is_read_only: bool,
) -> Answer {
    let ([script, count], words) = leading(words)?;
    let count = usize::try_from(parse_integer_argument(count)?)
        .map_err(|_| Reply::error("Number of keys can't be negative"))?;
    let (keys, arguments) = words
        .split_at_checked(count)
        .ok_or_else(|| Reply::error("Number of keys can't be greater than number of args"))?;
    keyspace.evaluate(name(script), keys, arguments, is_read_only)
}

fn manage(keyspace: &mut Keyspace<'_>, words: Arguments<'_>) -> Answer {
    let ([subcommand], arguments) = leading(words)?;
    let name = argument_excerpt(subcommand).to_ascii_lowercase();
    match (name.as_str(), arguments) {
        ("load", [source]) => keyspace.keep_script(source, true).map(Reply::bulk),
        ("exists", [_, ..]) => exists(keyspace, arguments),
        ("flush", [mode]) if !is_keyword(mode, "sync") && !is_keyword(mode, "async") => {
            Err(Reply::error("SCRIPT FLUSH only support SYNC|ASYNC option"))
        }
        ("flush", [] | [_]) => {
            keyspace.flush_scripts();
            Ok(Reply::OK)
        }
        ("kill", []) => Err(Reply::Error("NOTBUSY No scripts in execution right now.".to_owned())),
        ("help", []) => Ok(Reply::Array(HELP.map(Reply::status).into())),
        ("load" | "exists" | "flush" | "kill" | "help", _) => {
            Err(Reply::arity_error(&format!("script|{name}")))
        }
        _ => Err(Reply::unknown_subcommand("SCRIPT", subcommand)),
    }
}

fn exists(keyspace: &mut Keyspace<'_>, digests: Arguments<'_>) -> Answer {
    keyspace.spend(digests.len())?;
    let is_known = |digest: &&[u8]| Reply::count(keyspace.find_script(digest).is_some());
    Ok(Reply::Array(digests.iter().map(is_known).collect()))
}
