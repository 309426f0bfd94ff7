//! Reads the lines of a file or a pipe, in UTF-8 or UTF-16.

use std::io::{self, BufRead, BufReader, Read};

use tokio::sync::mpsc;

/// Maximum length of a line: the longest payload with every byte escaped, and the other fields.
const LINE_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of lines that are read ahead.
const READ_AHEAD_LINES: usize = 64;

/// A line without byte order mark and outer white space, or the error that ended the input.
pub(super) type Line = io::Result<String>;

/// Reads lines on a thread of its own, because a pipe may block for any time.
pub(super) fn read_in_background(from: Box<dyn Read + Send>) -> mpsc::Receiver<Line> {
    let (sender, lines) = mpsc::channel(READ_AHEAD_LINES);
    // The thread ends with its input, or when nobody receives its lines any more.
    drop(tokio::task::spawn_blocking(move || {
        let mut reader = LineReader { from: BufReader::new(from), encoding: None };
        while let Some(line) = reader.next_line().transpose() {
            let is_last = line.is_err();
            if sender.blocking_send(line).is_err() || is_last {
                return;
            }
        }
    }));
    lines
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

struct LineReader<R> {
    from: R,
    /// The encoding, once it has been detected from the first byte.
    encoding: Option<Encoding>,
}

impl<R: BufRead> LineReader<R> {
    fn next_line(&mut self) -> io::Result<Option<String>> {
        // A byte order mark of UTF-16 begins with a byte that UTF-8 never has.
        let encoding = match (self.encoding, self.from.fill_buf()?.first()) {
            (_, None) => return Ok(None),
            (Some(known), _) => known,
            (None, Some(0xff)) => Encoding::Utf16(u16::from_le_bytes),
            (None, Some(0xfe)) => Encoding::Utf16(u16::from_be_bytes),
            (None, Some(_)) => Encoding::Utf8,
        };
        self.encoding = Some(encoding);
        let line = match encoding {
            Encoding::Utf8 => self.read_utf8_line()?,
            Encoding::Utf16(unit) => self.read_utf16_line(unit)?,
        };
        let line =
            line.ok_or_else(|| io::Error::other("the line is not UTF-8: save the file as UTF-8"))?;
        // Each of several concatenated files may have a byte order mark.
        Ok(Some(line.trim_start_matches('\u{feff}').trim_ascii().to_owned()))
    }

    fn read_utf8_line(&mut self) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        let most = u64::try_from(LINE_MAX + 1).unwrap_or(u64::MAX);
        self.from.by_ref().take(most).read_until(b'\n', &mut line)?;
        check_length(line.len())?;
        Ok(String::from_utf8(line).ok())
    }

    fn read_utf16_line(&mut self, unit: fn([u8; 2]) -> u16) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        while line.last() != Some(&u16::from(b'\n')) && !self.from.fill_buf()?.is_empty() {
            let mut pair = [0; 2];
            self.from.read_exact(&mut pair)?;
            line.push(unit(pair));
            check_length(line.len())?;
        }
        Ok(String::from_utf16(&line).ok())
    }
}

fn check_length(length: usize) -> io::Result<()> {
    if length > LINE_MAX {
        return Err(io::Error::other(format!("the line is longer than {LINE_MAX} bytes")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(from: &[u8]) -> io::Result<Vec<String>> {
        let mut reader = LineReader { from, encoding: None };
        std::iter::from_fn(|| reader.next_line().transpose()).collect()
    }

    #[test]
    fn utf8_and_utf16_input_yield_the_same_lines() {
        // In UTF-16, the second character contains the byte value of a line feed.
        let text = "\u{feff}ü\u{10a}𝄞\r\n\r\nlast";
        let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
        for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(lines(&bytes).unwrap(), ["ü\u{10a}𝄞", "", "last"]);
        }
        assert!(lines(b"a\xfc").unwrap_err().to_string().contains("not UTF-8"));
        assert!(lines(&vec![b' '; LINE_MAX + 1]).unwrap_err().to_string().contains("longer"));
    }
}
