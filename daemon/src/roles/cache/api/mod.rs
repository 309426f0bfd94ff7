//! Handles the requests of clients: reads, changes, loads and reports.

pub(super) mod abandoned;
pub(super) mod keys;
pub(super) mod loads;
pub(super) mod merging;
pub(super) mod report;
pub(super) mod requests;
