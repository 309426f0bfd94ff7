//! Runs Redis commands that give a log every change of a collection or of the sources of scripts,
//! and published messages.

use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::stream::{Transaction, Write, WriteResult};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::Reply;

use super::execute_write;
use crate::released::script::Script;

/// The random clients do not use this database, so the replies are known.
const DATABASE: u8 = 2;
const SOURCE: &str = "redis.call('publish','news','b');return(redis.call('rpush',KEYS[1],'f'))";

/// Each command with its reply, if that is a number. Other replies must only not be errors.
const STEPS: [(&str, Option<i64>); 23] = [
    ("HSET hash b 1 a 2 c 3", Some(3)),
    ("HDEL hash a", Some(1)),
    ("SADD set a b c", Some(3)),
    ("SREM set a", Some(1)),
    ("ZADD zset 1 a -inf b 1 c 0.5 d", Some(4)),
    ("ZREM zset a", Some(1)),
    ("ZREMRANGEBYRANK zset 0 0", Some(1)),
    ("RPUSH list a b a c d", Some(5)),
    ("LINSERT list BEFORE c e", Some(6)),
    ("LSET list 1 B", None),
    ("LREM list 0 a", Some(2)),
    ("LTRIM list 1 -1", None),
    ("COPY zset copy", Some(1)),
    ("PEXPIRE copy 500", Some(1)),
    ("RENAMENX set renamed", Some(1)),
    ("PUBLISH news a", None),
    ("SPUBLISH news a", None),
    ("SCRIPT LOAD return(1)", None),
    ("SCRIPT FLUSH", None),
    ("EVAL SOURCE 1 list", Some(4)),
    // Loading a source that was evaluated before drops it, and keeps it anew.
    ("SCRIPT LOAD SOURCE", None),
    ("EVAL return(2) 0", Some(2)),
    ("LLEN list", Some(4)),
];

pub(super) fn run_commands(script: &mut Script<'_, BackingMachine>) {
    script.apply(&Batch { commands: Vec::new(), limit: 1 << 20 });
    for (line, number) in STEPS {
        let words = line.split(' ').map(|word| if word == "SOURCE" { SOURCE } else { word });
        let call = Call::new(DATABASE, &words.map(str::as_bytes).collect::<Vec<_>>());
        let mut transaction = Transaction::new([call]);
        transaction.rights.may_flush = true;
        let is_expected = |reply: &Reply| match number {
            Some(number) => *reply == Reply::Integer(number),
            None => !matches!(reply, Reply::Error(_)),
        };
        let result = execute_write(script, Write::Transaction(transaction));
        let has_run =
            matches!(result, Some(WriteResult::Replies(all)) if all.iter().all(is_expected));
        script.require(line, has_run);
    }
    script.require("sources of scripts are kept", script.machine().script_bytes() > 0);
}
