//! Reads the lines of a file or a pipe as they arrive.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::path::Path;
use std::{iter, vec};

use dsync_core::text::{BadLine, Decoder, line_content};
use tokio::sync::mpsc;

use crate::error::Result;
use crate::input::{bad_data_error, open, unreadable_input_error};

/// Maximum length of a line: the longest payload with every byte escaped, and the other fields.
const LINE_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of chunks of lines that are read ahead.
const READ_AHEAD_CHUNKS: usize = 8;
/// Maximum number of bytes that are read at once.
const READ_BYTES: usize = 8 * 1024;

/// A line without its line ending, or the error that ended the input.
pub(super) type Line = io::Result<String>;

/// Opens a file of lines, or stdin.
///
/// A regular file is first checked to its end. Its first line in another encoding may come late, and
/// the jobs before it could be done and forgotten by the time that the user has converted the file.
pub(super) fn open_lines(file: Option<&Path>) -> Result<File> {
    let mut from = open(file)?;
    if from.metadata().is_ok_and(|about| about.is_file()) {
        let unreadable = |error| unreadable_input_error("the input", &error);
        let start = from.stream_position().map_err(unreadable)?;
        for (number, line) in (1_u64..).zip(Lines::new(&from, LINE_MAX)) {
            line.map_err(|why| {
                bad_data_error(format!("line {number}: {why}; nothing was pushed"))
            })?;
        }
        from.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    }
    Ok(from)
}

/// Lines that are read on a thread of their own, because a pipe may block for any time. They
/// arrive in chunks, or every line would wake that thread.
pub(super) struct BackgroundLines {
    chunks: mpsc::Receiver<io::Result<Vec<String>>>,
    current: vec::IntoIter<String>,
}

impl BackgroundLines {
    pub(super) fn start(from: Box<dyn Read + Send>) -> Self {
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
        // The thread ends with its input, or when nobody receives its lines any more.
        drop(tokio::task::spawn_blocking(move || {
            let mut lines = Lines::new(from, LINE_MAX);
            while let Some(chunk) = lines.next_chunk() {
                let is_last = chunk.is_err();
                if sender.blocking_send(chunk).is_err() || is_last {
                    return;
                }
            }
        }));
        Self { chunks, current: Vec::new().into_iter() }
    }

    /// Returns the next line without its outer white space.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Line> {
        loop {
            if let Some(line) = self.current.next() {
                return Some(Ok(line.trim_ascii().to_owned()));
            }
            match self.chunks.recv().await? {
                Ok(chunk) => self.current = chunk.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// An iterator over the lines of a text. An error comes after all the lines that precede it.
pub(super) struct Lines<R> {
    from: R,
    decoder: Decoder,
    max_bytes: usize,
    /// The beginning of a line whose end has not arrived yet.
    partial: String,
    ready: VecDeque<Line>,
    has_ended: bool,
}

impl<R: Read> Lines<R> {
    /// Creates an iterator that fails at a line of more than `max_bytes`.
    pub(super) fn new(from: R, max_bytes: usize) -> Self {
        Self {
            from,
            decoder: Decoder::default(),
            max_bytes,
            partial: String::new(),
            ready: VecDeque::new(),
            has_ended: false,
        }
    }

    /// Waits for the next line, and returns it with the lines that have arrived behind it. An error
    /// comes alone.
    pub(super) fn next_chunk(&mut self) -> Option<io::Result<Vec<String>>> {
        Some(self.next()?.map(|first| {
            let count = self.ready.iter().take_while(|line| line.is_ok()).count();
            iter::once(first).chain(self.ready.drain(..count).flatten()).collect()
        }))
    }

    /// Reads once, and queues the lines that this completes.
    fn read_more(&mut self) -> io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        let count = match self.from.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        };
        self.has_ended = count == 0;
        let (text, error) = self.decoder.decode(buffer.split_at(count).0, self.has_ended);
        for piece in text.split_inclusive('\n') {
            self.partial.push_str(piece);
            if piece.ends_with('\n') {
                self.finish_line()?;
            }
        }
        if let Some(error) = error {
            return Err(bad_line_error(error));
        }
        // A line that is already too long fails now, so that endless input cannot fill the memory.
        if self.partial.len() > self.max_bytes + "\r".len() {
            line_content(&self.partial).map_err(bad_line_error)?;
            return Err(self.too_long_error());
        }
        if self.has_ended && !self.partial.is_empty() { self.finish_line() } else { Ok(()) }
    }

    fn finish_line(&mut self) -> io::Result<()> {
        let line = line_content(&self.partial).map_err(bad_line_error)?;
        if line.len() > self.max_bytes {
            return Err(self.too_long_error());
        }
        self.ready.push_back(Ok(line.to_owned()));
        self.partial.clear();
        Ok(())
    }

    fn too_long_error(&self) -> io::Error {
        io::Error::other(format!("the line is longer than {} bytes", self.max_bytes))
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Line;

    fn next(&mut self) -> Option<Line> {
        while self.ready.is_empty() && !self.has_ended {
            if let Err(error) = self.read_more() {
                self.ready.push_back(Err(error));
                self.has_ended = true;
            }
        }
        self.ready.pop_front()
    }
}

fn bad_line_error(cause: BadLine) -> io::Error {
    io::Error::other(format!("{cause}: {}", cause.fix()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(from: impl Read) -> Vec<String> {
        Lines::new(from, 8).map(|line| line.unwrap_or_else(|error| error.to_string())).collect()
    }

    #[test]
    fn a_chunk_has_the_lines_of_one_read_up_to_an_error() {
        let mut lines = Lines::new(b"a\nb\nc".chain(&b"\nd\n123456789\n"[..]), 8);
        assert_eq!(lines.next_chunk().unwrap().unwrap(), ["a", "b"]);
        assert_eq!(lines.next_chunk().unwrap().unwrap(), ["c", "d"]);
        assert!(lines.next_chunk().unwrap().is_err());
        assert!(lines.next_chunk().is_none());
    }

    #[test]
    fn utf8_and_utf16_input_yield_the_same_lines() {
        // In UTF-16, the second character contains the byte value of a line feed.
        let text = "\u{feff}ü\u{10a}𝄞\r\n\r\nlast";
        let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
        for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            for at in 0..bytes.len() {
                let (first, second) = bytes.split_at(at);
                assert_eq!(lines(first.chain(second)), ["ü\u{10a}𝄞", "", "last"], "{at}");
            }
        }
    }

    #[test]
    fn a_long_line_ends_the_input_even_if_it_is_endless() {
        let expected = ["a", "the line is longer than 8 bytes"];
        assert_eq!(lines(&b"a\n123456789\nb\n"[..]), expected);
        assert_eq!(lines(b"a\n".chain(io::repeat(b'x'))), expected);
    }
}
