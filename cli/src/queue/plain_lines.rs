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
    jobs: Cursor<String>,
}

impl PlainLines {
    pub(super) fn new(from: Box<dyn Read + Send>) -> Self {
        Self { from: Lines::new(from, PAYLOAD_MAX), jobs: Cursor::default() }
    }

    /// Converts the lines that have arrived. The result is empty at the end of the input.
    fn next_lines(&mut self) -> io::Result<String> {
        let mut jobs = String::new();
        for payload in self.from.next_chunk().transpose()?.unwrap_or_default() {
            if !payload.trim().is_empty() {
                jobs.push_str("{\"payload_base64\":\"");
                STANDARD.encode_string(payload, &mut jobs);
                jobs.push_str("\"}");
            }
            jobs.push('\n');
        }
        Ok(jobs)
    }
}

impl Read for PlainLines {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.jobs.fill_buf()?.is_empty() {
            self.jobs = Cursor::new(self.next_lines()?);
        }
        self.jobs.read(into)
    }
}
