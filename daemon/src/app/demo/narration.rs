//! Output of the tour.

use std::fmt::Display;

use tokio::time::Instant;

use crate::app::report;

/// The progress of the tour.
#[derive(Debug)]
pub(super) struct Narrator {
    begun: Instant,
    steps: usize,
    title: String,
    last: String,
}

impl Narrator {
    pub(super) fn new() -> Self {
        Self { begun: Instant::now(), steps: 0, title: String::new(), last: String::new() }
    }

    /// Starts the next step.
    pub(super) fn begin_step(&mut self, title: &str) {
        if self.steps > 0 {
            report::print_line("");
        }
        self.steps += 1;
        title.clone_into(&mut self.title);
        "its beginning".clone_into(&mut self.last);
        report::print_line(format_args!("{}. {title}", self.steps));
    }

    /// Prints a line of narration for the current step.
    pub(super) fn say(&mut self, text: impl Display) {
        self.last = text.to_string();
        report::print_line(format_args!("   {text}"));
    }

    /// Prints an action and its result.
    pub(super) fn print_action_result(&mut self, what: impl Display, seen: impl Display) {
        self.last = what.to_string();
        report::print_line(format_args!("   {:<66} {seen}", self.last));
    }

    /// Describes the current step and the last printed line, for a failure message.
    pub(super) fn describe_position(&self) -> String {
        format!("step {} ({}), after \"{}\"", self.steps, self.title, self.last.trim())
    }

    /// Prints the summary at the end of the tour.
    pub(super) fn end(&self) {
        let took = since(self.begun);
        report::print_line(format_args!("\nAll {} steps succeeded in {took}.", self.steps));
        report::print_line(
            "Next: `dsd dev` runs a cluster like this one, and `dsctl lock acquire NAME` uses it.",
        );
    }
}

/// Formats the time elapsed since `then`.
pub(super) fn since(then: Instant) -> String {
    let micros = then.elapsed().as_micros();
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..1_000_000 => format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100),
        _ => format!("{}.{:02} s", micros / 1_000_000, micros % 1_000_000 / 10_000),
    }
}
