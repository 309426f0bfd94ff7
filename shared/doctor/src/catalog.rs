//! The list of all checks: id, title and explanation.

mod cluster;
mod machine;
mod stores;
mod work;

use dsync_core::problem::CheckId;
use serde::Serialize;

/// What a check is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Category {
    /// Connections between nodes.
    Network,
    /// Leaders and logs.
    Raft,
    /// The Redis that nodes use.
    Redis,
    /// Performance of writes.
    Write,
    /// The jobs of queues.
    Queue,
    /// Access control.
    Security,
    /// Compose and Docker files, and the engine.
    Docker,
    /// Node files.
    Config,
    /// The machine.
    Host,
    /// Jobs, locks and clients.
    Work,
}

/// The catalog entry that describes a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// Stable name; also the anchor in `docs/reference/findings.md`, in lower case.
    pub id: CheckId,
    /// The category of the check.
    pub category: Category,
    /// Breaks ties for the root cause: among findings that explain equally many failures, the
    /// lowest rank wins.
    #[serde(skip)]
    pub rank: u8,
    /// A one-line statement of what is checked.
    pub title: &'static str,
    /// An explanation of what a finding means, and of its usual causes.
    pub page: &'static str,
}

const TABLES: [&[Entry]; 4] = [cluster::CHECKS, stores::CHECKS, work::CHECKS, machine::CHECKS];

/// The entries of [`TABLES`], by [`CheckId`]. A check without an entry does not compile.
#[expect(clippy::indexing_slicing, clippy::as_conversions, reason = "evaluated at compile time")]
static CATALOG: [Entry; CheckId::ALL.len()] = {
    let mut all = [TABLES[0][0]; CheckId::ALL.len()];
    let (mut table, mut count) = (0, 0);
    while table < TABLES.len() {
        let mut row = 0;
        while row < TABLES[table].len() {
            all[count] = TABLES[table][row];
            assert!(all[count].id as usize == count, "list the entries in the order of CheckId");
            (row, count) = (row + 1, count + 1);
        }
        table += 1;
    }
    assert!(count == all.len(), "every CheckId needs an entry");
    all
};

/// All checks, in the order of display.
pub fn catalog() -> impl Iterator<Item = &'static Entry> + Clone {
    CATALOG.iter()
}

/// Returns the description of a check.
#[expect(
    clippy::indexing_slicing,
    clippy::as_conversions,
    reason = "there is an entry for each id"
)]
pub fn entry(id: CheckId) -> &'static Entry {
    &CATALOG[id as usize]
}

const fn define_check(
    id: CheckId,
    category: Category,
    rank: u8,
    title: &'static str,
    page: &'static str,
) -> Entry {
    Entry { id, category, rank, title, page }
}

/// Parses the id of a check, or of a family such as `DS-WORK`.
///
/// # Errors
/// There is no such check or family.
pub fn parse_check_or_family(text: &str) -> Result<String, &'static str> {
    let id = text.trim().to_ascii_uppercase();
    // Every family has a check numbered 001, so looking that up validates a family name.
    let is_known = CheckId::parse(&id).or_else(|| CheckId::parse(&format!("{id}-001"))).is_some();
    is_known.then_some(id).ok_or("use an id from `dsctl doctor list`, or a family such as DS-WORK")
}
