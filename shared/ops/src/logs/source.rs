//! A node whose log is read: its name, the connection, and the position in its log.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, LOGS_MAX, LogLevel, LogPage};
use dsync_core::Fault;

use super::{Kind, Logged};
use crate::cluster::survey::processes;
use crate::doctor::observations::ahead;
use crate::node::{NodeRef, NodeRoute};
use crate::{Backend, Error, Result, Served, human};

/// Maximum time for an answer, in addition to the wait that the node is asked for.
const EACH: Duration = Duration::from_secs(1);

/// Maximum time for reading the clock of a node, which examines its Redis on that occasion.
const CLOCK: Duration = Duration::from_millis(1_300);

/// A clock that differs by more is mentioned.
const SKEW_MS: u64 = 1_000;

/// Selects lines.
#[derive(Debug, Clone, Copy)]
pub struct LogFilter {
    /// Minimum level.
    pub level: LogLevel,
    /// All lines, or only events.
    pub kind: Kind,
}

/// One node.
#[derive(Debug)]
pub struct Source {
    label: String,
    /// Its address as other nodes report it; empty if the user named the node.
    address: String,
    route: NodeRoute,
    /// It did not answer the last request.
    pub silent: bool,
    /// Why asking it again is useless for now.
    refusal: Option<Fault>,
    place: LogPosition,
}

/// A position in a node's log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct LogPosition {
    /// The run of the node; `None` if nothing was read yet.
    incarnation: Option<u64>,
    /// Number of the last line that was read.
    after: u64,
}

/// How a page continues the lines read so far. Pure.
#[derive(Debug, PartialEq, Eq)]
enum Read {
    /// It continues them; some lines in between may be missing.
    On { missed: bool },
    /// The node was restarted, so its line numbers start at 1 again.
    Anew,
}

impl LogPosition {
    fn take(&mut self, page: &LogPage) -> Read {
        let known = self.incarnation.replace(page.incarnation);
        if known.is_some_and(|known| known != page.incarnation) {
            self.after = 0;
            return Read::Anew;
        }
        self.after = page.next;
        Read::On { missed: page.missed && known.is_some() }
    }
}

/// The nodes that the user named, or else all known nodes.
pub async fn all(named: &[String], backend: &dyn Backend) -> Result<Vec<Source>> {
    if named.is_empty() {
        let said = processes(backend).await?.into_iter();
        let sources = said.map(|one| Source {
            // A node that has just failed to identify itself is not asked again immediately.
            refusal: one.answer.err(),
            ..Source::of(&one.known, backend)
        });
        return Ok(sources.collect());
    }
    named.iter().map(|node| Ok(Source::new(node.clone(), backend.route_to_named(node)?))).collect()
}

/// Length of the longest name, in characters.
pub fn width(sources: &[Source]) -> usize {
    sources.iter().map(|one| one.label.chars().count()).max().unwrap_or_default()
}

impl Source {
    const fn new(label: String, route: NodeRoute) -> Self {
        let place = LogPosition { incarnation: None, after: 0 };
        Self { label, address: String::new(), route, silent: false, refusal: None, place }
    }

    /// A known node.
    pub fn of(known: &NodeRef, backend: &dyn Backend) -> Self {
        let address = known.address.clone();
        Self { address, ..Self::new(known.label().to_owned(), backend.route_to(known)) }
    }

    /// Its address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether it identified itself when it was looked up.
    pub const fn answered(&self) -> bool {
        self.refusal.is_none()
    }

    /// NODE_ID, or its address until it has answered.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// The lines since the last request; waits up to `wait` for the first one.
    ///
    /// # Cancel safety
    /// Cancel safe: lines that were not returned are returned by the next call.
    pub async fn lines(
        &mut self,
        filter: LogFilter,
        wait: Duration,
        backend: &dyn Backend,
    ) -> std::result::Result<Vec<Logged>, Fault> {
        if let Some(fault) = self.refusal.take() {
            return Err(fault);
        }
        let page = self.page(filter, wait, backend).await?;
        let page = match self.place.take(&page) {
            Read::On { missed } => {
                if missed {
                    backend
                        .note(&format!("{}: some older lines are no longer available", self.label));
                }
                page
            }
            Read::Anew => {
                let page = self.page(filter, Duration::ZERO, backend).await?;
                self.place.take(&page);
                page
            }
        };
        let of_it = |line| Logged { node: self.label.clone(), line };
        Ok(page.lines.into_iter().map(of_it).collect())
    }

    /// The lines since the last request that are not older than `age`, by the clock of the node:
    /// its lines have the times of that clock, however wrong it is.
    pub async fn lines_of_last(
        &mut self,
        age: Duration,
        filter: LogFilter,
        backend: &dyn Backend,
    ) -> std::result::Result<Vec<Logged>, Fault> {
        let mut lines = self.lines(filter, Duration::ZERO, backend).await?;
        let ahead_ms = self.clock_ahead_ms(backend).await;
        let off = ahead_ms.unsigned_abs();
        if off > SKEW_MS {
            let route = if ahead_ms < 0 { "behind" } else { "ahead of" };
            let text =
                format!("the clock of {} is {} {route} this machine", self.label, human::ms(off));
            backend.note(&text);
        }
        let from = human::since_1970().saturating_sub(age);
        let from_ms = human::millis(from).saturating_add_signed(ahead_ms);
        lines.retain(|one| one.line.at_ms >= from_ms);
        Ok(lines)
    }

    /// How far the clock of the node is ahead of this machine's; 0 if it does not say.
    async fn clock_ahead_ms(&self, backend: &dyn Backend) -> i64 {
        let now_ms = || human::millis(human::since_1970());
        let asked = now_ms();
        let request = AdminRequest::Surroundings { writes: false };
        let served = backend.admin_within(&self.route, request, CLOCK).await;
        let Ok(Served { reply: AdminReply::Surroundings(around), .. }) = served else { return 0 };
        ahead(around.wall_ms, asked, now_ms())
    }

    async fn page(
        &mut self,
        filter: LogFilter,
        wait: Duration,
        backend: &dyn Backend,
    ) -> std::result::Result<LogPage, Fault> {
        let request = AdminRequest::Logs {
            after: self.place.after,
            level: filter.level,
            events_only: filter.kind == Kind::Events,
            limit: LOGS_MAX,
            wait_ms: human::millis(wait),
        };
        let served = backend.admin_within(&self.route, request, EACH + wait).await;
        let Served { reply, by } = served.map_err(Error::into_fault)?;
        self.label = by;
        let AdminReply::Logs(page) = reply else {
            return Err(Error::unexpected(&self.label).into_fault());
        };
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(incarnation: u64, next: u64, missed: bool) -> LogPage {
        LogPage { incarnation, lines: Vec::new(), next, missed }
    }

    #[test]
    fn a_restart_is_noticed_and_read_from_the_beginning() {
        let mut place = LogPosition::default();
        // What was dropped before the first look is no loss.
        assert_eq!(place.take(&page(1, 900, true)), Read::On { missed: false });
        assert_eq!(place, LogPosition { incarnation: Some(1), after: 900 });
        assert_eq!(place.take(&page(1, 950, true)), Read::On { missed: true });
        // Though the new run may have logged more than the old one.
        assert_eq!(place.take(&page(2, 1_000, false)), Read::Anew);
        assert_eq!(place, LogPosition { incarnation: Some(2), after: 0 });
        assert_eq!(place.take(&page(2, 1_000, false)), Read::On { missed: false });
        assert_eq!(place.after, 1_000);
    }
}
