//! Differential testing of the cache: sends the same requests to the state machine and to the Redis
//! scripts.

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::Key;
use dsync_core::cache::redis::{COMMANDS, Gathered, READS, decode, encode, split_batch_reply};
use dsync_core::cache::view::HeartbeatReply;
use dsync_core::raft::LogPosition;
use redis::{Connection, Value};

use super::random::Now;
use crate::process::Redis;
use crate::queue::scripts::{convert_redis_value, evalsha};

/// The cache's state machine and its Redis scripts, side by side.
pub struct Differential {
    /// The state machine.
    pub machine: BackingMachine,
    /// The state machine's clock.
    pub now_ms: u64,
    connection: Connection,
    commands: String,
    reads: String,
    index: u64,
}

impl std::fmt::Debug for Differential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Twins").field("machine", &self.machine).finish_non_exhaustive()
    }
}

impl Differential {
    /// Creates both stores, empty.
    pub fn new(server: &Redis) -> Self {
        Self::with_write_script(server, &COMMANDS)
    }

    /// Like `new`, but loads `commands` as the Lua script for writes.
    pub fn with_write_script(server: &Redis, commands: &str) -> Self {
        let mut connection = server.connection();
        let mut load = |source: &str| -> String {
            let loaded = redis::cmd("SCRIPT").arg("LOAD").arg(source).query(&mut connection);
            loaded.unwrap_or_else(|error| panic!("the script does not compile: {error}"))
        };
        let commands = load(commands);
        let reads = load(READS);
        let machine = BackingMachine::new();
        let mut both = Self { machine, now_ms: 1_000, connection, commands, reads, index: 0 };
        both.reset_stores();
        both
    }

    /// Empties both stores, and marks the keys in Redis as having the latest format.
    pub fn reset_stores(&mut self) {
        redis::cmd("FLUSHDB").exec(&mut self.connection).expect("Redis is there");
        self.machine = BackingMachine::new();
        let mut set = redis::cmd("SET");
        set.arg("dsync:{dsync-cache}:format").arg(dsync_core::compat::format::Format::LATEST.0);
        set.exec(&mut self.connection).expect("Redis is there");
        let clock = Command::SetClock(dsd::telemetry::wall_ms() - self.now_ms);
        self.send_to_machine(&StoreRequest::Do(clock));
    }

    /// Returns the connection, for sending plain Redis commands.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Returns the state machine's current epochs.
    pub fn now(&self) -> Now {
        Now { epoch: self.machine.view().epoch, serving: self.machine.serving_epoch() }
    }

    /// Returns the version of a key in the state machine.
    pub fn version(&self, key: &Key) -> u64 {
        let found = self.machine.execute_query(self.now_ms, &Query::Get(key.clone()));
        if let QueryResult::Item { item, .. } = found { item.version } else { 0 }
    }

    /// Sends a request to the Redis scripts only, and returns their reply.
    ///
    /// # Errors
    /// If Redis returns an error, or the reply cannot be decoded.
    pub fn redis(&mut self, request: &StoreRequest) -> Result<StoreReply, String> {
        let sha =
            if matches!(request, StoreRequest::Look(_)) { &self.reads } else { &self.commands };
        let value: Result<Value, _> = evalsha(sha, &encode(request, 0)).query(&mut self.connection);
        decode(
            request,
            "r",
            convert_redis_value(value.map_err(|error| format!("{request:?}: {error}"))?),
        )
    }

    /// Sends several writes, or several reads, to both stores and returns the replies. The scripts
    /// receive them in one call.
    ///
    /// # Errors
    /// If the replies differ.
    pub fn send_batch_to_both(
        &mut self,
        requests: &[StoreRequest],
    ) -> Result<Vec<StoreReply>, String> {
        let mut call = Gathered::default();
        for request in requests {
            call.push(encode(request, 0));
        }
        let is_read = matches!(requests.first(), Some(StoreRequest::Look(_)));
        let sha = if is_read { &self.reads } else { &self.commands };
        let value: Result<Value, _> = evalsha(sha, &call.into_call()).query(&mut self.connection);
        let replies = convert_redis_value(value.map_err(|error| format!("{requests:?}: {error}"))?);
        let compared = |(request, theirs): (_, Option<_>)| {
            let theirs = decode(request, "r", theirs.ok_or("a request was not executed")?)?;
            self.compare_with_machine(request, &theirs)
        };
        requests.iter().zip(split_batch_reply(replies, requests.len())).map(compared).collect()
    }

    /// Sends a request to the state machine only, and returns its reply.
    pub fn send_to_machine(&mut self, request: &StoreRequest) -> StoreReply {
        match request {
            StoreRequest::Do(command) => {
                self.index += 1;
                let at = LogPosition { index: self.index, term: 1, t_ms: self.now_ms };
                let batch = Batch { commands: vec![command.clone()], limit: 0 };
                let done = self.machine.apply(at, &batch).pop();
                StoreReply::Done(done.expect("one answer per command"))
            }
            StoreRequest::Look(query) => {
                StoreReply::Found(self.machine.execute_query(self.now_ms, query))
            }
            StoreRequest::Report(_) => panic!("only a Raft leader answers reports"),
            StoreRequest::Live(_) => StoreReply::Seen(HeartbeatReply {
                view: self.machine.view().clone(),
                serving: self.machine.serving_epoch(),
                run: "r".to_owned(),
                beats: Vec::new(),
                news: Some(self.machine.heartbeat_status(Vec::new())),
            }),
        }
    }

    /// Sends a request to both stores and returns their common reply.
    ///
    /// # Errors
    /// If the replies differ.
    pub fn send_to_both(&mut self, request: &StoreRequest) -> Result<StoreReply, String> {
        let theirs = self.redis(request)?;
        self.compare_with_machine(request, &theirs)
    }

    fn compare_with_machine(
        &mut self,
        request: &StoreRequest,
        theirs: &StoreReply,
    ) -> Result<StoreReply, String> {
        let ours = self.send_to_machine(request);
        if normalize_reply(ours.clone()) == normalize_reply(theirs.clone()) {
            return Ok(ours);
        }
        Err(format!("{request:?}:\nthe machine: {ours:?}\nRedis: {theirs:?}"))
    }
}

/// Normalizes a reply for comparison: rounds times to the hour and clears figures that the stores
/// count differently. Also returns the raw bytes of the value.
fn normalize_reply(mut result: StoreReply) -> (StoreReply, Option<Vec<u8>>) {
    let hours = |ttl: &mut Option<u64>| *ttl = ttl.map(|ms| (ms + 1_800_000) / 3_600_000);
    let mut bytes = None;
    match &mut result {
        StoreReply::Done(CommandResult::Written { item, ttl_ms, .. })
        | StoreReply::Found(QueryResult::Item { item, ttl_ms, .. }) => {
            hours(ttl_ms);
            bytes = item.value.as_ref().map(|value| value.bytes.as_slice().to_vec());
        }
        StoreReply::Found(QueryResult::Keys { keys, .. }) => {
            for key in keys {
                hours(&mut key.ttl_ms);
            }
        }
        StoreReply::Found(QueryResult::Size(size)) => (size.bytes, size.limit) = (0, 0),
        StoreReply::Found(QueryResult::Usage(usage)) => {
            // The stores account for memory differently, so compare only whether any memory is in
            // use.
            (usage.size.bytes, usage.size.limit) = (0, 0);
            usage.counted_bytes = usage.counted_bytes.min(1);
            usage.pinned_bytes = usage.pinned_bytes.min(1);
        }
        StoreReply::Found(QueryResult::Sample(all)) => all.iter_mut().for_each(|one| one.bytes = 0),
        StoreReply::Seen(heartbeat_reply) => {
            heartbeat_reply.beats.clear();
            heartbeat_reply.news.iter_mut().for_each(|news| news.stamps.clear());
        }
        StoreReply::Done(_)
        | StoreReply::Reported(_)
        | StoreReply::Executed(..)
        | StoreReply::Found(
            QueryResult::Loading { .. }
            | QueryResult::ValueVersion(_)
            | QueryResult::Items(_)
            | QueryResult::Removal(..),
        ) => {}
    }
    (result, bytes)
}
