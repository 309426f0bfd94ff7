//! `MULTI`, `EXEC` and `WATCH`.
//!
//! A transaction is one atomic change, unless it lists keys, or is too large and has several keys.
//! It then runs command by command.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::vec;

use dsync_core::cache::op::{Condition, Key};
use dsync_core::resp::batch::{Gather, KeyCommand};
use dsync_core::resp::client::ClientCommand;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::request::{Listing, Request};
use dsync_core::resp::step::Step;

use super::common::{BACKLOG_PER_CONNECTION, Backlog, Common};
use super::ordered::Executed;
use super::session::Session;
use super::store::Caller;
use super::wire::OWN_BYTES;
use crate::inbound::memory::PATIENCE;

/// Memory of a queued command for each of its keys, besides its bytes.
const STEP_BYTES: usize = 256;
/// Memory overhead of each key in [`Queue::stale_keys`], excluding the key's bytes.
const KEY_BYTES: usize = 48;
const TOO_LONG: &str = "command not executed: the replies are too long";
const SEVERAL_WATCHED: &str = "WATCH of several keys is not supported";
const OTHER_THAN_WATCHED: &str = "EXECABORT Transaction discarded: after WATCH it can use only \
    the watched key";

/// A client's open transaction and watched key.
#[derive(Default)]
pub(super) struct Transaction {
    queue: Option<Queue>,
    watch: Watch,
    /// Whether a command has failed to reserve memory for its reply since `EXEC` began.
    pub(super) has_failed_reservation: bool,
    /// Whether the next request continues the previous command, which is being read in parts.
    pub(super) is_within_command: bool,
}

#[derive(Default)]
enum Watch {
    #[default]
    Nothing,
    /// The watched key, and the condition that it must still meet at `EXEC`.
    Key(Key, Condition),
    /// `WATCH` has failed. `EXEC` must then fail too, because the client may not have checked the
    /// reply.
    Failed,
}

#[derive(Default)]
struct Queue {
    requests: Vec<Request>,
    /// The database that will be selected once the queued commands have run.
    db: u8,
    is_spoiled: bool,
    bytes: usize,
    backlog: Backlog,
    /// If the transaction was too large, the keys that it would have replaced or removed, as far as
    /// memory allowed recording them. `EXEC` evicts these keys.
    stale_keys: Option<Vec<Key>>,
}

impl Queue {
    fn grow(&mut self, bytes: usize, common: &Common) -> bool {
        self.bytes += bytes;
        self.backlog
            .grow_to(self.bytes.saturating_sub(OWN_BYTES).next_multiple_of(OWN_BYTES), common)
    }

    fn record_keys_to_evict(&mut self, request: Request, common: &Common) {
        let Request::Keys(command) = request else { return };
        for (key, _) in
            command.steps.into_iter().filter(|(_, step)| step.replaces_or_removes_value())
        {
            if self.stale_keys.is_some() && self.grow(KEY_BYTES + key.as_str().len(), common) {
                self.stale_keys.get_or_insert_default().push(key);
            }
        }
    }
}

impl Transaction {
    pub(super) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// The database of the next command that is queued.
    pub(super) fn db(&self) -> Option<u8> {
        self.queue.as_ref().map(|queue| queue.db)
    }

    pub(super) fn begin(&mut self, db: u8) -> Reply {
        if self.is_open() {
            return Reply::error("MULTI calls can not be nested");
        }
        self.queue = Some(Queue { db, ..Queue::default() });
        Reply::OK
    }

    pub(super) fn discard(&mut self) -> Reply {
        self.queue.take().map_or_else(|| Reply::error("DISCARD without MULTI"), |_| self.unwatch())
    }

    pub(super) fn unwatch(&mut self) -> Reply {
        self.watch = Watch::Nothing;
        Reply::OK
    }

    /// Makes `EXEC` fail, and frees the commands.
    pub(super) fn mark_failed(&mut self) {
        if let Some(queue) = &mut self.queue {
            *queue = Queue { is_spoiled: true, ..Queue::default() };
        }
    }

    /// Queues a command of this length.
    pub(super) fn queue(&mut self, request: Request, length: usize, common: &Common) -> Reply {
        let Some(queue) = &mut self.queue else { return Reply::Status("QUEUED") };
        if let Request::Client(ClientCommand::Select(db)) = request {
            queue.db = db;
        }
        if queue.is_spoiled {
            queue.record_keys_to_evict(request, common);
            return Reply::Status("QUEUED");
        }
        let steps = if let Request::Keys(command) = &request { command.steps.len() } else { 1 };
        let answer = if let Request::Answer(reply) = &request { reply.bytes() } else { 0 };
        if !queue.grow(length + steps * STEP_BYTES + answer, common) {
            (queue.is_spoiled, queue.bytes, queue.stale_keys) = (true, 0, Some(Vec::new()));
            queue.backlog = Backlog::default();
            for request in std::mem::take(&mut queue.requests).into_iter().chain([request]) {
                queue.record_keys_to_evict(request, common);
            }
            return Reply::error(format!(
                "not enough memory for this transaction: the limit is {BACKLOG_PER_CONNECTION} bytes each"
            ));
        }
        match (queue.requests.last_mut().filter(|_| self.is_within_command), request) {
            (None, request) => queue.requests.push(request),
            (Some(Request::Keys(command)), Request::Keys(part)) => command.steps.extend(part.steps),
            (Some(Request::Answer(_)), _) => {}
            (Some(command), refusal) => *command = refusal,
        }
        Reply::Status("QUEUED")
    }
}

impl Session {
    pub(super) async fn watch(&mut self, keys: Result<Vec<Key>, Reply>) -> Reply {
        if self.transaction.is_open() {
            return Reply::error("WATCH inside MULTI is not allowed");
        }
        let mut keys: BTreeSet<Key> = match keys {
            Ok(keys) => keys.into_iter().collect(),
            Err(refusal) => {
                self.transaction.watch = Watch::Failed;
                return refusal;
            }
        };
        let is_new = match &self.transaction.watch {
            Watch::Key(watched, _) => keys.insert(watched.clone()),
            Watch::Nothing | Watch::Failed => true,
        };
        let (Some(key), None) = (keys.pop_first(), keys.first()) else {
            self.transaction.watch = Watch::Failed;
            return Reply::error(SEVERAL_WATCHED);
        };
        if !is_new {
            return Reply::OK;
        }
        let held = async { self.store()?.read(&key).await }.await;
        self.transaction.watch =
            held.as_ref().map_or(Watch::Failed, |held| Watch::Key(key, held.unchanged_condition()));
        self.reply_for(held.map(|_| Reply::OK))
    }

    pub(super) async fn exec(&mut self) -> Reply {
        let Some(queue) = self.transaction.queue.take() else {
            return Reply::error("EXEC without MULTI");
        };
        self.transaction.has_failed_reservation = false;
        let (key, unchanged) = match std::mem::take(&mut self.transaction.watch) {
            Watch::Nothing if !queue.is_spoiled => (None, Condition::Always),
            Watch::Key(key, unchanged) if !queue.is_spoiled => (Some(key), unchanged),
            Watch::Nothing | Watch::Key(..) | Watch::Failed => {
                self.evict(queue.stale_keys.as_deref().unwrap_or_default()).await;
                let text = "EXECABORT Transaction discarded because of previous errors.";
                return Reply::Error(text.to_owned());
            }
        };
        let mut keys = key.iter().collect::<BTreeSet<_>>();
        let mut lists = false;
        for request in &queue.requests {
            tokio::task::coop::consume_budget().await;
            lists |= matches!(request, Request::Listing(..));
            if let Request::Keys(command) = request {
                keys.extend(command.keys());
            }
        }
        let only_key = keys.first().filter(|_| keys.len() == 1 && !lists).map(|key| (*key).clone());
        if key.is_some() && only_key.is_none() {
            return Reply::Error(OTHER_THAN_WATCHED.to_owned());
        }
        if !(keys.is_empty() || lists) {
            let commands = queue.requests.iter().filter_map(as_key_command).cloned().collect();
            let watched = key.map(|key| (key, unchanged));
            match async { self.store()?.run_atomically(commands, watched).await }.await {
                Ok(Executed::Commands(results)) => {
                    return self.reply_to_all(queue.requests, results).await;
                }
                Ok(Executed::WatchFailed) => return Reply::NilArray,
                Ok(Executed::TooLarge) => {}
                Err(failure) => return self.reply_for(Err(failure)),
            }
        }
        match only_key {
            Some(key) => self.exec_on_key(&key, unchanged, queue.requests).await,
            None => self.exec_in_order(queue.requests).await,
        }
    }

    async fn evict(&self, keys: &[Key]) {
        let Ok(store) = self.store() else { return };
        for keys in keys.chunks(self.state.limits.in_flight_client) {
            let steps = keys.iter().map(|key| (key.clone(), Step::TooLong(0))).collect();
            store.run_pipeline(vec![KeyCommand { steps, gather: Gather::Status }]).await;
            self.reply_memory.shrink_to(0);
        }
    }

    async fn exec_on_key(&mut self, key: &Key, unchanged: Condition, all: Vec<Request>) -> Reply {
        let commands = all.iter().filter_map(as_key_command).cloned().collect();
        match async { self.store()?.run_on_one_key(key, commands, unchanged).await }.await {
            Ok(Some(results)) => self.reply_to_all(all, results).await,
            Ok(None) => Reply::NilArray,
            Err(failure) => self.reply_for(Err(failure)),
        }
    }

    /// Executes the commands that are not on keys, given the results of those that are.
    async fn reply_to_all(
        &mut self,
        all: Vec<Request>,
        of_keys: Vec<Result<Reply, Failure>>,
    ) -> Reply {
        let mut replies = Vec::with_capacity(all.len());
        let mut of_keys = of_keys.into_iter();
        for request in all {
            replies.push(if matches!(request, Request::Keys(_)) {
                self.reply_for(of_keys.next().unwrap_or(Ok(Reply::Nil)))
            } else {
                self.execute_queued_command(request).await
            });
        }
        Reply::Array(replies)
    }

    /// Executes a queued command other than a key command, and reserves memory for its reply.
    async fn execute_queued_command(&mut self, request: Request) -> Reply {
        tokio::task::coop::consume_budget().await;
        if self.is_out_of_memory() {
            return Reply::error(TOO_LONG);
        }
        // A command that lists keys reserves its own memory, page by page.
        let is_counted = matches!(request, Request::Listing(..));
        let reply = self.execute_non_key_command(request).await;
        let bytes = if is_counted { 0 } else { reply.bytes() };
        if self.reply_memory.try_grow(bytes) {
            return reply;
        }
        let growing = self.reply_memory.grow(bytes, usize::MAX, PATIENCE);
        let grown = Caller::Waits(&self.gone).wait_for(growing).await;
        self.reply_for(
            grown.and_then(|has_room| has_room.then_some(reply).ok_or(Failure::OutOfMemory)),
        )
    }

    /// Returns whether the rest of the transaction must be skipped for lack of memory. After one
    /// wait for memory has timed out, every remaining command would otherwise wait too.
    fn is_out_of_memory(&self) -> bool {
        self.transaction.has_failed_reservation
            || self.reply_memory.bytes() > BACKLOG_PER_CONNECTION
    }

    /// Executes a transaction command by command. Errors are returned as elements of the array,
    /// because an error for `EXEC` itself would mean that nothing was done.
    async fn exec_in_order(&mut self, all: Vec<Request>) -> Reply {
        let mut replies = Vec::with_capacity(all.len());
        let mut is_down = false;
        let together = self.state.limits.in_flight_client;
        let mut all = all.into_iter().peekable();
        while let Some(request) = all.next() {
            tokio::task::coop::consume_budget().await;
            let is_handed_over = if let Request::Keys(command) = &request {
                self.gone.is_cancelled()
                    || self.has_late_write
                    || command.is_unconditional_removal()
            } else {
                matches!(request, Request::Listing(_, Listing::Flush { .. } | Listing::Clear(_)))
                    && !self.local_cache_cannot_serve()
            };
            if is_down
                && !is_handed_over
                && matches!(request, Request::Keys(_) | Request::Listing(..))
            {
                replies.push(Reply::error("command not executed: an earlier command has failed"));
                continue;
            }
            if self.is_out_of_memory() {
                replies.push(Reply::error(TOO_LONG));
                continue;
            }
            let Request::Keys(first) = request else {
                replies.push(self.execute_queued_command(request).await);
                continue;
            };
            let results = match self.store() {
                Ok(mut store) => {
                    store.caller = if is_down { Caller::Gone } else { store.caller };
                    store.run_pipeline(take_pipeline(first, &mut all, together)).await
                }
                Err(failure) => return failure.reply(),
            };
            is_down |= results.iter().any(|result| result.as_ref().is_err_and(Failure::is_outage));
            replies.extend(results.into_iter().map(|result| self.reply_for(result)));
        }
        Reply::Array(replies)
    }
}

/// The commands of a transaction that have not been executed yet.
type Rest = Peekable<vec::IntoIter<Request>>;

const fn as_key_command(request: &Request) -> Option<&KeyCommand> {
    if let Request::Keys(command) = request { Some(command) } else { None }
}

/// Returns `first` and the next reads, or the next writes, up to about `together` steps.
fn take_pipeline(first: KeyCommand, rest: &mut Rest, together: usize) -> Vec<KeyCommand> {
    let reads = first.is_read();
    let mut steps = first.steps.len();
    let mut commands = vec![first];
    let joins = |next: &Request| as_key_command(next).is_some_and(|next| next.is_read() == reads);
    while steps < together
        && let Some(Request::Keys(next)) = rest.next_if(joins)
    {
        steps += next.steps.len();
        commands.push(next);
    }
    commands
}
