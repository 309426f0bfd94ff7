//! Buffers the end of a command's stderr. This module performs no I/O.

use std::collections::VecDeque;

use dsync_core::work::failure::most_relevant_error_line;

/// How many bytes of stderr are buffered. The limit is large because a long stack trace may follow
/// the actual error.
const BUFFER_BYTES: usize = 256 * 1024;
/// How many bytes of stderr fit into a job's error message together with the exit code.
const MESSAGE_BYTES: usize = 900;

/// The last bytes of a stream.
#[derive(Debug, Default)]
pub(super) struct Tail(VecDeque<u8>);

impl Tail {
    /// Appends bytes, and drops the oldest ones if the buffer is full.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.extend(bytes.iter().skip(bytes.len().saturating_sub(BUFFER_BYTES)));
        let over = self.0.len().saturating_sub(BUFFER_BYTES);
        self.0.drain(..over);
    }

    /// Returns up to the last `max_bytes` bytes as text, starting at a line boundary if possible.
    fn text(&self, max_bytes: usize) -> String {
        let bytes: Vec<u8> =
            self.0.iter().skip(self.0.len().saturating_sub(max_bytes)).copied().collect();
        let text = String::from_utf8_lossy(&bytes);
        let cut = bytes.len() == max_bytes;
        match text.split_once('\n') {
            Some((_, rest)) if cut && !rest.trim().is_empty() => rest.trim().to_owned(),
            _ => text.trim().to_owned(),
        }
    }
}

/// Builds the error message of a failed job: a summary line with the exit status and the likely
/// cause, followed by the end of the command's stderr.
pub(super) fn error_text(ended: &str, tail: &Tail) -> String {
    let said = tail.text(BUFFER_BYTES);
    if said.is_empty() {
        return ended.to_owned();
    }
    if !said.contains('\n') {
        return format!("{ended}: {}", tail.text(MESSAGE_BYTES));
    }
    let why = most_relevant_error_line(&said);
    format!("{ended}: {why}\n\n{}", tail.text(MESSAGE_BYTES - why.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stderr_tail_is_truncated_at_a_line_boundary() {
        let mut tail = Tail::default();
        assert_eq!(error_text("exit code 3", &tail), "exit code 3");
        tail.add(b"first\n");
        tail.add(b"  no such user\n");
        assert_eq!(error_text("exit code 3", &tail), "exit code 3: first\n\nfirst\n  no such user");
        for number in 0..1_000 {
            tail.add(format!("line {number}\n").as_bytes());
        }
        let text = tail.text(MESSAGE_BYTES);
        assert!(text.len() < MESSAGE_BYTES && text.ends_with("line 999"), "{text}");
        assert!(text.starts_with("line 9"), "{text}");
        tail.add("é".repeat(2_000).as_bytes());
        assert!(tail.text(MESSAGE_BYTES).len() <= MESSAGE_BYTES + 4);
    }
}
