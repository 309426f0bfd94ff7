//! The style of the output: its format, colours and verbosity.

use clap::ValueEnum;

/// How data is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Columns for people
    #[default]
    Table,
    /// One document
    Json,
    /// One document per line
    Jsonl,
    /// The same document as YAML
    Yaml,
    /// Tab-separated values without a heading, durations in milliseconds
    Plain,
    /// Names only
    Name,
    /// The fencing token only; for `lock acquire` and `lock convert`
    Token,
    /// JUnit test report; only for `doctor`
    Junit,
    /// Plugin output for Nagios and Icinga; only for `doctor`
    Nagios,
    /// Metrics for Prometheus; only for `doctor`
    Prometheus,
}

impl Format {
    /// Returns whether this is one of the doctor's monitoring formats.
    pub(crate) const fn is_for_monitoring(self) -> bool {
        matches!(self, Self::Junit | Self::Nagios | Self::Prometheus)
    }
}

/// When to use colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Color {
    /// On a terminal, unless NO_COLOR or TERM=dumb says otherwise
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

/// The colour settings and the verbosity of the output.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Style {
    pub(crate) color: Color,
    pub(crate) no_color: bool,
    pub(crate) verbosity: Verbosity,
    pub(crate) no_progress: bool,
}

/// How much is printed to stderr besides errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Verbosity {
    Quiet,
    #[default]
    Notes,
    Details,
}
