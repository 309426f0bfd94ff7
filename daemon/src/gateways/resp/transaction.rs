//! Collects the commands between `MULTI` and `EXEC`, and the keys under `WATCH`.

use dsync_core::cache::stream::{TRANSACTION_BYTES, Transaction, Watch};
use dsync_core::resp::call::Call;
use dsync_core::resp::client::ClientCommand;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::request::Request;

use super::common::{Backlog, Common};
use super::pipeline::Work;
use super::session::Session;

/// The memory of a queued command besides its bytes.
const COMMAND_BYTES: usize = 192;
/// The memory that a transaction may use without reserving it, and the step in which it reserves more.
const OWN_BYTES: usize = 16 * 1024;
/// Maximum number of keys under `WATCH`.
const WATCHED_MAX: usize = 4_096;
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// A client's open transaction and watched keys.
#[derive(Default)]
pub(super) struct Multi {
    queue: Option<Box<Queue>>,
    watched: Vec<Watch>,
    /// Whether `WATCH` has failed. `EXEC` must then fail too, because the client may not have
    /// checked the reply.
    has_failed_watch: bool,
    /// Whether the next request continues the previous command, which is being read in parts.
    pub(super) is_within_command: bool,
    /// Whether the client wrote its last `EXEC` in capitals.
    pub(super) is_exec_in_capitals: bool,
}

/// A queued command.
pub(super) enum Queued {
    /// A command on keys, with the number of calls that it was split into.
    Calls(usize),
    /// A command that the gateway answers once the others have run.
    Other(Request),
}

/// The commands of a transaction, or the parts of one long command.
#[derive(Default)]
pub(super) struct Queue {
    commands: Vec<Queued>,
    calls: Vec<Call>,
    /// The size of `calls`, as the cache counts it.
    size: usize,
    /// The database that will be selected once the queued commands have run.
    db: u8,
    state: State,
    bytes: usize,
    backlog: Backlog,
}

#[derive(Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// A command was invalid.
    Failed,
    /// The transaction is too large, for this reason. `calls` evicts the cached values that it would have
    /// replaced or removed, as far as memory allows.
    TooLarge(Reply),
}

impl Queue {
    /// Returns whether nothing has been refused so far.
    pub(super) const fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    fn grow(&mut self, bytes: usize, common: &Common) -> bool {
        self.bytes += bytes + COMMAND_BYTES;
        self.backlog
            .grow_to(self.bytes.saturating_sub(OWN_BYTES).next_multiple_of(OWN_BYTES), common)
    }

    /// Adds a command of this length, or a further part of the last one. Returns the reply to it.
    pub(super) fn push(
        &mut self,
        request: Request,
        length: usize,
        continues: bool,
        common: &Common,
    ) -> Reply {
        if let Request::Client(ClientCommand::Select(db)) = request {
            self.db = db;
        }
        let refusal = match (&self.state, &request) {
            (State::Open, Request::Refused(refusal, _)) => Some(refusal.clone()),
            (State::Open, _) => self.reserve(&request, length, common).err(),
            (State::Failed | State::TooLarge(_), _) => None,
        };
        if let Some(refusal) = &refusal {
            let calls = std::mem::take(&mut self.calls);
            *self =
                Self { db: self.db, state: State::TooLarge(refusal.clone()), ..Self::default() };
            for call in calls {
                self.add_eviction(call.eviction(), common);
            }
        }
        match (&self.state, request) {
            (State::Open, Request::Keys(call)) => {
                self.calls.push(call);
                match self.commands.last_mut().filter(|_| continues) {
                    Some(Queued::Calls(count)) => *count += 1,
                    Some(Queued::Other(_)) | None => self.commands.push(Queued::Calls(1)),
                }
            }
            (State::Open, request) => self.commands.push(Queued::Other(request)),
            (State::TooLarge(_), Request::Keys(call)) => self.add_eviction(call.eviction(), common),
            (State::TooLarge(_), Request::Refused(_, eviction)) => {
                self.add_eviction(eviction, common);
            }
            _ => {}
        }
        refusal.unwrap_or(Reply::status("QUEUED"))
    }

    fn reserve(&mut self, request: &Request, length: usize, common: &Common) -> Result<(), Reply> {
        self.size += if let Request::Keys(call) = request { Transaction::size_of(call) } else { 0 };
        if self.size > TRANSACTION_BYTES {
            let mib = TRANSACTION_BYTES >> 20;
            return Err(Reply::refusal(format!(
                "a transaction or command may have at most {mib} MiB"
            )));
        }
        let answer = if let Request::Answer(reply) = request { reply.bytes() } else { 0 };
        let has_room = self.grow(length + answer, common);
        has_room.then_some(()).ok_or_else(|| Failure::OutOfMemory.reply())
    }

    fn add_eviction(&mut self, eviction: Option<Call>, common: &Common) {
        if let Some(call) = eviction.filter(|call| self.grow(call.size(), common)) {
            self.calls.push(call);
        }
    }

    /// Returns the work for a command that was read in parts.
    pub(super) fn into_command(self) -> Work {
        match self.state {
            State::TooLarge(refusal) => {
                Work::Refused(refusal, self.calls, Vec::new(), self.backlog)
            }
            State::Open | State::Failed => Work::Parts(self.calls, self.backlog),
        }
    }
}

impl Multi {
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
        self.queue = Some(Box::new(Queue { db, ..Queue::default() }));
        Reply::OK
    }

    pub(super) fn discard(&mut self) -> Reply {
        self.queue.take().map_or_else(|| Reply::error("DISCARD without MULTI"), |_| self.unwatch())
    }

    pub(super) fn unwatch(&mut self) -> Reply {
        (self.watched, self.has_failed_watch) = (Vec::new(), false);
        Reply::OK
    }

    pub(super) const fn fail_watch(&mut self) {
        self.has_failed_watch = true;
    }

    /// Makes `EXEC` fail, and frees the commands.
    pub(super) fn mark_failed(&mut self) {
        if let Some(queue) = self.queue.as_mut().filter(|queue| queue.state == State::Open) {
            **queue = Queue { state: State::Failed, ..Queue::default() };
        }
    }

    /// Queues a command of this length.
    pub(super) fn queue(&mut self, request: Request, length: usize, common: &Common) -> Reply {
        let continues = self.is_within_command;
        let queue = self.queue.as_mut();
        queue
            .map_or(Reply::status("QUEUED"), |queue| queue.push(request, length, continues, common))
    }

    /// Ends the transaction, and returns the work for `EXEC`.
    pub(super) fn exec(&mut self) -> Work {
        let Some(queue) = self.queue.take() else {
            return Work::Reply(Reply::error("EXEC without MULTI"));
        };
        let Queue { commands, calls, state, backlog, .. } = *queue;
        let watched = std::mem::take(&mut self.watched);
        let aborted = Reply::Error(ABORTED.to_owned());
        match (state, std::mem::take(&mut self.has_failed_watch)) {
            (State::Open, false) => Work::Exec(commands, calls, watched, backlog),
            (State::TooLarge(_), false) => Work::Refused(aborted, calls, watched, backlog),
            _ => Work::Reply(aborted),
        }
    }
}

impl Session {
    /// Returns the reply to an `EXEC` that has failed as a whole, or `None` if the connection must
    /// close without one.
    ///
    /// phpredis throws for no error in place of the list of replies, so Laravel would silently lose
    /// a batch of jobs. It does not name itself, and other such clients take a list of errors for
    /// success. A closed connection is the only failure that all of them raise.
    pub(super) fn fail_exec(&mut self, failure: Failure) -> Option<Reply> {
        let error = self.reply_unless_closing(Err(failure))?;
        let may_be_phpredis = self.client.is_anonymous() && self.multi.is_exec_in_capitals;
        self.ends |= may_be_phpredis;
        (!may_be_phpredis).then_some(error)
    }

    /// Returns the reply to `WATCH`, or `None` if the connection must close without one.
    pub(super) async fn watch(&mut self, call: Call) -> Option<Reply> {
        if self.multi.is_open() {
            return Some(Reply::error("WATCH inside MULTI is not allowed"));
        }
        let keys = call.keys();
        let reply = if self.multi.watched.len() + keys.len() > WATCHED_MAX {
            Reply::refusal(format!("at most {WATCHED_MAX} keys can be watched"))
        } else {
            self.run(vec![Work::Call(call)]).await.pop()?
        };
        let Reply::Array(versions) = reply else {
            self.multi.fail_watch();
            return Some(reply);
        };
        for (key, version) in keys.into_iter().zip(versions) {
            // A key that is watched again keeps its first version.
            if let Reply::Integer(version) = version
                && self.multi.watched.iter().all(|watch| watch.key != key)
            {
                let (existed, version) = (version >= 0, version.max(!version).unsigned_abs());
                self.multi.watched.push(Watch { key, version, existed });
            }
        }
        Some(Reply::OK)
    }
}
