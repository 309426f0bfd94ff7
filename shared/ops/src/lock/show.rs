//! `lock show`.

use clap::Args;
use dsync_core::Code;
use dsync_core::lock::{Holder, LockView, Waiter};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::holders::{Holders, NoteFields, fetch_failed_acquire_findings};
use super::service::find;
use crate::documents::Document;
use crate::documents::ids::format_mode;
use crate::documents::obstacles::Obstacle;
use crate::view::{Cell, Look, Table, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, human, parse};

/// Show who holds a lock and who waits for it
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock show deploy/prod")]
pub struct Show {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
}

impl Operation for Show {
    const ROUTE: Route = Route::get("/v1/lock/show/{name}");
    type Answer = Lock;

    async fn run(self, backend: &dyn Backend) -> Result<Lock> {
        let lock = find(backend, &self.name).await?.ok_or_else(|| {
            Error::new(
                Code::NotFound,
                format!("{} is free: nobody holds it or waits for it", self.name),
            )
        })?;
        Ok(Lock::fetch_details(backend, &lock).await)
    }
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct HolderFields {
    owner: String,
    session: Long,
    /// `exclusive`, `shared`, or such as `permits 2/5`.
    mode: String,
    /// The fencing token.
    token: Long,
    /// Time until the lease ends.
    expires_in_ms: u64,
}

impl HolderFields {
    pub(super) fn from_holder(holder: &Holder) -> Self {
        Self {
            owner: holder.owner.to_string(),
            session: Long(holder.session.0),
            mode: format_mode(holder.mode),
            token: Long(holder.token.0),
            expires_in_ms: holder.expires_in_ms,
        }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
struct LockHolder {
    #[serde(flatten)]
    fields: HolderFields,
    /// Number of levels: how often its owner has acquired it.
    count: u32,
    #[serde(flatten)]
    note: NoteFields,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LockWaiter {
    owner: String,
    session: Long,
    /// The mode that it waits for.
    mode: String,
    /// Its place in the queue, from 1.
    position: u32,
    /// How long it has waited.
    waiting_ms: u64,
    /// It holds the lock in shared mode, and waits to convert it.
    upgrade: bool,
    /// The other locks of the same request.
    group: Vec<String>,
}

/// A lock with its holders, and its waiters in order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Lock {
    /// Name of the lock.
    name: String,
    /// The mode in which it is held.
    mode: Option<String>,
    holders: Vec<LockHolder>,
    waiters: Vec<LockWaiter>,
    /// Time until it can be granted again, after it was lost or taken away.
    delayed_until_ms: Option<u64>,
    /// Why it is delayed.
    delay_reason: Option<String>,
    /// Number of holders that are not listed.
    more_holders: u32,
    /// Number of waiters that are not listed.
    more_waiters: u32,
    /// The reasons why requests for this lock are blocked.
    obstacles: Vec<Obstacle>,
}

impl Lock {
    /// Fetches the notes of the holders and the findings about `lock`, and builds the answer.
    pub async fn fetch_details(backend: &dyn Backend, lock: &LockView) -> Self {
        let holders = Holders::fetch(backend, std::slice::from_ref(&lock.name), u32::MAX).await;
        let mut document = Self::from_view(lock, &holders);
        let findings = fetch_failed_acquire_findings(backend, Some(lock.name.clone())).await;
        // The findings only supplement the reply, so an error is ignored.
        for (name, finding) in findings.unwrap_or_default() {
            document.obstacles.extend(Obstacle::from_findings(&name, &[finding]));
        }
        document
    }

    /// Builds the answer from a lock and the details of its holders.
    pub fn from_view(lock: &LockView, holders: &Holders) -> Self {
        let holder = |one: &Holder| LockHolder {
            fields: HolderFields::from_holder(one),
            count: one.count,
            note: holders.note(&lock.name, one.token),
        };
        let waiter = |one: &Waiter| LockWaiter {
            owner: one.owner.to_string(),
            session: Long(one.session.0),
            mode: format_mode(one.mode),
            position: one.position,
            waiting_ms: one.waiting_ms,
            upgrade: one.upgrade,
            group: one.group.iter().map(Name::to_string).collect(),
        };
        Self {
            name: lock.name.to_string(),
            mode: lock.mode.map(format_mode),
            holders: lock.holders.iter().map(holder).collect(),
            waiters: lock.waiters.iter().map(waiter).collect(),
            delayed_until_ms: lock.delay.as_ref().map(|delay| delay.remaining_ms),
            delay_reason: lock.delay.as_ref().map(|delay| delay.reason.clone()),
            more_holders: lock.more_holders,
            more_waiters: lock.more_waiters,
            obstacles: Obstacle::from_findings(
                &lock.name,
                holders.blocking_finding(lock).as_slice(),
            ),
        }
    }

    /// Builds a table that lists the holders, followed by the waiters in queue order.
    fn table(&self, document: &Document) -> Table {
        let waits = |one: &LockWaiter| {
            format!("{} #{}", if one.upgrade { "upgrades" } else { "waits" }, one.position)
        };
        let states = self.holders.iter().map(|_| "holds".to_owned());
        let states = states.chain(self.waiters.iter().map(waits));
        let columns = "NAME,STATE,MODE:mode,OWNER:owner,SESSION:session,TOKEN:token,LEVELS:count,\
                       EXPIRES:expires_in_ms,WAITING:waiting_ms,HELD:held_ms,NOTE:note";
        let rows = document.array_field("holders").iter().chain(document.array_field("waiters"));
        let name = Cell::text(&self.name);
        let mut table = Table::from_documents(rows, columns)
            .fill("NAME", std::iter::repeat(name.clone()))
            .fill("STATE", states.map(Cell::text));
        if table.rows.is_empty() {
            table.push_row([name, Cell::text("free")]);
        }
        table
            .style_columns("WAITING,NOTE", Look::IfAny)
            .style_columns("SESSION,LEVELS,HELD,NAME", Look::Spare)
    }
}

impl Answer for Lock {
    const KIND: &'static str = "Lock";

    fn view(&self) -> View {
        let document = self.document();
        let table = self.table(&document);
        let mut view = View::from(document).table(table).with_name_field("name");
        let holders = self.more_holders;
        let waiters = self.more_waiters;
        if holders + waiters > 0 {
            view = view
                .note(format!("{holders} more holders and {waiters} more waiters are not shown"));
        }
        if let (Some(left), Some(reason)) = (self.delayed_until_ms, &self.delay_reason) {
            view =
                view.note(format!("cannot be granted for another {}: {reason}", human::ms(left)));
        }
        Obstacle::append_notes(view, &self.obstacles)
    }
}
