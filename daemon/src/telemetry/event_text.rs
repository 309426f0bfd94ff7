//! The message and fields of a log event.

use std::fmt::{self, Write as _};

use tracing::Event;
use tracing::field::{Field, Visit};

/// The message of an event, and its fields.
#[derive(Debug, Default)]
pub(super) struct EventText {
    pub(super) message: String,
    pub(super) fields: Vec<(&'static str, String)>,
}

impl EventText {
    pub(super) fn from_event(event: &Event<'_>) -> Self {
        let mut words = Self::default();
        event.record(&mut words);
        words
    }

    fn add(&mut self, field: &Field, value: fmt::Arguments<'_>) {
        if field.name() == "message" {
            // Writing to a String cannot fail.
            self.message.write_fmt(value).unwrap_or_default();
        } else {
            self.fields.push((field.name(), value.to_string()));
        }
    }
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format_args!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, format_args!("{value}"));
    }
}

/// Truncates `text` to `longest` characters, and appends an ellipsis if it was longer.
pub(super) fn truncate_with_ellipsis(mut text: String, longest: usize) -> String {
    if let Some((end, _)) = text.char_indices().nth(longest) {
        text.truncate(end);
        text.push('…');
    }
    text
}
