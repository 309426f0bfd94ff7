//! The list of all checks: id, title and explanation.

mod cluster;
mod machine;
mod stores;
mod work;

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
    pub id: &'static str,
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

/// All checks, in the order of display.
pub fn catalog() -> impl Iterator<Item = &'static Entry> + Clone {
    cluster::CHECKS.iter().chain(stores::CHECKS).chain(work::CHECKS).chain(machine::CHECKS)
}

/// Finds a check by its id, ignoring case.
pub fn find_catalog_entry(id: &str) -> Option<&'static Entry> {
    catalog().find(|entry| entry.id.eq_ignore_ascii_case(id))
}

const fn define_check(
    id: &'static str,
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
    let is_known =
        find_catalog_entry(&id).or_else(|| find_catalog_entry(&format!("{id}-001"))).is_some();
    is_known.then_some(id).ok_or("use an id from `dsctl doctor list`, or a family such as DS-WORK")
}
