//! Handles the requests of clients: reads, changes, loads and reports.

pub(super) mod loads;
pub(super) mod ordered;
pub(super) mod report;
pub(super) mod requests;
