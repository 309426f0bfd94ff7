//! `lock list`.

use std::cmp::Reverse;

use clap::{Args, ValueEnum};
use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::LockView;
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::holders::{Holders, NoteFields};
use super::service::query;
use crate::documents::ids::format_mode;
use crate::parameters::word_parameters;
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route};

/// Page size for listing all locks.
const PAGE: u32 = 1_000;
/// Maximum number of pages to fetch for a sorted list. The cluster has no index to sort by.
const PAGES_MAX: usize = 10;

/// List the locks that are held or waited for
#[derive(Debug, Clone, Default, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock list --prefix deploy/ --waiting")]
pub struct List {
    /// Only names that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Only locks with waiters
    #[arg(long)]
    pub waiting: bool,
    /// Only names after this one: the last name of the previous page
    #[arg(skip)]
    pub after: Option<Name>,
    /// Maximum number of locks
    #[arg(skip)]
    #[param(default = "100")]
    pub limit: Option<u32>,
    /// Sort up to 10 000 locks by this value, highest first [default: by name]
    #[arg(skip)]
    pub sort: Option<LockOrder>,
}

/// The sort order of a list of locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LockOrder {
    /// The most waiters
    Waiters,
    /// The oldest holder
    Held,
}

word_parameters!(LockOrder);

impl List {
    /// Fetches up to `PAGES_MAX` pages. Returns the locks, and whether more exist.
    pub(crate) async fn fetch_pages(
        mut self,
        backend: &dyn Backend,
    ) -> Result<(Vec<LockView>, bool)> {
        let mut all = Vec::new();
        self.limit = None;
        for _ in 0..PAGES_MAX {
            let (items, more) = self.fetch_page(backend).await?;
            self.after = items.last().map(|lock| lock.name.clone());
            all.extend(items);
            if !more || self.after.is_none() {
                return Ok((all, false));
            }
        }
        Ok((all, true))
    }

    async fn fetch_sorted(self, backend: &dyn Backend, order: LockOrder) -> Result<LockList> {
        let limit = usize::try_from(self.limit.unwrap_or(PAGE).clamp(1, PAGE)).unwrap_or(1);
        let (mut all, more) = self.fetch_pages(backend).await?;
        let more = more || all.len() > limit;
        if order == LockOrder::Waiters {
            all.sort_by_key(|lock| Reverse(waiter_count(lock)));
            all.truncate(limit);
        }
        let mut list =
            LockList::from_locks(&all, more, &Holders::fetch_first_holders(backend, &all).await);
        if order == LockOrder::Held {
            list.items.sort_by_key(|lock| Reverse(lock.note.held_ms));
            list.items.truncate(limit);
        }
        Ok(list)
    }

    /// Fetches one page of locks, sorted by name, and returns whether more follow.
    pub async fn fetch_page(&self, backend: &dyn Backend) -> Result<(Vec<LockView>, bool)> {
        let Self { prefix, waiting, after, limit, .. } = self.clone();
        let request = LockRequest::List { prefix, waiting, after, limit: limit.unwrap_or(PAGE) };
        let read = |reply| {
            if let LockReply::Locks { items, more } = reply { Some((items, more)) } else { None }
        };
        query(backend, request, read).await
    }
}

impl Operation for List {
    const ROUTE: Route = Route::get("/v1/lock/list");
    type Answer = LockList;

    async fn run(mut self, backend: &dyn Backend) -> Result<LockList> {
        if let Some(order) = self.sort {
            return self.fetch_sorted(backend, order).await;
        }
        let mut all = Vec::new();
        loop {
            let (items, more) = self.fetch_page(backend).await?;
            self.after = items.last().map(|lock| lock.name.clone());
            all.extend(items);
            if !more || self.after.is_none() || backend.is_paged() {
                return Ok(LockList::from_locks(
                    &all,
                    more,
                    &Holders::fetch_first_holders(backend, &all).await,
                ));
            }
        }
    }
}

/// Returns the number of holders, including those that the view omits.
pub fn holder_count(lock: &LockView) -> u64 {
    u64::try_from(lock.holders.len()).unwrap_or(u64::MAX) + u64::from(lock.more_holders)
}

/// Returns the number of waiters, including those that the view omits.
pub fn waiter_count(lock: &LockView) -> u64 {
    u64::try_from(lock.waiters.len()).unwrap_or(u64::MAX) + u64::from(lock.more_waiters)
}

/// Returns a table cell with the mode of the lock, or `free`.
pub fn mode_cell(lock: &LockView) -> Cell {
    Cell::text(lock.mode.map_or_else(|| "free".to_owned(), format_mode))
}

/// Returns a table cell with the first holder and the number of other holders.
pub fn owners_cell(lock: &LockView) -> Cell {
    let first = lock.holders.first().map_or("-", |holder| holder.owner.as_str());
    match holder_count(lock) {
        0 | 1 => Cell::text(first),
        all => Cell::text(format!("{first} +{}", all - 1)),
    }
}

/// Locks, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockList {
    items: Vec<LockSummary>,
    /// More locks follow: ask again with `after`.
    more: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LockSummary {
    /// Name of the lock.
    name: String,
    /// The mode in which it is held.
    mode: Option<String>,
    /// Number of holders.
    holders: u64,
    /// Number of waiters.
    waiters: u64,
    /// The owners of the first holders.
    owners: Vec<String>,
    /// Time until it can be granted again, after it was lost or taken away.
    delayed_until_ms: Option<u64>,
    /// Of the first holder.
    #[serde(flatten)]
    note: NoteFields,
    /// The fencing token of the first holder.
    token: Option<Long>,
    /// Time until the lease of the first holder ends.
    expires_in_ms: Option<u64>,
    #[serde(skip)]
    cells: (Cell, Cell),
}

impl LockList {
    /// Builds the answer from the locks and the details of their first holders.
    pub fn from_locks(locks: &[LockView], more: bool, holders: &Holders) -> Self {
        let item = |lock: &LockView| LockSummary {
            name: lock.name.to_string(),
            mode: lock.mode.map(format_mode),
            holders: holder_count(lock),
            waiters: waiter_count(lock),
            owners: lock.holders.iter().map(|holder| holder.owner.to_string()).collect(),
            delayed_until_ms: lock.delay.as_ref().map(|delay| delay.remaining_ms),
            note: (lock.holders.first())
                .map_or_else(NoteFields::default, |first| holders.note(&lock.name, first.token)),
            token: lock.holders.first().map(|first| Long(first.token.0)),
            expires_in_ms: lock.holders.first().map(|first| first.expires_in_ms),
            cells: (mode_cell(lock), owners_cell(lock)),
        };
        Self { items: locks.iter().map(item).collect(), more }
    }
}

const COLUMNS: &str = "NAME:name,MODE,OWNER,HOLDERS:holders,WAITERS:waiters,HELD:held_ms,NOTE";

impl Answer for LockList {
    const KIND: &'static str = "LockList";
    const ITEM_KIND: Option<&'static str> = Some("LockSummary");

    fn view(&self) -> View {
        let document = self.document();
        let note = |lock: &LockSummary| {
            Cell::from_option(lock.note.note.as_deref(), |note| Cell::shortened(note, false))
        };
        let table = Table::from_documents(document.records(), COLUMNS)
            .fill("MODE", self.items.iter().map(|lock| lock.cells.0.clone()))
            .fill("OWNER", self.items.iter().map(|lock| lock.cells.1.clone()))
            .fill("NOTE", self.items.iter().map(note));
        View::from(document).table(table).with_name_field("name")
    }
}
