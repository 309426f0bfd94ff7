//! The state of one Redis client: its identity, transaction and subscriptions.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::cache::stream::PipelineId;
use dsync_core::protocol::error::CausedFault;
use dsync_core::resp::client::{Client, ClientCommand, Credentials, Filter};
use dsync_core::resp::info::{self, About};
use dsync_core::resp::keys::plain_cache_key;
use dsync_core::resp::reply::{Failure, Reply, Version};
use dsync_core::resp::request::{self, Control, Request};
use dsync_core::resp::table::{self, Command, Kind};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::pubsub::Listener;
use super::refusals;
use super::sentinel::Sentinel;
use super::store::{Caller, Store};
use super::transaction::Multi;
use super::{RespState, now_us};
use crate::gateways::node::ScopedClient;
use crate::gateways::node::scope::NameScope;
use crate::inbound::AuthorizedHandler;
use crate::inbound::memory::Share;
use crate::roles::cache::Hit;

const NO_PASSWORD: &str = "AUTH <password> called without any password configured for the default \
    user. Are you sure your configuration is correct?";
const HELLO_WITHOUT_AUTH: &str = "NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
    authenticate the client and select the RESP protocol version at the same time";

/// The protocol state of one connected Redis client.
pub(super) struct Session {
    pub(super) state: RespState,
    pub(super) client: Client,
    /// Access to the node with the client's rights. `None` before `AUTH` if the node requires a
    /// token.
    pub(super) node: Option<ScopedClient>,
    /// Whether to close the connection once the pending replies are sent.
    pub(super) ends: bool,
    pub(super) multi: Multi,
    /// The prefixes that the token is limited to.
    pub(super) prefixes: Option<Arc<[String]>>,
    /// The memory reserved for replies that have not been written yet.
    pub(super) reply_memory: Share,
    /// Publishes the authenticated caller, so that the connection can close when the caller's token
    /// becomes invalid.
    caller: watch::Sender<Option<ScopedClient>>,
    pub(super) gone: CancellationToken,
    /// Tells the cache which requests are of this connection.
    pub(super) pipeline: Arc<PipelineId>,
    /// Whether the connection has popped, and so may use the room that a full cache keeps for workers.
    pub(super) is_worker: AtomicBool,
    /// A cache version that was observed while the client was still connected.
    known_version: u64,
    /// Whether a write of the last commands has an unknown outcome, and is being finished as a late
    /// write. The rest of its pipeline must then be finished too: it may set the time to live.
    pub(super) has_late_write: bool,
    pub(super) sentinel: Sentinel,
    pub(super) listener: Listener,
}

pub(super) fn not_authenticated() -> Reply {
    Reply::Error("NOAUTH Authentication required.".to_owned())
}

impl Session {
    pub(super) fn new(
        state: RespState,
        caller: watch::Sender<Option<ScopedClient>>,
        gone: CancellationToken,
    ) -> Self {
        let mut session = Self {
            client: Client::default(),
            reply_memory: state.memory.replies.new_reservation(),
            state,
            node: None,
            ends: false,
            multi: Multi::default(),
            prefixes: None,
            caller,
            gone,
            pipeline: Arc::new(rand::random()),
            is_worker: AtomicBool::new(false),
            known_version: 0,
            has_late_write: false,
            sentinel: Sentinel::default(),
            listener: Listener::default(),
        };
        session.reset();
        session
    }

    fn reset(&mut self) {
        self.client = Client::new(self.state.connection, self.state.from.to_string());
        (self.multi, self.sentinel, self.listener) = Default::default();
        self.set_access(self.state.authenticator.admit(None).ok());
        self.publish_client();
    }

    /// Shows the client's current settings to `CLIENT LIST` and to reports of usage.
    fn publish_client(&self) {
        self.state.memory.meter.set_redis_client(&self.client, &self.listener.subscriptions);
    }

    /// Handles `CLIENT LIST`. A token with a prefix sees only its own connection.
    fn list_clients(&self, filter: &Filter) -> Reply {
        let mut all = self.state.counters.users.redis_connections();
        all.retain(|it| self.prefixes.is_none() || it.client.id == self.client.id);
        let text = filter.list(&all);
        if self.reply_memory.try_grow(text.len()) {
            Reply::Text(text)
        } else {
            Failure::OutOfMemory.reply()
        }
    }

    fn set_access(&mut self, access: Option<Arc<dyn AuthorizedHandler>>) {
        let authenticator = Arc::clone(&self.state.authenticator);
        let stop = self.state.stop.clone();
        self.node = access.map(|access| ScopedClient {
            access,
            authenticator,
            stop,
            reply_memory: None,
            delay: std::time::Duration::ZERO,
        });
        let prefixes = self.node.as_ref().and_then(ScopedClient::key_prefixes).map(Into::into);
        // The subscriptions were checked against the previous token.
        self.ends |= self.listener.is_active() && prefixes != self.prefixes;
        self.prefixes = prefixes;
        self.caller.send_replace(self.node.clone());
    }

    /// Returns whether the client is authenticated and wants no Sentinel events, so that waiting
    /// for its input needs no timer.
    pub(super) const fn waits_without_timer(&self) -> bool {
        self.node.is_some() && !self.listener.wants_failovers
    }

    pub(super) fn is_writer(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.access.caller().admission.right >= Right::Writer)
    }

    pub(super) fn local_cache_cannot_serve(&self) -> bool {
        self.node
            .as_ref()
            .and_then(|node| node.access.local_cache().state()?.cannot_serve)
            .is_some()
    }

    /// Reads a key from this node's replica, if that is possible without a request.
    pub(super) fn read_from_local_cache(&self, key: &[u8]) -> Option<Hit> {
        if self.multi.is_open() || self.is_subscribed_in_resp2() {
            return None;
        }
        let node =
            self.node.as_ref().filter(|it| it.access.caller().admission.right >= Right::Reader)?;
        // The replica answers misses too, so this must be exactly the key that a write would use.
        let mut buffer = String::new();
        let name = plain_cache_key(self.client.db, key, &mut buffer)?;
        let is_allowed = node.key_prefixes().is_none_or(|all| NameScope::All(name).is_within(all));
        is_allowed.then(|| node.access.local_cache().hit(name))?
    }

    /// Parses a command of `length` bytes into a request. Inside a transaction, most commands are
    /// queued instead, and the request holds only the reply. `cut` is the length of a discarded
    /// oversized argument.
    pub(super) fn parse_and_record_refusal(
        &mut self,
        words: &[&[u8]],
        length: usize,
        cut: Option<usize>,
    ) -> Request {
        let request = self.parse(words, length, cut);
        if let (Request::Answer(reply), Some(name)) = (&request, words.first()) {
            refusals::record_if_refused(
                &*self.state.authenticator,
                self.node.as_ref(),
                name,
                reply,
            );
        }
        request
    }

    /// Refuses a command that was too long to be read.
    pub(super) fn refuse_oversized_command(&mut self, refusal: Reply) -> Request {
        self.record_limit_refusal("a long Redis command", &refusal, refusals::VALUE_SIZE_FIX);
        self.refuse(refusal)
    }

    fn record_limit_refusal(&self, asked: &str, refusal: &Reply, fix: &str) {
        if let Reply::Error(why) = refusal {
            let (authenticator, node) = (&*self.state.authenticator, self.node.as_ref());
            refusals::record_refusal(authenticator, node, Code::LimitReached, asked, why, fix);
        }
    }

    fn parse(&mut self, words: &[&[u8]], length: usize, cut: Option<usize>) -> Request {
        let allowed = table::resolve_command(words)
            .and_then(|command| self.check_command_allowed(command).and(Ok(command)));
        let command = match allowed {
            Ok(command) => command,
            Err(refusal) => return self.refuse(refusal),
        };
        if command.name == "exec" {
            self.multi.is_exec_in_capitals = words.first().is_some_and(|name| *name == b"EXEC");
        }
        let db = self.multi.db().unwrap_or(self.client.db);
        let context = request::Context {
            db,
            now_us: now_us(),
            is_queued: self.multi.is_open(),
            discarded: cut,
        };
        let request = request::parse(command, words, &context);
        if let Request::Refused(refusal, _) = &request {
            self.record_limit_refusal("a Redis write", refusal, refusals::VALUE_SIZE_FIX);
            self.count_refusal(refusal);
            if command.name == "watch" {
                self.multi.fail_watch();
            }
        }
        if let Err(refusal) = self.check_argument_permissions(&request) {
            return self.refuse(refusal);
        }
        if let (Kind::Read | Kind::Write, Request::Answer(reply)) = (command.kind, &request) {
            self.count_refusal(reply);
        }
        if self.multi.is_open() && !matches!(request, Request::Control(_)) {
            return Request::Answer(self.multi.queue(request, length, &self.state.common));
        }
        request
    }

    /// Refuses a command, and marks its transaction as failed.
    pub(super) fn refuse(&mut self, refusal: Reply) -> Request {
        self.multi.mark_failed();
        self.count_refusal(&refusal);
        Request::Answer(refusal)
    }

    /// Counts an error reply in the metrics, because many programs ignore cache errors and
    /// operators must be able to see them.
    fn count_refusal(&self, reply: &Reply) {
        if let Some(node) = self.node.as_ref().filter(|_| reply.rejects_command()) {
            node.access.local_cache().count_refusal();
        }
    }

    fn check_command_allowed(&self, command: &Command) -> Result<(), Reply> {
        let name = command.name;
        let is_for_subscribers =
            name.ends_with("subscribe") || ["ping", "quit", "reset"].contains(&name);
        if self.is_subscribed_in_resp2() && !is_for_subscribers {
            return Err(Reply::error(format!(
                "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context"
            )));
        }
        match &self.node {
            Some(node) => command
                .allow(node.access.caller().admission.right)
                .inspect_err(|_| self.state.authenticator.record_permission_denied()),
            None if command.kind == Kind::Entry => Ok(()),
            None => Err(not_authenticated()),
        }
    }

    /// Returns whether the client has subscriptions in RESP2, where messages are indistinguishable
    /// from replies.
    fn is_subscribed_in_resp2(&self) -> bool {
        self.client.version == Version::Resp2 && !self.listener.subscriptions.is_empty()
    }

    /// Checks the permissions that depend on a command's arguments. All keys are checked before any
    /// key is changed.
    fn check_argument_permissions(&self, request: &Request) -> Result<(), Reply> {
        self.check_channel_permissions(request)?;
        let (Some(node), Request::Keys(command)) = (&self.node, request) else { return Ok(()) };
        if node.prefixes().is_none() {
            return Ok(());
        }
        command.keys().iter().try_for_each(|key| {
            let denied =
                |fault: CausedFault| Failure::Denied(format!("{}, not for {key}", fault.message));
            node.check_key_scope(&NameScope::All(key.as_str()))
                .map_err(|fault| denied(fault).reply())
        })
    }

    /// Returns a handle to the cache with the client's rights.
    pub(super) fn store(&self) -> Result<Store<'_>, Failure> {
        let node =
            self.node.as_ref().ok_or_else(|| Failure::Refused("not authenticated".to_owned()))?;
        let common = &*self.state.common;
        Ok(Store {
            node,
            common,
            reply_memory: &self.reply_memory,
            caller: Caller::Waits(&self.gone),
            pipeline: *self.pipeline,
            is_worker: &self.is_worker,
            known_version: self.known_version,
        })
    }

    /// Prepares the session for commands on keys, and returns whether the node cannot serve. Such a
    /// node may have been paused, so it must not run the commands of a client that has disconnected
    /// in the meantime.
    pub(super) fn begin_commands(&mut self) -> bool {
        let state = self.node.as_ref().and_then(|node| node.access.local_cache().state());
        let is_out = state.is_some_and(|state| state.cannot_serve.is_some());
        if self.gone.is_cancelled() {
            return is_out && !self.has_late_write;
        }
        self.has_late_write = false;
        self.known_version = state.filter(|_| !is_out).map_or(0, |state| state.known_version);
        is_out
    }

    /// Converts a result into a reply.
    pub(super) fn reply_for(&mut self, result: Result<Reply, Failure>) -> Reply {
        result.unwrap_or_else(|failure| {
            self.record_failure(&failure);
            failure.reply()
        })
    }

    /// Like [`Self::reply_for`], but returns `None` if the failure closes the connection. As with a
    /// Redis that stops, the client then gets no error: Celery's worker would exit, and phpredis
    /// would take it for a missing value.
    pub(super) fn reply_unless_closing(&mut self, result: Result<Reply, Failure>) -> Option<Reply> {
        result.map_or_else(|it| (!self.record_failure(&it)).then(|| it.reply()), Some)
    }

    /// Closes the connection if this node cannot serve, because libraries only fail over when their
    /// connection ends. Returns whether it does.
    pub(super) fn record_failure(&mut self, failure: &Failure) -> bool {
        let is_cache =
            self.node.as_ref().is_some_and(|node| node.access.local_cache().state().is_some());
        let closes = failure.is_outage()
            && !self.gone.is_cancelled()
            && (!is_cache || self.local_cache_cannot_serve());
        self.ends |= closes;
        self.has_late_write |= matches!(failure, Failure::Unknown(_));
        if matches!(failure, Failure::Refused(_) | Failure::TooLong(_)) {
            let asked = "a Redis command or script";
            self.record_limit_refusal(asked, &failure.reply(), refusals::LESS_WORK_FIX);
        }
        closes
    }

    /// Executes a single command outside of a pipeline batch. Most commands have one reply.
    pub(super) async fn execute(&mut self, request: Request) -> Vec<Reply> {
        let request = match self.work_for(request) {
            Ok(work) => return Box::pin(self.run(vec![work])).await,
            Err(request) => request,
        };
        if matches!(request, Request::Sentinel(_)) {
            let reply = Box::pin(self.execute_cache_query(request)).await.ok();
            // On failure, close the connection without a reply. Some libraries raise an exception
            // on an error or nil, but all try the next Sentinel if this one seems dead.
            self.ends |= reply.is_none();
            return Vec::from_iter(reply);
        }
        if matches!(request, Request::Listing(..)) {
            let result = Box::pin(self.execute_cache_query(request)).await;
            return Vec::from_iter(self.reply_unless_closing(result));
        }
        let Request::Control(control) = request else {
            return vec![self.execute_non_key_command(request).await];
        };
        vec![match control {
            Control::Subscribe(_) if self.multi.is_open() => {
                self.multi.mark_failed();
                Reply::error("Command not allowed inside a transaction")
            }
            Control::Subscribe(change) => {
                let replies = Box::pin(self.change_subscriptions(change)).await;
                self.publish_client();
                return replies;
            }
            Control::Watch(call) => return Vec::from_iter(Box::pin(self.watch(call)).await),
            Control::Multi | Control::Discard | Control::Exec => {
                self.execute_non_key_command(Request::Control(control)).await
            }
            Control::Reset => {
                self.reset();
                Reply::status("RESET")
            }
            Control::Quit => {
                self.ends = true;
                Reply::OK
            }
        }]
    }

    /// Executes a command that a transaction may queue, other than a command on keys.
    pub(super) async fn execute_non_key_command(&mut self, request: Request) -> Reply {
        match request {
            Request::Answer(reply) => reply,
            Request::Client(ClientCommand::List(filter)) => self.list_clients(&filter),
            Request::Client(command) => {
                let reply = self.client.execute(command);
                self.publish_client();
                reply
            }
            Request::Auth(credentials) => {
                self.authenticate(&credentials).err().unwrap_or(Reply::OK)
            }
            Request::Hello(hello) => {
                match hello.credentials.as_ref().map(|it| self.authenticate(it)) {
                    Some(Err(refusal)) => refusal,
                    None if self.node.is_none() => Reply::Error(HELLO_WITHOUT_AUTH.to_owned()),
                    Some(Ok(())) | None => {
                        let reply = self.client.hello(hello);
                        self.publish_client();
                        reply
                    }
                }
            }
            Request::Ping(message) if self.is_subscribed_in_resp2() => {
                Reply::Array(vec![Reply::bulk("pong"), message.unwrap_or_else(|| Reply::bulk(""))])
            }
            Request::PubSub(inquiry) => {
                let result = Box::pin(self.answer_inquiry(&inquiry)).await;
                self.reply_for(result)
            }
            Request::Unwatch => self.multi.unwatch(),
            Request::Ping(_)
            | Request::Role
            | Request::Listing(..)
            | Request::Info(_)
            | Request::Config(_)
            | Request::Sentinel(_) => {
                let result = Box::pin(self.execute_cache_query(request)).await;
                self.reply_for(result)
            }
            Request::Keys(_) | Request::Refused(..) | Request::Control(_) => {
                Reply::error("this command is not allowed in this context")
            }
        }
    }

    async fn execute_cache_query(&self, request: Request) -> Result<Reply, Failure> {
        let store = self.store()?;
        if let Request::Listing(db, listing) = request {
            return store.list(db, listing).await;
        }
        if let Request::Sentinel(question) = request {
            return Ok(Sentinel::answer(&self.state, question, &store.member_addresses().await?));
        }
        if let Request::Config(patterns) = &request {
            let cache = store.statistics_if_wanted(info::config_needs_usage(patterns)).await;
            let usage = cache.as_ref().map(|cache| &cache.usage);
            return Ok(info::config(usage, self.client.db, patterns));
        }
        store.check_serving().await?;
        if let Request::Ping(message) = request {
            return Ok(message.unwrap_or(Reply::status("PONG")));
        }
        if request == Request::Role {
            return Ok(info::role());
        }
        let sections = if let Request::Info(sections) = request { sections } else { Vec::new() };
        let mut cache = store.statistics_if_wanted(info::needs_usage(&sections)).await;
        if let (Some(cache), Some(own)) = (&mut cache, &self.prefixes)
            && info::counts_keys(&sections)
        {
            cache.databases = store.count_keys(own).await;
        }
        let me = &self.state.node;
        let counted = self.state.counters.read();
        let about = About {
            node: &me.node,
            version: &me.version,
            run_id: store.common.run_id,
            process_id: std::process::id(),
            port: self.state.local.map_or(0, |local| local.port()),
            db: self.client.db,
            clients: store.common.connection_count(),
            blocked: store.node.access.local_cache().blocking_pops().map_or(0, |it| it.count()),
            clients_max: self.state.limits.clients,
            refused: counted.refused,
            connections: counted.accepted,
            requests: store.common.commands.load(std::sync::atomic::Ordering::Relaxed),
            uptime: store.common.started.elapsed().as_secs(),
            lookups: store.common.lookups.get(),
            traffic: store.common.traffic.get(),
            cache: cache.as_ref(),
        };
        Ok(info::info(about, &sections))
    }

    /// If a node has left since the last call, returns the messages that announce this node as the
    /// new master to a client that subscribes to Sentinel events.
    pub(super) async fn poll_sentinel_events(&mut self) -> Vec<Reply> {
        let Ok(store) = self.store() else { return Vec::new() };
        let members = store.live_member_addresses().await.ok();
        self.sentinel.failover_events(&self.state, &self.listener.subscriptions, members)
    }

    /// Handles `AUTH`, whose password is the token. A node without a secret behaves like a Redis
    /// without a password.
    fn authenticate(&mut self, Credentials(user, password): &Credentials) -> Result<(), Reply> {
        let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
        let wrong = || Reply::Error(wrong.to_owned());
        let authenticator = Arc::clone(&self.state.authenticator);
        if authenticator.is_open() {
            return match user.as_deref() {
                Some(b"default") => Ok(()),
                Some(_) => Err(wrong()),
                None => Err(Reply::error(NO_PASSWORD)),
            };
        }
        let token = String::from_utf8_lossy(password);
        let access = authenticator.admit(Some(token.trim())).map_err(|refusal| {
            authenticator.record_auth_failure(&refusal);
            refusals::record_refusal(
                &*authenticator,
                None,
                Code::Denied,
                "the Redis command AUTH",
                &refusal.text,
                refusals::TOKEN_FIX,
            );
            wrong()
        })?;
        self.set_access(Some(access));
        Ok(())
    }
}
