//! The doctor's checks, and its report.
//!
//! `dsctl` and the HTTP gateway find the nodes in different ways, because `dsctl` also checks the
//! connections from its own machine. Both then use [`collect`]. The rules are in `dsync-core`.

mod catalog;
pub mod collect;
pub mod notes;
pub mod observations;
mod report;
pub mod work;

pub use catalog::{DoctorCheck, DoctorCheckList, Explain, List};
pub use report::DoctorReport;
