//! Memory for what requests cause, whatever their protocol. `dsync_core::budget` says who gets it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync_core::budget::{Holder, Ledger, Sizes};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

const MIB: usize = 1024 * 1024;
/// The most that the replies of one connection can take.
pub(crate) const REPLIES_MAX: usize = 72 * MIB;
/// For replies, until they are written.
const REPLIES: Sizes = Sizes { shared: 48 * MIB, largest: REPLIES_MAX };
/// For requests, from their decoding until their answer.
const REQUESTS: Sizes = Sizes { shared: 48 * MIB, largest: 64 * MIB };
/// Maximum wait for memory. Until then, clients that do not read have been disconnected.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// A gateway needs milliseconds for larger replies.
const LARGE: usize = 32 * 1024;

/// The budgets of a node.
pub(crate) struct Budgets {
    requests: Arc<Budget>,
    replies: Arc<Budget>,
}

/// What one connection has of them.
#[derive(Clone)]
pub(crate) struct Accounts {
    pub(crate) requests: Arc<Account>,
    pub(crate) replies: Arc<Account>,
    /// The number of its requests whose replies have not come yet.
    pub(crate) in_flight: Arc<AtomicU64>,
}

impl Budgets {
    /// `short` is called with the name of a budget that had no room.
    pub(crate) fn new(short: impl Fn(&'static str) + Clone + Send + Sync + 'static) -> Self {
        let budget = |sizes, name| {
            let (short, ledger) = (short.clone(), Mutex::new(Ledger::new(sizes)));
            Arc::new(Budget {
                ledger,
                freed: Notify::new(),
                exempt: Mutex::default(),
                short: Box::new(move || short(name)),
            })
        };
        Self { requests: budget(REQUESTS, "requests"), replies: budget(REPLIES, "replies") }
    }

    /// Opens the accounts of the connection with this number.
    pub(crate) fn open(&self, connection: u64) -> Accounts {
        let of = |budget| {
            let (budget, holds) = (Arc::clone(budget), AtomicUsize::new(0));
            Arc::new(Account { budget, id: connection, holds, turn: tokio::sync::Mutex::new(()) })
        };
        Accounts {
            requests: of(&self.requests),
            replies: of(&self.replies),
            in_flight: Arc::default(),
        }
    }
}

struct Budget {
    ledger: Mutex<Ledger>,
    freed: Notify,
    /// The ids of the replies that are kept beside the budget.
    exempt: Mutex<BTreeSet<u128>>,
    short: Box<dyn Fn() + Send + Sync>,
}

/// What a connection has of one budget.
pub(crate) struct Account {
    budget: Arc<Budget>,
    id: u64,
    /// It changes only while the ledger is locked.
    holds: AtomicUsize,
    /// Of the requests of a connection, one at a time waits for the budget.
    turn: tokio::sync::Mutex<()>,
}

impl Account {
    /// A share without bytes yet.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share { account: Arc::clone(self), bytes: AtomicUsize::new(0), exempt: OnceLock::new() }
    }

    /// The bytes of all its shares.
    pub(crate) fn holds(&self) -> usize {
        self.holds.load(Relaxed)
    }

    /// Whether they are so large that the work on them should wait for a turn.
    pub(crate) fn holds_much(&self) -> bool {
        self.holds() > LARGE
    }

    fn holder(&self) -> Holder {
        Holder { id: self.id, holds: self.holds() }
    }
}

/// Memory for one purpose. It is free again when this is dropped.
pub(crate) struct Share {
    account: Arc<Account>,
    bytes: AtomicUsize,
    exempt: OnceLock<u128>,
}

impl Share {
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Takes more; false if there is no room.
    pub(crate) fn try_grow(&self, more: usize) -> bool {
        let Self { account, bytes, .. } = self;
        if more == 0 {
            return true;
        }
        let mut ledger = account.budget.ledger.lock();
        if !ledger.take(account.holder(), more) {
            drop(ledger);
            (account.budget.short)();
            return false;
        }
        account.holds.fetch_add(more, Relaxed);
        bytes.fetch_add(more, Relaxed);
        true
    }

    /// Waits for more, while the connection could still have it within `most`; false if it has not come.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn grow(&self, more: usize, most: usize, within: Duration) -> bool {
        let waiting = async {
            let _turn = self.account.turn.lock().await;
            while self.account.holds() + more <= most {
                let freed = self.account.budget.freed.notified();
                if self.try_grow(more) {
                    return true;
                }
                freed.await;
            }
            false
        };
        timeout(within.min(PATIENCE), Box::pin(waiting)).await.unwrap_or(false)
    }

    /// Keeps the reply with this id beside the budget; false if a copy of it is kept so already.
    pub(crate) fn exempt(&self, id: u128) -> bool {
        let mut all = self.account.budget.exempt.lock();
        !all.contains(&id) && self.exempt.set(id).is_ok() && all.insert(id)
    }

    /// Whether nothing depends on it.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.exempt.get().is_none()
    }

    /// Takes over the bytes of another share of its connection.
    pub(crate) fn join(&self, other: &Self) {
        self.bytes.fetch_add(other.bytes.swap(0, Relaxed), Relaxed);
    }

    /// Frees what it has beyond this size.
    pub(crate) fn shrink_to(&self, size: usize) {
        let (account, less) = (&self.account, self.bytes().saturating_sub(size));
        if less == 0 {
            return;
        }
        let mut ledger = account.budget.ledger.lock();
        ledger.give_back(account.holder(), less);
        account.holds.fetch_sub(less, Relaxed);
        self.bytes.fetch_sub(less, Relaxed);
        drop(ledger);
        account.budget.freed.notify_waiters();
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.shrink_to(0);
        if let Some(id) = self.exempt.get() {
            self.account.budget.exempt.lock().remove(id);
        }
    }
}
