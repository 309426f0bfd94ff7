//! Executes the commands that a script sends with `redis.call`.

use std::collections::BTreeSet;

use super::{Keyspace, Stop};
use crate::cache::op::{Key, VALUE_MAX};
use crate::cache::scripts::{Host, HostStop};
use crate::cache::stream::Refusal;
use crate::resp::client::parse_database;
use crate::resp::info::REDIS_VERSION;
use crate::resp::keys::encode_cache_key;
use crate::resp::reply::{Reply, argument_excerpt};
use crate::resp::table::{self, Kind};
use crate::resp::unsupported::exists_in_redis;

/// What is known about the script that is running.
#[derive(Debug, Default)]
pub(super) struct Running {
    /// The keys that it has read.
    pub(super) inspected: BTreeSet<Key>,
    /// The result of its first `TIME`.
    microseconds: Option<u64>,
}

pub(super) struct ScriptHost<'k, 'a> {
    pub(super) keyspace: &'k mut Keyspace<'a>,
    pub(super) may_write: bool,
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, words: &[&[u8]]) -> Result<Reply, HostStop> {
        let reply = self.execute(words).unwrap_or_else(|error| error);
        if self.keyspace.stop.is_some() { Err(HostStop) } else { Ok(reply) }
    }

    fn permits(&mut self, words: &[&[u8]]) -> Option<bool> {
        let (name, arguments) = words.split_first()?;
        let (command, keyspace) = (table::find(name)?, &*self.keyspace);
        let may_use =
            |name| encode_cache_key(keyspace.db, name).is_ok_and(|key| keyspace.may_use(&key));
        Some(
            (self.may_write || command.is_read())
                && (command.kind != Kind::Flush || keyspace.rights.may_flush)
                && command.key_names(arguments).into_iter().all(may_use),
        )
    }
}

impl ScriptHost<'_, '_> {
    fn execute(&mut self, words: &[&[u8]]) -> Result<Reply, Reply> {
        let (name, arguments) = words.split_first().ok_or_else(Reply::syntax_error)?;
        let command = table::find(name).ok_or_else(|| {
            let text = "Unknown Redis command called from script";
            if exists_in_redis(&argument_excerpt(name)) {
                Reply::refusal(text)
            } else {
                Reply::error(text)
            }
        })?;
        command
            .check_arity(words.len())
            .map_err(|_| Reply::error("Wrong number of args calling Redis command from script"))?;
        if let Some(long) = arguments.iter().find(|word| word.len() > VALUE_MAX) {
            return Err(Reply::value_too_long(long.len()));
        }
        if !command.has_handler()
            || command.runs_script()
            || matches!(command.name, "script" | "watch")
        {
            return self.execute_without_keys(command.name, arguments);
        }
        if !(self.may_write || command.is_read()) {
            return Err(Reply::error("Write commands are not allowed from read-only scripts."));
        }
        if command.kind == Kind::Flush && !self.keyspace.rights.may_flush {
            self.keyspace.stop(Stop::Refused(Refusal::ScriptFlushes));
        }
        Ok(self.keyspace.call(command, arguments))
    }

    /// Returns the Unix time of the script. The scripts of a batch share one wall time, but rate
    /// limiters use `TIME` as a unique member of a sorted set, so each script gets its own.
    fn microseconds(&mut self) -> u64 {
        let wall_ms = self.keyspace.wall_ms();
        let Keyspace { running: Some(running), interpreter: Some(interpreter), .. } =
            &mut *self.keyspace
        else {
            return wall_ms.saturating_mul(1_000);
        };
        *running.microseconds.get_or_insert_with(|| interpreter.unique_microseconds(wall_ms))
    }

    /// Executes those commands that scripts may use, and that the gateway answers otherwise.
    fn execute_without_keys(&mut self, name: &str, arguments: &[&[u8]]) -> Result<Reply, Reply> {
        Ok(match (name, arguments) {
            ("ping", []) => Reply::status("PONG"),
            ("ping" | "echo", [message]) => Reply::bulk(message),
            ("ping", _) => Reply::arity_error(name),
            ("time", _) => {
                let now = self.microseconds();
                let parts = [now / 1_000_000, now % 1_000_000];
                Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
            }
            ("select", [index]) => {
                self.keyspace.db = parse_database(index)?;
                Reply::OK
            }
            ("wait", _) => Reply::Integer(0),
            // Scripts look for the version and the mode, which are the same at all nodes.
            ("info", _) => Reply::Text(format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\
                 server_name:dsync\r\n\r\n# Replication\r\nrole:master\r\n\r\n\
                 # Cluster\r\ncluster_enabled:0\r\n"
            )),
            _ => Reply::error("This Redis command is not allowed from script"),
        })
    }
}
