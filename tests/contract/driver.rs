//! Controls the process of one driver. `drivers/mod.rs` describes its input and output.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dsync_harness::process::node::{send, shell_code};
use dsync_harness::process::process_tree::{self, Process};
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

/// The timeout for events that should happen within seconds. It is far below the long lease that
/// scenarios use.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The input and output of all drivers of a cell, which is printed if the scenario fails.
pub(crate) type Transcript = Arc<Mutex<Vec<String>>>;

/// A running driver. Dropping it kills the driver and every process that it has started.
#[derive(Debug)]
pub(crate) struct Driver {
    label: String,
    child: Child,
    /// An environment variable that identifies the driver's processes, even those that have been
    /// orphaned.
    mark: String,
    events: Arc<Mutex<VecDeque<String>>>,
    transcript: Transcript,
}

impl Driver {
    /// Starts the driver, and waits until it is ready to send its request.
    pub(crate) async fn start(
        mut command: Command,
        label: String,
        transcript: &Transcript,
    ) -> Self {
        let value = rand::random::<u128>().to_string();
        command.env("DSYNC_DRIVER", &value);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let events = Arc::<Mutex<VecDeque<String>>>::default();
        let heard = Arc::clone(&events);
        let on_event = move |line| heard.lock().push_back(line);
        spawn_line_reader(child.stdout.take().unwrap(), format!("{label} >"), transcript, on_event);
        spawn_line_reader(child.stderr.take().unwrap(), format!("{label} !"), transcript, drop);
        let mark = format!("DSYNC_DRIVER={value}");
        let transcript = Arc::clone(transcript);
        let this = Self { label, child, mark, events, transcript };
        this.expect("ready").await;
        this
    }

    pub(crate) fn send_step(&self, step: &str) {
        self.transcript.lock().push(format!("{} < {step}", self.label));
        // Ignore write errors. If the driver has exited, the next `expect` reports that.
        drop(self.child.stdin.as_ref().unwrap().write_all(format!("{step}\n").as_bytes()));
    }

    /// Returns the next event, or `None` if none arrives within `time`.
    pub(crate) async fn next_within(&self, time: Duration) -> Option<String> {
        let deadline = Instant::now() + time;
        loop {
            let event = self.events.lock().pop_front();
            if event.is_some() || Instant::now() >= deadline {
                return event;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Asserts that the next event starts with `words`, and returns the rest of it.
    pub(crate) async fn expect(&self, words: &str) -> String {
        self.expect_within(words, PATIENCE).await
    }

    pub(crate) async fn expect_within(&self, words: &str, time: Duration) -> String {
        let label = &self.label;
        let event = self.next_within(time).await;
        let event = event.unwrap_or_else(|| panic!("{label}: no `{words}` within {time:?}"));
        let rest = event.strip_prefix(words);
        rest.unwrap_or_else(|| panic!("{label}: `{event}` came, not `{words}`")).trim().to_owned()
    }

    /// Removes and returns the events that have arrived but were not read yet.
    pub(crate) fn take_unread_events(&self) -> Vec<String> {
        self.events.lock().drain(..).collect()
    }

    pub(crate) fn expect_silence(&self) {
        let events = self.take_unread_events();
        assert!(events.is_empty(), "{}: nothing should have come, but {events:?}", self.label);
    }

    /// Waits for the driver to exit, and returns its exit code.
    pub(crate) async fn exit_code(&mut self) -> i32 {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return shell_code(status);
            }
            assert!(Instant::now() < deadline, "{}: it does not end", self.label);
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends TERM to the driver's main process only, as a container engine does.
    pub(crate) fn terminate(&self) {
        self.transcript.lock().push(format!("{} gets TERM", self.label));
        send(self.child.id(), Signal::TERM);
    }

    /// Sends a signal to all of the driver's processes, as a terminal does on Ctrl-C.
    pub(crate) fn signal(&self, signal: Signal) {
        self.transcript.lock().push(format!("{} gets signal {}", self.label, signal.as_raw()));
        process_tree::signal(&self.processes(), signal);
        if signal == Signal::KILL || signal == Signal::STOP {
            // Signal again, to catch processes that were started in the meantime.
            process_tree::signal(&self.processes(), signal);
        }
    }

    fn processes(&self) -> Vec<Process> {
        process_tree::with_environment_entry(&self.mark)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Ignore errors, because the driver may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
        for _ in 0..2 {
            process_tree::signal(&self.processes(), Signal::KILL);
        }
    }
}

fn spawn_line_reader(
    output: impl Read + Send + 'static,
    prefix: String,
    transcript: &Transcript,
    on_line: impl Fn(String) + Send + 'static,
) {
    let transcript = Arc::clone(transcript);
    std::thread::spawn(move || {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            transcript.lock().push(format!("{prefix} {line:.300}"));
            on_line(line);
        }
    });
}
