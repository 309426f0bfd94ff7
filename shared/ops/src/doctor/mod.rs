//! The doctor's checks, and its report.
//!
//! `dsctl` and a node each find the nodes in their own way, because `dsctl` also examines the connections from its
//! machine. Both then use [`collect`]. The rules are in the core.

mod catalog;
pub mod collect;
pub mod notes;
pub mod observations;
mod report;
pub mod work;

pub use catalog::{DoctorCheck, DoctorCheckList, Explain, List};
pub use report::DoctorReport;
