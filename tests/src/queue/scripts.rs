//! The queue's scripts on a connection that blocks.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{
    COMMANDS, Call, Calls, READS, Reply, ScriptResult, decode_query, encode_query, go_on,
};
use dsync_core::queue::{Command, Query, QueryResult};
use dsync_core::redis::fence::{self, FENCE};
use redis::{Connection, Value};

use crate::process::Redis;

/// A connection on which both scripts are loaded.
pub struct Scripts {
    connection: Connection,
    commands: String,
    reads: String,
    /// How often a script was run.
    pub calls: usize,
}

impl std::fmt::Debug for Scripts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scripts").finish_non_exhaustive()
    }
}

impl Scripts {
    /// Loads the scripts. One call does all of a command, as a step of the machine does: nodes ask again for the rest.
    pub fn load(server: &Redis) -> Self {
        Self::load_these(server, &unbounded(&COMMANDS), READS)
    }

    /// Loads others.
    pub fn load_these(server: &Redis, commands: &str, reads: &str) -> Self {
        let mut connection = server.connection();
        let mut load = |source: &str| -> String {
            let loaded = redis::cmd("SCRIPT").arg("LOAD").arg(source).query(&mut connection);
            loaded.unwrap_or_else(|error| panic!("the script does not compile: {error}"))
        };
        let commands = load(commands);
        let reads = load(reads);
        Self { connection, commands, reads, calls: 0 }
    }

    /// The connection, for commands of Redis itself.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Carries commands out.
    ///
    /// # Errors
    /// What Redis or the decoder said.
    pub fn run(
        &mut self,
        queue: &Name,
        commands: &[Command],
        now: Option<u64>,
    ) -> Result<ScriptResult, String> {
        let mut calls = Calls::new(Format::LATEST, queue, commands);
        loop {
            let reply = self.call(&self.commands.clone(), &calls.call(now))?;
            let done = calls.read(reply)?;
            if !done.again {
                return Ok(done);
            }
        }
    }

    fn call(&mut self, script: &str, call: &Call) -> Result<Reply, String> {
        self.calls += 1;
        let value = evalsha(script, call).query(&mut self.connection);
        value.map(reply).map_err(|error| format!("{call:?}: {error}"))
    }

    /// Answers reads, all in one round trip but for those that are too long for one.
    ///
    /// # Errors
    /// As of [`run`](Self::run).
    pub fn ask(&mut self, queries: &[Query], now: Option<u64>) -> Result<Vec<QueryResult>, String> {
        let mut pipe = redis::pipe();
        let calls: Vec<Vec<Call>> = queries.iter().map(|query| encode_query(query, now)).collect();
        for call in calls.iter().flatten() {
            self.calls += 1;
            pipe.add_command(evalsha(&self.reads, call));
        }
        let values: Vec<Value> =
            pipe.query(&mut self.connection).map_err(|error| format!("{queries:?}: {error}"))?;
        let mut firsts = values.into_iter().map(reply);
        let mut answers = Vec::new();
        for (query, calls) in queries.iter().zip(calls) {
            let mut replies = Vec::new();
            for (call, first) in calls.iter().zip(firsts.by_ref()) {
                let mut next = go_on(call, &first);
                replies.push(first);
                while let Some(call) = next {
                    let reply = self.call(&self.reads.clone(), &call)?;
                    next = go_on(&call, &reply);
                    replies.push(reply);
                }
            }
            answers.push(decode_query(query, replies)?);
        }
        Ok(answers)
    }
}

/// The script of commands without its bounds on the work of a call.
pub fn unbounded(script: &str) -> String {
    let bounds = [
        ("MOVED_JOBS = 125\n", "MOVED_JOBS = 1000\n"),
        ("WORK_MAX = 524288\n", "WORK_MAX = 2^50\n"),
    ];
    bounds.iter().fold(script.to_owned(), |script, (bound, instead)| {
        assert!(script.contains(bound), "{bound}");
        script.replace(bound, instead)
    })
}

/// Fences all keys for that format, as a node does that activates it.
pub fn fence_all(connection: &mut Connection, format: Format) {
    let sha: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(FENCE).query(connection).expect("it compiles");
    for call in fence::calls(format) {
        evalsha(&sha, &call).exec(connection).expect("the keys can be fenced");
    }
}

/// A call as the redis crate sends it.
pub fn evalsha(sha: &str, call: &Call) -> redis::Cmd {
    let mut command = redis::cmd("EVALSHA");
    command.arg(sha).arg(call.keys.len());
    for bytes in call.keys.iter().chain(&call.args) {
        command.arg(bytes.as_slice());
    }
    command
}

/// An answer of the redis crate.
pub fn reply(value: Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Int(number) => Reply::Int(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes),
        Value::SimpleString(text) => Reply::Bytes(text.into_bytes()),
        Value::Okay => Reply::Bytes(b"OK".to_vec()),
        Value::Array(list) => Reply::List(list.into_iter().map(reply).collect()),
        other => panic!("no script answers {other:?}"),
    }
}
