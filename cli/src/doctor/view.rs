//! The output of the doctor.

use dsync_core::doctor::Report;
use dsync_ops::Answer as _;
use dsync_ops::doctor::DoctorReport;

use crate::error::Result;
use crate::output::style::Format;
use crate::output::{self, Output};

use super::monitoring;

/// Prints a report in the requested format.
pub(crate) fn show(report: &Report, out: &Output) -> Result<()> {
    match out.format() {
        Format::Junit => out.raw(&monitoring::junit(report)),
        Format::Nagios => out.raw(&monitoring::nagios(report)),
        Format::Prometheus => out.raw(&monitoring::prometheus(report)),
        Format::Table if out.is_verbose() => {
            out.show(&DoctorReport::of(report).full(output::width()))
        }
        Format::Table => out.show(&DoctorReport::of(report).brief(output::width())),
        Format::Json
        | Format::Jsonl
        | Format::Yaml
        | Format::Plain
        | Format::Name
        | Format::Token => out.show(&DoctorReport::of(report).view()),
    }
}
