//! Converts lines of arbitrary bytes into the JSON lines that `push --jsonl` reads.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dsync_core::queue::PAYLOAD_MAX;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A reader that turns each input line into a JSON job. Empty lines are preserved, so that errors
/// report the right line number.
pub(super) struct PlainLines {
    from: BufReader<Box<dyn Read + Send>>,
    line: Cursor<Vec<u8>>,
    is_first: bool,
}

impl PlainLines {
    pub(super) fn new(from: Box<dyn Read + Send>) -> Self {
        Self { from: BufReader::new(from), line: Cursor::default(), is_first: true }
    }

    fn next_line(&mut self) -> io::Result<Vec<u8>> {
        let mut whole = Vec::new();
        // Limiting the read is safe: a longer line is rejected as an oversized payload, which ends
        // the command.
        let most = u64::try_from(PAYLOAD_MAX + 8).unwrap_or(u64::MAX);
        self.from.by_ref().take(most).read_until(b'\n', &mut whole)?;
        let is_first = std::mem::take(&mut self.is_first);
        let line = whole.strip_prefix(BYTE_ORDER_MARK).filter(|_| is_first).unwrap_or(&whole);
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        Ok(match line.strip_suffix(b"\r").unwrap_or(line) {
            [] if whole.is_empty() => Vec::new(),
            [] => b"\n".to_vec(),
            payload => {
                format!("{{\"payload_base64\":\"{}\"}}\n", STANDARD.encode(payload)).into_bytes()
            }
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
