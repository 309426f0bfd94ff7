//! A bounded queue between the threads that log and the one thread that writes to stderr.
//!
//! A write to stderr blocks while a log collector does not read, or while the disk of a log file
//! hangs. Only the writer thread may wait for that. When the queue is full, its oldest lines are
//! dropped, so that the last lines of a node are never the ones that are lost.
//!
//! `tracing-appender` has a similar queue, but it limits lines instead of bytes, drops the newest
//! ones, and prints to stdout when its flush times out, which may be the same blocked pipe.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::os::fd::AsFd;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use rustix::event::{PollFd, PollFlags, poll};

/// Capacity of the queue, in bytes.
const CAPACITY: usize = 1 << 20;
/// How many bytes of the newest lines an exiting process keeps if the reader is slow.
const LAST_LINES: usize = 32 << 10;
/// How long an exiting process waits for all lines, and then again for the last ones.
const EXIT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a panicking thread waits for its message to be written.
const PANIC_TIMEOUT: Duration = Duration::from_millis(100);

/// The log lines that have not been written yet.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    /// Wakes the writer thread.
    pushed: Condvar,
    /// Wakes the threads that wait for a flush.
    drained: Condvar,
    /// The number of lines that were dropped since the process started.
    pub(super) dropped_total: Counter,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    /// The number of dropped lines that the log has not reported yet.
    unreported: u64,
    /// Whether any line is queued or being written.
    is_busy: bool,
    /// Whether a flush has timed out since the queue was last empty.
    is_stalled: bool,
}

impl LogQueue {
    /// Appends a line, including its newline. Never waits for the writer.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        state.bytes += line.len();
        state.lines.push_back(line.into());
        state.is_busy = true;
        self.drop_oldest_lines(&mut state, CAPACITY);
        drop(state);
        self.pushed.notify_one();
    }

    /// Drops the oldest lines until `bytes` are left. The newest line stays, however long it is.
    fn drop_oldest_lines(&self, state: &mut State, bytes: usize) {
        while state.bytes > bytes && state.lines.len() > 1 {
            state.bytes -= state.lines.pop_front().map_or(0, |line| line.len());
            state.unreported += 1;
            self.dropped_total.inc();
        }
    }

    /// Writes the lines to `output` as they arrive. Where lines are missing, it writes the line
    /// that `gap_notice` returns for their number.
    pub(super) fn write_forever(
        &self,
        mut output: impl Write,
        gap_notice: impl Fn(u64) -> String,
    ) -> ! {
        let mut missing = 0;
        loop {
            let (dropped, line) = self.next_line();
            missing += dropped;
            if missing > 0 && output.write_all(gap_notice(missing).as_bytes()).is_ok() {
                missing = 0;
            }
            // One write for each line, so that processes that share a pipe do not mix their lines.
            if output.write_all(&line).is_err() {
                missing += 1;
                self.dropped_total.inc();
            }
        }
    }

    /// Waits for a line, and returns it with the number of lines that were dropped before it.
    fn next_line(&self) -> (u64, Box<[u8]>) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                return (mem::take(&mut state.unreported), line);
            }
            (state.is_busy, state.is_stalled) = (false, false);
            self.drained.notify_all();
            self.pushed.wait(&mut state);
        }
    }

    /// Waits briefly until all lines are written, because the process may abort after a panic.
    /// While the output is stalled, only the first panic waits.
    pub(super) fn flush_after_panic(&self) {
        let mut state = self.state.lock();
        let must_wait = |state: &mut State| state.is_busy && !state.is_stalled;
        self.drained.wait_while_for(&mut state, must_wait, PANIC_TIMEOUT);
        state.is_stalled = state.is_busy;
    }

    /// Waits until all lines are written. If that takes too long, it skips to the last lines, which
    /// say why the process exits, and waits once more.
    pub(super) fn flush_before_exit(&self) {
        let mut state = self.state.lock();
        self.drained.wait_while_for(&mut state, |state| state.is_busy, EXIT_TIMEOUT);
        self.drop_oldest_lines(&mut state, LAST_LINES);
        self.drained.wait_while_for(&mut state, |state| state.is_busy, EXIT_TIMEOUT);
    }
}

/// Each write is one whole line.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that blocks even if its descriptor is non-blocking. A pipe is non-blocking if a parent
/// process shares it with an event loop.
#[derive(Debug)]
pub(super) struct Blocking<W>(pub(super) W);

impl<W: Write + AsFd> Write for Blocking<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.0.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll(&mut [PollFd::new(&self.0, PollFlags::OUT)], None)?;
                }
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, PipeReader};
    use std::sync::Arc;
    use std::thread;

    use super::*;

    const LINE_BYTES: usize = 100;
    /// More than the queue and a pipe can hold.
    const LINES: usize = 3 * CAPACITY / LINE_BYTES;

    fn start(output: impl Write + Send + 'static) -> Arc<LogQueue> {
        let queue = Arc::new(LogQueue::default());
        let writer = Arc::clone(&queue);
        thread::spawn(move || writer.write_forever(output, |count| format!("dropped {count}\n")));
        queue
    }

    /// Pushes `LINES` numbered lines to a queue whose output nobody reads yet.
    fn create_overflowed_queue() -> (Arc<LogQueue>, PipeReader) {
        let (reader, writer) = io::pipe().unwrap();
        let queue = start(writer);
        for number in 0..LINES {
            queue.push(format!("{number:0width$}\n", width = LINE_BYTES - 1).as_bytes());
        }
        (queue, reader)
    }

    /// Reads up to the last line, checks that every gap is reported in its place, and returns the
    /// number of dropped lines.
    fn read_all(reader: PipeReader) -> usize {
        let mut lines = BufReader::new(reader).lines();
        let (mut next, mut dropped) = (0, 0);
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            if let Some(count) = line.strip_prefix("dropped ") {
                let count: usize = count.parse().unwrap();
                next += count;
                dropped += count;
                assert!(next < LINES, "the last line was dropped");
            } else {
                assert_eq!(line.parse::<usize>().unwrap(), next);
                next += 1;
            }
        }
        dropped
    }

    #[test]
    fn a_full_queue_drops_its_oldest_lines_and_reports_them() {
        let (queue, reader) = create_overflowed_queue();
        assert!(queue.state.lock().bytes <= CAPACITY);
        let dropped = read_all(reader);
        assert!(dropped > 0);
        assert_eq!(queue.dropped_total.get(), u64::try_from(dropped).unwrap());
    }

    #[test]
    fn flushes_give_up_on_a_stalled_output_and_keep_the_last_lines() {
        let (queue, reader) = create_overflowed_queue();
        queue.flush_after_panic();
        assert!(queue.state.lock().is_stalled);
        queue.flush_before_exit();
        assert!(queue.state.lock().bytes <= LAST_LINES);
        read_all(reader);
    }

    #[test]
    fn a_non_blocking_pipe_loses_no_lines_that_fit_in_the_queue() {
        let (reader, writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&writer, true).unwrap();
        let queue = start(Blocking(writer));
        let line = "x".repeat(CAPACITY / 2);
        queue.push(format!("{line}\n").as_bytes());
        queue.flush_after_panic();
        queue.push(b"last\n");
        assert!(BufReader::new(reader).lines().take(2).map(Result::unwrap).eq([&line, "last"]));
    }

    #[test]
    fn lines_that_could_not_be_written_are_reported_later() {
        /// Fails while the first byte of a write is `!`, as a full disk would for a while.
        struct Failing(io::PipeWriter);
        impl Write for Failing {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                if bytes.starts_with(b"!") {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                self.0.write(bytes)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (reader, writer) = io::pipe().unwrap();
        let queue = start(Failing(writer));
        queue.push(b"!lost\n");
        queue.push(b"written\n");
        let lines: Vec<_> = BufReader::new(reader).lines().take(2).map(Result::unwrap).collect();
        assert_eq!(lines, ["dropped 1", "written"]);
    }
}
