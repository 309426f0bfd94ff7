//! The output of the doctor.

use dsync_doctor::Report;
use dsync_ops::Answer as _;
use dsync_ops::doctor::DoctorReport;

use super::monitoring;
use crate::error::Result;
use crate::output::style::Format;
use crate::output::{self, Output};

/// Prints a report in the requested format.
pub(crate) fn show(report: &Report, out: &Output) -> Result<()> {
    match out.format() {
        Format::Junit => out.print_raw(&monitoring::format_junit(report)),
        Format::Nagios => out.print_raw(&monitoring::format_nagios(report)),
        Format::Prometheus => out.print_raw(&monitoring::format_prometheus(report)),
        Format::Table if out.is_verbose() => {
            out.show(&DoctorReport::from_report(report).full_view(output::prose_width()))
        }
        Format::Table => {
            out.show(&DoctorReport::from_report(report).brief_view(output::prose_width()))
        }
        Format::Json
        | Format::Jsonl
        | Format::Yaml
        | Format::Plain
        | Format::Name
        | Format::Token => out.show(&DoctorReport::from_report(report).view()),
    }
}
