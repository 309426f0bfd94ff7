//! Runs the queue's Lua scripts on a blocking Redis connection.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{
    COMMANDS, Call, Calls, READS, Reply, ScriptResult, decode_query, encode_query, follow_up_call,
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
    /// Loads the scripts without their work limits, so that one call completes a command as the
    /// state machine does. Real nodes call again for the rest.
    pub fn load(server: &Redis) -> Self {
        Self::load_from_sources(server, &without_work_limits(&COMMANDS), READS)
    }

    /// Loads the given scripts for commands and reads, and fences the keys for the latest format.
    pub fn load_from_sources(server: &Redis, commands: &str, reads: &str) -> Self {
        let mut connection = server.connection();
        let mut load = |source: &str| -> String {
            let loaded = redis::cmd("SCRIPT").arg("LOAD").arg(source).query(&mut connection);
            loaded.unwrap_or_else(|error| panic!("the script does not compile: {error}"))
        };
        let commands = load(commands);
        let reads = load(reads);
        fence_all(&mut connection, Format::LATEST);
        Self { connection, commands, reads, calls: 0 }
    }

    /// Returns the connection, for sending plain Redis commands.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Executes commands on a queue.
    ///
    /// # Errors
    /// If Redis returns an error, or the reply cannot be decoded.
    pub fn run(
        &mut self,
        queue: &Name,
        commands: &[Command],
        now: Option<u64>,
    ) -> Result<ScriptResult, String> {
        let mut calls = Calls::new(queue, commands);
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
        value.map(convert_redis_value).map_err(|error| format!("{call:?}: {error}"))
    }

    /// Executes queries in one round trip, plus further calls for results that need several.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn ask(&mut self, queries: &[Query], now: Option<u64>) -> Result<Vec<QueryResult>, String> {
        let mut pipe = redis::pipe();
        let calls: Vec<Vec<Call>> = queries.iter().map(|query| encode_query(query, now)).collect();
        for call in calls.iter().flatten() {
            self.calls += 1;
            pipe.add_command(evalsha(&self.reads, call));
        }
        let values: Vec<Value> =
            pipe.query(&mut self.connection).map_err(|error| format!("{queries:?}: {error}"))?;
        let mut firsts = values.into_iter().map(convert_redis_value);
        let mut answers = Vec::new();
        for (query, calls) in queries.iter().zip(calls) {
            let mut replies = Vec::new();
            for (call, first) in calls.iter().zip(firsts.by_ref()) {
                let mut next = follow_up_call(call, &first);
                replies.push(first);
                while let Some(call) = next {
                    let reply = self.call(&self.reads.clone(), &call)?;
                    next = follow_up_call(&call, &reply);
                    replies.push(reply);
                }
            }
            answers.push(decode_query(query, replies)?);
        }
        Ok(answers)
    }
}

/// Returns the command script with its limits on the work per call lifted.
pub fn without_work_limits(script: &str) -> String {
    let bounds = [
        ("MOVED_JOBS = 125\n", "MOVED_JOBS = 1000\n"),
        ("WORK_MAX = 524288\n", "WORK_MAX = 2^50\n"),
    ];
    bounds.iter().fold(script.to_owned(), |script, (bound, instead)| {
        assert!(script.contains(bound), "{bound}");
        script.replace(bound, instead)
    })
}

/// Fences all keys for `format`, as a node does when it activates that format.
pub fn fence_all(connection: &mut Connection, format: Format) {
    let sha: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(FENCE).query(connection).expect("it compiles");
    for call in fence::calls(format) {
        evalsha(&sha, &call).exec(connection).expect("the keys can be fenced");
    }
}

/// Builds the `EVALSHA` command for a script call.
pub fn evalsha(sha: &str, call: &Call) -> redis::Cmd {
    let mut command = redis::cmd("EVALSHA");
    command.arg(sha).arg(call.keys.len());
    for bytes in call.keys.iter().chain(&call.args) {
        command.arg(bytes.as_slice());
    }
    command
}

/// Converts a value of the redis crate into a script reply.
pub fn convert_redis_value(value: Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Int(number) => Reply::Int(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes),
        Value::SimpleString(text) => Reply::Bytes(text.into_bytes()),
        Value::Okay => Reply::Bytes(b"OK".to_vec()),
        Value::Array(list) => Reply::List(list.into_iter().map(convert_redis_value).collect()),
        other => panic!("no script answers {other:?}"),
    }
}
