//! Memory accounting for requests and replies of all protocols. `dsync_core::limits::budget` decides which
//! connection is granted memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync_core::limits::budget::{Holder, Ledger, Sizes};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

const MIB: usize = 1024 * 1024;
/// Maximum memory that the replies of one connection may use.
pub(crate) const REPLIES_MAX: usize = 72 * MIB;
/// Size of the budget for replies that have not been written yet.
const REPLIES: Sizes = Sizes { shared: 48 * MIB, largest: REPLIES_MAX };
/// Size of the budget for requests that have been decoded but not answered.
const REQUESTS: Sizes = Sizes { shared: 48 * MIB, largest: 64 * MIB };
/// Maximum time that a request waits for memory to become available.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// Reserved bytes above which a connection is throttled, because a gateway needs milliseconds to
/// process that much reply data.
const LARGE_REPLY_BYTES: usize = 32 * 1024;

/// A node's memory budgets for requests and replies.
pub(crate) struct Budgets {
    requests: Arc<Budget>,
    replies: Arc<Budget>,
}

/// One connection's usage of the request and reply budgets.
#[derive(Clone)]
pub(crate) struct Accounts {
    pub(crate) requests: Arc<Account>,
    pub(crate) replies: Arc<Account>,
    /// Number of requests on the connection that are still being handled.
    pub(crate) in_flight: Arc<AtomicU64>,
    /// Counts what the connection sends.
    pub(crate) meter: Arc<super::clients::Meter>,
}

impl Budgets {
    /// Creates the budgets. `on_exhausted` is called with a budget's name whenever a reservation
    /// fails.
    pub(crate) fn new(on_exhausted: impl Fn(&'static str) + Clone + Send + Sync + 'static) -> Self {
        let budget = |sizes, name| {
            let on_exhausted = on_exhausted.clone();
            let ledger = Mutex::new(Ledger::new(sizes));
            Arc::new(Budget {
                ledger,
                freed: Notify::new(),
                exempt: Mutex::default(),
                on_exhausted: Box::new(move || on_exhausted(name)),
            })
        };
        Self { requests: budget(REQUESTS, "requests"), replies: budget(REPLIES, "replies") }
    }

    /// Opens the request and reply accounts for a connection.
    pub(crate) fn open(&self, connection: u64) -> Accounts {
        let of = |budget| {
            let budget = Arc::clone(budget);
            let holds = AtomicUsize::new(0);
            Arc::new(Account { budget, id: connection, holds, turn: tokio::sync::Mutex::new(()) })
        };
        Accounts {
            requests: of(&self.requests),
            replies: of(&self.replies),
            in_flight: Arc::default(),
            meter: Arc::default(),
        }
    }
}

struct Budget {
    ledger: Mutex<Ledger>,
    freed: Notify,
    /// The request ids of the replies that are exempt from the budget.
    exempt: Mutex<BTreeSet<u128>>,
    on_exhausted: Box<dyn Fn() + Send + Sync>,
}

/// One connection's usage of one budget.
pub(crate) struct Account {
    budget: Arc<Budget>,
    id: u64,
    /// Number of bytes reserved. Changes only while the ledger is locked.
    holds: AtomicUsize,
    /// Ensures that only one request per connection waits for the budget at a time.
    turn: tokio::sync::Mutex<()>,
}

impl Account {
    /// Creates an empty reservation on this account.
    pub(crate) fn new_reservation(self: &Arc<Self>) -> Share {
        Share { account: Arc::clone(self), bytes: AtomicUsize::new(0), exempt: OnceLock::new() }
    }

    /// Returns the total number of bytes reserved by this account's shares.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.holds.load(Relaxed)
    }

    /// Returns whether the account holds enough data that processing it should be throttled.
    pub(crate) fn needs_throttling(&self) -> bool {
        self.reserved_bytes() > LARGE_REPLY_BYTES
    }

    fn holder(&self) -> Holder {
        Holder { id: self.id, holds: self.reserved_bytes() }
    }
}

/// A memory reservation, which is released on drop.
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

    /// Reserves `more` additional bytes. Returns false if the budget is exhausted.
    pub(crate) fn try_grow(&self, more: usize) -> bool {
        let Self { account, bytes, .. } = self;
        if more == 0 {
            return true;
        }
        let mut ledger = account.budget.ledger.lock();
        if !ledger.try_reserve(account.holder(), more) {
            drop(ledger);
            (account.budget.on_exhausted)();
            return false;
        }
        account.holds.fetch_add(more, Relaxed);
        bytes.fetch_add(more, Relaxed);
        true
    }

    /// Waits until `more` additional bytes are available, and reserves them. Returns false after
    /// `within` (at most [`PATIENCE`]), or if the connection's total would exceed `most`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn grow(&self, more: usize, most: usize, within: Duration) -> bool {
        let waiting = async {
            let _turn = self.account.turn.lock().await;
            while self.account.reserved_bytes() + more <= most {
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

    /// Exempts the reply to request `id` from the budget. Returns false if another copy of the
    /// reply is already exempt, or this share already has an exemption.
    pub(crate) fn try_exempt_from_budget(&self, id: u128) -> bool {
        let mut all = self.account.budget.exempt.lock();
        !all.contains(&id) && self.exempt.set(id).is_ok() && all.insert(id)
    }

    /// Returns whether this share holds neither bytes nor an exemption.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.exempt.get().is_none()
    }

    /// Moves the bytes of `other`, which must belong to the same account, into this share.
    pub(crate) fn join(&self, other: &Self) {
        self.bytes.fetch_add(other.bytes.swap(0, Relaxed), Relaxed);
    }

    /// Releases any reserved bytes in excess of `size`.
    pub(crate) fn shrink_to(&self, size: usize) {
        let account = &self.account;
        let less = self.bytes().saturating_sub(size);
        if less == 0 {
            return;
        }
        let mut ledger = account.budget.ledger.lock();
        ledger.release(account.holder(), less);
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
