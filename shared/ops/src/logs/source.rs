//! A node whose log is read: its name, the connection, and the position in its log.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, LOGS_MAX, LogLevel, LogPage};
use dsync_core::Fault;

use super::{Kind, Logged};
use crate::cluster::survey::fetch_process_infos;
use crate::doctor::observations::clock_offset_ms;
use crate::node::{NodeRef, NodeRoute};
use crate::{Backend, Error, Result, Served, human};

/// Timeout for a log request, in addition to the time that the node is asked to wait for new lines.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for reading a node's clock. It is longer because the node also checks its Redis for that
/// request.
const CLOCK_TIMEOUT: Duration = Duration::from_millis(1_300);

/// Maximum difference between a node's clock and the local clock before the user is warned.
const SKEW_MS: u64 = 1_000;

/// Selects which log lines to fetch.
#[derive(Debug, Clone, Copy)]
pub struct LogFilter {
    /// Minimum level.
    pub level: LogLevel,
    /// Whether to fetch all lines, or only those that report an event.
    pub kind: Kind,
}

/// A node whose log is being read.
#[derive(Debug)]
pub struct Source {
    label: String,
    /// The node's address as other nodes report it; empty if the user named the node.
    address: String,
    route: NodeRoute,
    /// Whether the node failed to answer the last request.
    pub silent: bool,
    /// The error from looking up the node. The next read returns it without contacting the node.
    refusal: Option<Fault>,
    place: LogPosition,
}

/// A position in a node's log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct LogPosition {
    /// The incarnation of the node, which changes on restart; `None` if nothing was read yet.
    incarnation: Option<u64>,
    /// Number of the last line that was read.
    after: u64,
}

/// How a page relates to the lines that were read before it.
#[derive(Debug, PartialEq, Eq)]
enum Continuation {
    /// The page continues the earlier lines. `missed` is set if some lines in between were lost.
    Continues { missed: bool },
    /// The node was restarted, so its line numbers start at 1 again.
    Restarted,
}

impl LogPosition {
    fn advance(&mut self, page: &LogPage) -> Continuation {
        let known = self.incarnation.replace(page.incarnation);
        if known.is_some_and(|known| known != page.incarnation) {
            self.after = 0;
            return Continuation::Restarted;
        }
        self.after = page.next;
        Continuation::Continues { missed: page.missed && known.is_some() }
    }
}

/// Returns a log source for each node that the user named, or for all known nodes if none was
/// named.
pub async fn all(named: &[String], backend: &dyn Backend) -> Result<Vec<Source>> {
    if named.is_empty() {
        let said = fetch_process_infos(backend).await?.into_iter();
        let sources = said.map(|one| Source {
            // A node that has just failed to identify itself is not asked again immediately.
            refusal: one.answer.err(),
            ..Source::from_node(&one.known, backend)
        });
        return Ok(sources.collect());
    }
    named.iter().map(|node| Ok(Source::new(node.clone(), backend.route_to_named(node)?))).collect()
}

/// Returns the length of the longest node label, in characters.
pub fn max_label_width(sources: &[Source]) -> usize {
    sources.iter().map(|one| one.label.chars().count()).max().unwrap_or_default()
}

impl Source {
    const fn new(label: String, route: NodeRoute) -> Self {
        let place = LogPosition { incarnation: None, after: 0 };
        Self { label, address: String::new(), route, silent: false, refusal: None, place }
    }

    /// Creates a log source for a known node.
    pub fn from_node(known: &NodeRef, backend: &dyn Backend) -> Self {
        let address = known.address.clone();
        Self { address, ..Self::new(known.label().to_owned(), backend.route_to(known)) }
    }

    /// Returns the node's address, which is empty if the user named the node.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns whether the node answered when it was looked up.
    pub const fn was_reachable(&self) -> bool {
        self.refusal.is_none()
    }

    /// Returns the node's NODE_ID, or its address until it has answered.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Fetches the lines logged since the last request, waiting up to `wait` for the first one.
    ///
    /// # Cancel safety
    /// Cancel safe: lines that were not returned are returned by the next call.
    pub async fn fetch_new_lines(
        &mut self,
        filter: LogFilter,
        wait: Duration,
        backend: &dyn Backend,
    ) -> std::result::Result<Vec<Logged>, Fault> {
        if let Some(fault) = self.refusal.take() {
            return Err(fault);
        }
        let page = self.fetch_page(filter, wait, backend).await?;
        let page = match self.place.advance(&page) {
            Continuation::Continues { missed } => {
                if missed {
                    backend
                        .note(&format!("{}: some older lines are no longer available", self.label));
                }
                page
            }
            Continuation::Restarted => {
                let page = self.fetch_page(filter, Duration::ZERO, backend).await?;
                self.place.advance(&page);
                page
            }
        };
        let of_it = |line| Logged { node: self.label.clone(), line };
        Ok(page.lines.into_iter().map(of_it).collect())
    }

    /// Fetches the lines logged since the last request that are not older than `age`. Age is
    /// measured on the node's clock, because the timestamps come from that clock even if it is
    /// wrong.
    pub async fn fetch_recent_lines(
        &mut self,
        age: Duration,
        filter: LogFilter,
        backend: &dyn Backend,
    ) -> std::result::Result<Vec<Logged>, Fault> {
        let mut lines = self.fetch_new_lines(filter, Duration::ZERO, backend).await?;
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

    /// Returns how far the node's clock is ahead of the local clock, or 0 if the node does not
    /// report its time.
    async fn clock_ahead_ms(&self, backend: &dyn Backend) -> i64 {
        let now_ms = || human::millis(human::since_1970());
        let asked = now_ms();
        let request = AdminRequest::Surroundings { writes: false };
        let served = backend.admin_within(&self.route, request, CLOCK_TIMEOUT).await;
        let Ok(Served { reply: AdminReply::Surroundings(around), .. }) = served else { return 0 };
        clock_offset_ms(around.wall_ms, asked, now_ms())
    }

    async fn fetch_page(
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
        let served = backend.admin_within(&self.route, request, REQUEST_TIMEOUT + wait).await;
        let Served { reply, by } = served.map_err(Error::into_fault)?;
        self.label = by;
        let AdminReply::Logs(page) = reply else {
            return Err(Error::unexpected_reply(&self.label).into_fault());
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
    fn log_position_resets_when_the_node_restarts() {
        let mut place = LogPosition::default();
        // Lines that were dropped before the first read do not count as missed.
        assert_eq!(place.advance(&page(1, 900, true)), Continuation::Continues { missed: false });
        assert_eq!(place, LogPosition { incarnation: Some(1), after: 900 });
        assert_eq!(place.advance(&page(1, 950, true)), Continuation::Continues { missed: true });
        // A restart is detected even if the new run has logged more lines than the old one.
        assert_eq!(place.advance(&page(2, 1_000, false)), Continuation::Restarted);
        assert_eq!(place, LogPosition { incarnation: Some(2), after: 0 });
        assert_eq!(
            place.advance(&page(2, 1_000, false)),
            Continuation::Continues { missed: false }
        );
        assert_eq!(place.after, 1_000);
    }
}
