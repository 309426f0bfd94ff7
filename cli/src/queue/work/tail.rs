//! Keeps the end of a command's stderr. Pure.

use std::collections::VecDeque;

use dsync_core::work::failure::main_line;

/// Number of bytes that are kept: the cause may stand above a long stack.
const KEPT: usize = 256 * 1024;
/// Number of bytes that fit into the error message together with the exit code.
const TOLD: usize = 900;

/// The last bytes of a stream.
#[derive(Debug, Default)]
pub(super) struct Tail(VecDeque<u8>);

impl Tail {
    /// Adds bytes.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.extend(bytes.iter().skip(bytes.len().saturating_sub(KEPT)));
        let over = self.0.len().saturating_sub(KEPT);
        self.0.drain(..over);
    }

    /// So many of the last bytes as text, from the start of a line if possible.
    fn text(&self, most: usize) -> String {
        let bytes: Vec<u8> =
            self.0.iter().skip(self.0.len().saturating_sub(most)).copied().collect();
        let text = String::from_utf8_lossy(&bytes);
        let cut = bytes.len() == most;
        match text.split_once('\n') {
            Some((_, rest)) if cut && !rest.trim().is_empty() => rest.trim().to_owned(),
            _ => text.trim().to_owned(),
        }
    }
}

/// The error message of a job: how the command ended and why, as its summary; then the end of its stderr.
pub(super) fn error_text(ended: &str, tail: &Tail) -> String {
    let said = tail.text(KEPT);
    if said.is_empty() {
        return ended.to_owned();
    }
    if !said.contains('\n') {
        return format!("{ended}: {}", tail.text(TOLD));
    }
    let why = main_line(&said);
    format!("{ended}: {why}\n\n{}", tail.text(TOLD - why.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_kept_from_the_beginning_of_a_line() {
        let mut tail = Tail::default();
        assert_eq!(error_text("exit code 3", &tail), "exit code 3");
        tail.add(b"first\n");
        tail.add(b"  no such user\n");
        assert_eq!(error_text("exit code 3", &tail), "exit code 3: first\n\nfirst\n  no such user");
        for number in 0..1_000 {
            tail.add(format!("line {number}\n").as_bytes());
        }
        let text = tail.text(TOLD);
        assert!(text.len() < TOLD && text.ends_with("line 999"), "{text}");
        assert!(text.starts_with("line 9"), "{text}");
        tail.add("é".repeat(2_000).as_bytes());
        assert!(tail.text(TOLD).len() <= TOLD + 4);
    }
}
