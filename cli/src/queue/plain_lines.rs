//! Converts lines of text into the JSON lines that `push --jsonl` reads.

use std::io::{self, BufRead as _, Cursor, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dsync_core::queue::PAYLOAD_MAX;

use super::line_reader::Lines;

/// A reader that turns each input line into a JSON job. Empty lines are preserved, so that errors
/// report the right line number.
pub(super) struct PlainLines {
    from: Lines<Box<dyn Read + Send>>,
    line: Cursor<String>,
}

impl PlainLines {
    pub(super) fn new(from: Box<dyn Read + Send>) -> Self {
        Self { from: Lines::new(from, PAYLOAD_MAX), line: Cursor::default() }
    }

    fn next_line(&mut self) -> io::Result<String> {
        Ok(match self.from.next().transpose()?.as_deref() {
            None => String::new(),
            Some(blank) if blank.trim().is_empty() => "\n".to_owned(),
            Some(payload) => format!("{{\"payload_base64\":\"{}\"}}\n", STANDARD.encode(payload)),
        })
    }
}

impl Read for PlainLines {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.line.fill_buf()?.is_empty() {
            self.line = Cursor::new(self.next_line()?);
        }
        self.line.read(into)
    }
}
