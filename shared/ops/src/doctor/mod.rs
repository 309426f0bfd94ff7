//! The doctor's checks, and its report.
//!
//! `dsctl` and a node each collect their own observations, because `dsctl` also examines the connections from its
//! machine. The rules are in the core.

mod catalog;
pub mod notes;
pub mod observations;
mod report;
pub mod work;

pub use catalog::{DoctorCheck, DoctorCheckList, Explain, List};
pub use report::DoctorReport;
