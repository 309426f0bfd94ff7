//! The backing store in Redis.
//!
//! # Rules
//! - A Redis that was restarted, or that was a replica before, may have lost acknowledged writes.
//!   So each request is bound to one run (process) of the server: the run that answered the last
//!   `Live` heartbeat. Writes and reads also need a view that belongs to this run. Nodes learn of a
//!   new run by the next `Live`, and have no lease until then.
//! - A write of an epoch before that view is fenced at once, and not only when the view takes over: until
//!   then, it would get a version that the earlier run may have given.

use std::sync::Arc;

use dsync_core::cache::command::{
    BatchReply, Command, CommandResult, QueryResult, StoreReply, StoreRequest, Writer,
};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::redis::{
    COMMANDS, Gathered, READS, ROLLBACK, decode, encode, next_page_request, split_batch_reply,
};
use dsync_core::cache::view::View;
use dsync_core::compat::format::Format;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::protocol::unique_numbers::CountFrom;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::{Call, Reply};
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::gather::{BatchedResult, Writes};
use crate::store::redis::{RedisLink, Script};

/// The backing store in Redis. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RedisBacking {
    link: RedisLink,
    commands: Script,
    reads: Script,
    known: Arc<Mutex<LastLive>>,
    writes: Writes,
    count_from: CountFrom,
    /// The limit on the total size of all keys, in bytes. 0 means no limit.
    limit: u64,
}

/// What the last `Live` heartbeat and later replies have shown about the store.
#[derive(Debug, Clone, Default)]
struct LastLive {
    /// The run id of the server that answered the heartbeat. Empty before the first answer.
    run: String,
    /// The run id of the server for which the view was formed.
    view_of: String,
    /// The first epoch that is known to belong to the run in `view_of`.
    since: u64,
    /// The highest version in any reply from the current run of the server.
    version: u64,
    /// Why the last `Live` failed although Redis is reachable.
    refused: Option<CausedFault>,
    /// The cause of the last command's failure, if it failed.
    failed: Option<Box<Cause>>,
    /// The last known eviction policy, kept to restore it if the store loses its data.
    policy: Option<Policy>,
}

impl LastLive {
    fn record_view(&mut self, view: &View) {
        if view.run != self.view_of {
            self.view_of.clone_from(&view.run);
            self.since = view.epoch;
        }
    }
}

impl RedisBacking {
    /// Creates a backing store that uses `link`.
    ///
    /// # Errors
    /// `InvalidArgument` if the server is a Redis Cluster, whose restarts cannot be detected.
    pub fn new(link: RedisLink) -> Result<Self, CausedFault> {
        if link.is_cluster() {
            let text = "the cache cannot use REDIS_CLUSTER: a restarted node of a Redis Cluster can \
                 lose writes unnoticed";
            return Err(CausedFault::new(Code::InvalidArgument, text)
                .hint("set REDIS_HOST, or REDIS_SENTINELS for failover, or STORE=raft"));
        }
        let commands = Script::with_promotion_guard(&[ROLLBACK, COMMANDS.as_str()].concat());
        let reads = Script::with_promotion_guard(READS);
        Ok(Self {
            link,
            commands,
            reads,
            known: Arc::default(),
            writes: Writes::default(),
            count_from: CountFrom::default(),
            limit: 0,
        })
    }

    /// Sets the limit on the total size of all keys, in bytes.
    #[must_use]
    pub fn limited_to(self, limit: u64) -> Self {
        Self { limit, ..self }
    }

    /// Sets where the versions of a new store begin.
    #[must_use]
    pub fn counting_from(self, count_from: CountFrom) -> Self {
        Self { count_from, ..self }
    }

    /// Returns whether the versions of this empty store start at 1. That must be configured, and
    /// the store must never have had other data as far as the nodes know, which requires an
    /// append-only file.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer.
    pub async fn counts_from_one(&self) -> Result<bool, CausedFault> {
        let is_wanted = self.count_from == CountFrom::One;
        Ok(is_wanted && self.link.has_aof() && !self.link.was_emptied().await?)
    }

    /// Returns the active format of the data.
    pub(super) fn format(&self) -> Format {
        self.link.format()
    }

    /// Sends a request to Redis once: [`BackingStore::ask`](super::BackingStore::ask).
    ///
    /// # Errors
    /// Same as `BackingStore::ask`. `Do` and `Look` fail with effect `None` if Redis was restarted
    /// since the last `Live`; reads and writes also fail if the view belongs to another run.
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub async fn ask(
        &self,
        request: &StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if let StoreRequest::Do(Command::Replace { epoch: 0, .. }) = request {
            Box::pin(self.init_policy(until)).await?;
        }
        let wanted = match request {
            StoreRequest::Live(_) | StoreRequest::Report(_) => None,
            StoreRequest::Do(command) => {
                let is_of_keys = matches!(
                    command,
                    Command::Write { .. }
                        | Command::Evict { .. }
                        | Command::Claim { .. }
                        | Command::BeginRemoval { .. }
                );
                Some(self.expected_run(is_of_keys)?)
            }
            StoreRequest::Look(_) => Some(self.expected_run(true)?),
        };
        let fenced = self.fence_if_outdated(request);
        let result = self
            .send_and_decode(wanted.as_deref(), fenced.as_ref().unwrap_or(request), until)
            .await;
        let result = result.map_err(|fault| match request {
            StoreRequest::Do(_) => fault,
            // Queries, heartbeats and reports are safe to retry, whatever their outcome was.
            StoreRequest::Look(_) | StoreRequest::Live(_) | StoreRequest::Report(_) => {
                CausedFault { effect: Effect::None, ..fault }
            }
        });
        if let Ok((StoreReply::Found(QueryResult::Usage(usage)), _)) = &result
            && Box::pin(self.restore_policy(usage.policy, until)).await?
        {
            return Box::pin(self.ask(request, until)).await;
        }
        self.record_result(request, &result);
        result.map(|(result, _)| result)
    }

    /// See [`BackingStore::send_request_batch`](super::BackingStore::send_request_batch).
    pub(super) async fn send_request_batch(
        &self,
        requests: &[StoreRequest],
        until: Instant,
    ) -> Vec<BatchReply> {
        let Ok(run) = self.expected_run(true) else {
            return vec![Err(Effect::None); requests.len()];
        };
        let mut told = Vec::with_capacity(requests.len());
        drop(tokio::time::timeout_at(until, self.send_all(&run, requests, &mut told)).await);
        let told =
            told.into_iter().chain(std::iter::repeat_with(|| Some(Err(self.timeout_error()))));
        let reply = |(request, told): (_, BatchedResult)| {
            let result =
                told.ok_or(Effect::None)?.and_then(|told| self.decode_reply(request, told));
            self.record_result(request, &result);
            result.map(|(reply, _)| reply).map_err(|fault| fault.effect)
        };
        requests.iter().zip(told).map(reply).collect()
    }

    /// Sends `requests` and appends their replies to `results` in order, as they arrive.
    async fn send_all(
        &self,
        run: &str,
        requests: &[StoreRequest],
        results: &mut Vec<BatchedResult>,
    ) {
        let mut writes = Vec::new();
        let mut reads = Gathered::default();
        for request in requests {
            let call =
                encode(self.fence_if_outdated(request).as_ref().unwrap_or(request), self.limit);
            if let StoreRequest::Do(write) = request {
                writes.push(self.writes.send(self, run, write.priority_and_order_key(), call));
            } else {
                reads.push(call);
            }
        }
        if writes.is_empty() {
            match self.link.run_on_server_run(Some(run), &self.reads, &reads.into_call()).await {
                Ok((reply, run)) => {
                    let replies = split_batch_reply(reply, requests.len()).into_iter();
                    results.extend(replies.map(|reply| Some(Ok((reply?, run.clone())))));
                }
                Err(fault) => results.resize(requests.len(), Some(Err(fault))),
            }
        }
        for write in writes {
            results.push(write.await);
        }
    }

    /// Sets the eviction policy of a store that has no view: the last known policy if the store has
    /// lost its data, or else the default for a new cluster.
    async fn init_policy(&self, until: Instant) -> Result<(), CausedFault> {
        let policy = self.known.lock().policy.unwrap_or(Policy::Evict);
        self.set_policy_if_unset(policy, until).await.map(drop)
    }

    /// Restores the known policy if the store was emptied and a node that did not know that policy
    /// has set the default. Returns whether the policy was restored.
    async fn restore_policy(&self, found: Policy, until: Instant) -> Result<bool, CausedFault> {
        let known = self.known.lock().policy;
        match known.filter(|known| found == Policy::Evict && *known != found) {
            Some(known) => self.set_policy_if_unset(known, until).await,
            None => Ok(false),
        }
    }

    /// Sets the policy unless one has been chosen already. Returns whether it was set.
    async fn set_policy_if_unset(
        &self,
        policy: Policy,
        until: Instant,
    ) -> Result<bool, CausedFault> {
        let request = StoreRequest::Do(Command::SetPolicy { policy, if_none: true });
        let told = self.send_and_decode(Some(&self.expected_run(false)?), &request, until).await;
        let (reply, _) = told.map_err(|fault| CausedFault { effect: Effect::None, ..fault })?;
        Ok(reply == StoreReply::Done(CommandResult::Is(true)))
    }

    /// If a write's epoch belongs to an earlier run of the server, returns a copy with an epoch
    /// that is always fenced.
    ///
    /// The write is still sent, because the store may recognise its id. The flush of a dirty cache
    /// line already has its version, and is left unchanged.
    fn fence_if_outdated(&self, request: &StoreRequest) -> Option<StoreRequest> {
        let StoreRequest::Do(command @ Command::Write { key, by, id, write }) = request else {
            return None;
        };
        command.op()?;
        let epoch = match by {
            Writer::Holder(_, session) => session.epoch,
            Writer::Home(epoch) => *epoch,
        };
        let same = || Command::Write {
            key: key.clone(),
            by: Writer::Home(0),
            id: *id,
            write: write.clone(),
        };
        (epoch < self.known.lock().since).then(|| StoreRequest::Do(same()))
    }

    /// Returns the run id of the server that requests are bound to. With `by_view`, fails unless
    /// the view belongs to that run.
    fn expected_run(&self, by_view: bool) -> Result<String, CausedFault> {
        let known = self.known.lock();
        if known.run.is_empty() {
            let text = format!("this node has not connected to {} yet", self.link.name());
            return Err(self.link.attach_cause(KnownError::Silent, CausedFault::unavailable(text)));
        }
        if by_view && known.view_of != known.run {
            let name = self.link.name();
            let text =
                format!("the cache nodes have not formed a new view since {name} was restarted");
            return Err(self.link.attach_cause(KnownError::Silent, CausedFault::unavailable(text)));
        }
        Ok(known.run.clone())
    }

    async fn send_and_decode(
        &self,
        wanted: Option<&str>,
        request: &StoreRequest,
        until: Instant,
    ) -> Result<(StoreReply, String), CausedFault> {
        let asked = tokio::time::timeout_at(until, self.send(wanted, request));
        self.decode_reply(request, asked.await.map_err(|_| self.timeout_error())??)
    }

    fn timeout_error(&self) -> CausedFault {
        let fault = self.link.unresponsive_fault(CausedFault::unknown, "did not answer in time");
        CausedFault { code: Code::Unavailable, ..fault }
    }

    fn decode_reply(
        &self,
        request: &StoreRequest,
        (reply, run): (Reply, String),
    ) -> Result<(StoreReply, String), CausedFault> {
        let result = decode(request, &run, reply).map_err(|why| {
            let text = format!("{}: {why}", self.link.name());
            CausedFault { effect: Effect::Unknown, ..CausedFault::new(Code::Internal, text) }
        })?;
        Ok((result, run))
    }

    /// Sends a request, and returns the script's reply and the run id of the server.
    async fn send(
        &self,
        wanted: Option<&str>,
        request: &StoreRequest,
    ) -> Result<(Reply, String), CausedFault> {
        let mut call = encode(request, self.limit);
        if let (Some(run), StoreRequest::Do(write @ Command::Write { .. })) = (wanted, request) {
            match self.writes.send(self, run, write.priority_and_order_key(), call).await {
                Some(told) => return told,
                None => call = encode(request, self.limit),
            }
        }
        if !matches!(request, StoreRequest::Look(_)) {
            return Box::pin(self.call(wanted, call)).await;
        }
        loop {
            let (reply, run) =
                Box::pin(self.link.run_on_server_run(wanted, &self.reads, &call)).await?;
            match next_page_request(request, &reply) {
                Some(next) => call = encode(&next, self.limit),
                None => return Ok((reply, run)),
            }
        }
    }

    /// Calls the Lua script that executes commands.
    pub(super) async fn call(
        &self,
        wanted: Option<&str>,
        mut call: Call,
    ) -> Result<(Reply, String), CausedFault> {
        let run = self.link.current_run_id();
        let version = {
            let known = self.known.lock();
            if run.as_ref() == Some(&known.run) { known.version } else { 0 }
        };
        call.args.push(version.to_string().into_bytes());
        self.link.run_on_server_run(wanted, &self.commands, &call).await
    }

    fn record_result(
        &self,
        request: &StoreRequest,
        result: &Result<(StoreReply, String), CausedFault>,
    ) {
        let mut known = self.known.lock();
        if let StoreRequest::Do(_) = request {
            known.failed = result.as_ref().err().and_then(|fault| fault.cause.clone());
        }
        match (request, result) {
            (_, Ok((StoreReply::Seen(query_result), run))) => {
                if known.run != *run {
                    (known.run, known.version) = (run.clone(), 0);
                }
                known.refused = None;
                known.record_view(&query_result.view);
            }
            (
                _,
                Ok((
                    StoreReply::Done(CommandResult::Written { item, .. })
                    | StoreReply::Found(QueryResult::Item { item, .. }),
                    run,
                )),
            ) if *run == known.run => {
                known.version = known.version.max(item.version);
            }
            // A store that was just emptied has no policy, which is reported as the legacy policy.
            (_, Ok((StoreReply::Found(QueryResult::Usage(usage)), _)))
                if usage.policy != Policy::Legacy || usage.size.keys > 0 =>
            {
                known.policy = Some(usage.policy);
            }
            // The script has removed the view, so the next view skips the lost versions.
            (_, Err(fault))
                if fault.redis().is_some_and(|it| it.kind == KnownError::RolledBack) =>
            {
                known.version = 0;
            }
            (StoreRequest::Live(_), Err(fault)) => known.refused = Some(fault.clone()),
            // This node has activated the view itself.
            (
                StoreRequest::Do(Command::Replace { view, .. }),
                Ok((StoreReply::Done(CommandResult::Is(true)), run)),
            ) if *run == known.run => {
                known.record_view(view);
            }
            _ => {}
        }
    }

    /// Returns the store's name for error messages.
    pub fn name(&self) -> String {
        self.link.name()
    }

    /// Returns the current connection error, or else any heartbeat error and unsafe Redis settings.
    pub fn problems(&self) -> Vec<CausedFault> {
        if let Some(why) = self.link.problem() {
            return vec![why];
        }
        let refused = self.known.lock().refused.clone();
        refused.into_iter().chain(self.link.unsafe_settings()).collect()
    }

    /// Returns why Redis is unusable, or else why the last command failed.
    pub fn failure(&self) -> Option<Box<Cause>> {
        self.link.problem().map_or_else(|| self.known.lock().failed.clone(), |fault| fault.cause)
    }

    /// Returns the connection to Redis.
    pub fn link(&self) -> &RedisLink {
        &self.link
    }
}
