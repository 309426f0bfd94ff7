//! The only module that prints. Data goes to stdout, everything else to stderr.

mod fit;
pub(crate) mod progress;
pub(crate) mod render;
pub(crate) mod style;
mod yaml;

use std::fs;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::Code;
use rustix::event::{PollFd, PollFlags, Timespec};
use serde_json::Value;
use tokio::sync::RwLock;

use crate::error::{Failure, Result};

use self::style::{Color, Format, Style, Verbosity};

pub(crate) use dsync_ops::documents::ids;
pub(crate) use dsync_ops::human;
pub(crate) use dsync_ops::view::{self, Cell, Table, View};

/// Each note of [`Output::note_in_background`] holds a read lock until it is printed.
static PENDING_NOTES: RwLock<()> = RwLock::const_new(());

/// Waits briefly for the notes of [`Output::note_in_background`], which would be lost if `dsctl`
/// exited first.
pub(crate) async fn flush_notes() {
    drop(tokio::time::timeout(Duration::from_secs(1), PENDING_NOTES.write()).await);
}

/// Returns the width for wrapping prose: the terminal's, clamped to a readable range. Without a
/// terminal, lines are not wrapped, so that scripts can match them.
pub(crate) fn prose_width() -> usize {
    terminal_width().map_or(usize::MAX, |columns| columns.clamp(40, 120))
}

/// Returns whether stdout is a terminal rather than a pipe or a file.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0)?;
    Some(size.ws_col.into())
}

/// Where results are printed, and in which style.
#[derive(Debug, Clone)]
pub(crate) struct Output {
    format: Format,
    color_out: bool,
    color_err: bool,
    verbosity: Verbosity,
    progress: bool,
    closed: Arc<AtomicBool>,
}

impl Output {
    /// Creates an output that prints to stdout and stderr.
    pub(crate) fn new(format: Format, style: Style) -> Self {
        let color = |tty: bool| match style.color {
            Color::Always => true,
            Color::Never => false,
            Color::Auto => tty && !style.no_color,
        };
        let err_tty = io::stderr().is_terminal();
        Self {
            format,
            color_out: color(is_terminal()),
            color_err: color(err_tty),
            verbosity: style.verbosity,
            progress: err_tty && !style.no_progress && style.verbosity != Verbosity::Quiet,
            closed: Arc::default(),
        }
    }

    /// Returns the requested output format.
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Returns whether --verbose was given.
    pub(crate) fn is_verbose(&self) -> bool {
        self.verbosity == Verbosity::Details
    }

    /// Returns whether results have colours.
    pub(crate) fn is_colored(&self) -> bool {
        self.color_out
    }

    /// Returns whether output was discarded because stdout has no reader.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Checks whether stdout has no reader any more, without printing anything. If so, nothing more
    /// needs to be printed.
    pub(crate) fn check_reader_gone(&self) -> bool {
        let stdout = io::stdout();
        let mut asked = [PollFd::new(&stdout, PollFlags::empty())];
        let looked = rustix::event::poll(&mut asked, Some(&Timespec::default()));
        let [asked] = asked;
        let gone = PollFlags::ERR | PollFlags::HUP;
        if looked.is_ok() && asked.revents().intersects(gone) {
            self.closed.store(true, Ordering::Relaxed);
        }
        self.closed.load(Ordering::Relaxed)
    }

    /// Waits until the reader of stdout goes away. It polls, because no write can fail while
    /// nothing is being printed.
    pub(crate) async fn wait_until_reader_gone(&self) {
        while !self.check_reader_gone() {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    /// Returns whether progress bars may be drawn.
    pub(crate) fn is_progress_enabled(&self) -> bool {
        self.progress
    }

    fn render(&self, view: &View, format: Format) -> String {
        render_view(view, format, self.color_out, terminal_width().unwrap_or(usize::MAX))
    }

    /// Returns whether --quiet was given.
    pub(crate) fn is_quiet(&self) -> bool {
        self.verbosity == Verbosity::Quiet
    }

    /// Prints a result.
    pub(crate) fn show(&self, view: &View) -> Result<()> {
        self.write_result(&self.render(view, self.format))
    }

    /// Prints a result that must not be lost. If stdout has no reader, prints the result to stderr
    /// and fails.
    pub(crate) fn show_or_fail(&self, view: &View) -> Result<()> {
        let text = self.render(view, self.format);
        self.write_result(&text)?;
        self.check_delivered().inspect_err(|_| print_unwritten(&text))
    }

    /// Fails if stdout had no reader for what was printed.
    pub(crate) fn check_delivered(&self) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(Failure::new(Code::Internal, "stdout was closed by its reader").on_stderr());
        }
        Ok(())
    }

    /// Prints an answer. If stdout cannot be written, for example because the disk is full, prints
    /// it to stderr: the request may have taken effect, and must not be repeated only because its
    /// answer is missing.
    fn write_result(&self, text: &str) -> Result<()> {
        self.write(text).inspect_err(|_| print_unwritten(text))
    }

    /// Prints one result of a stream. JSON results take one line each, and YAML results are
    /// separated by `---`.
    pub(crate) fn show_next(&self, view: &View) -> Result<()> {
        let json = self.format == Format::Json;
        let format = if json { Format::Jsonl } else { self.format };
        let separator = if format == Format::Yaml { "---\n" } else { "" };
        self.write_result(&format!("{separator}{}", self.render(view, format)))
    }

    /// Prints a text unchanged: help, a completion script, a manual page.
    pub(crate) fn print_raw(&self, text: &str) -> Result<()> {
        self.write(text)
    }

    /// Prints bytes unchanged.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<()> {
        self.write_bytes(bytes)
    }

    /// Prints clap's text, in colour if colours are on.
    pub(crate) fn print_styled(&self, text: &clap::builder::StyledStr) -> Result<()> {
        if self.color_out {
            self.write(&text.ansi().to_string())
        } else {
            self.write(&text.to_string())
        }
    }

    /// Prints a note for people to stderr, unless --quiet is set.
    pub(crate) fn note(&self, text: &str) {
        if self.verbosity != Verbosity::Quiet {
            print_line_to_stderr(&format_for_stderr(text));
        }
    }

    /// Reports the success of a command that has no other result: as a document in JSON and YAML
    /// formats, and otherwise as a note.
    pub(crate) fn report_success(
        &self,
        kind: &'static str,
        fields: Value,
        text: &str,
    ) -> Result<()> {
        match self.format {
            Format::Json | Format::Jsonl | Format::Yaml => self.show(&View::document(kind, fields)),
            Format::Table
            | Format::Plain
            | Format::Name
            | Format::Token
            | Format::Junit
            | Format::Nagios
            | Format::Prometheus => {
                self.note(text);
                Ok(())
            }
        }
    }

    /// Prints a note from a background thread, because a write to stderr blocks if nobody reads it.
    pub(crate) fn note_in_background(&self, text: String) {
        if self.verbosity != Verbosity::Quiet {
            let pending = PENDING_NOTES.try_read();
            drop(tokio::task::spawn_blocking(move || {
                print_line_to_stderr(&format_for_stderr(&text));
                drop(pending);
            }));
        }
    }

    /// Prints a human-readable detail to stderr if `--verbose` is set.
    pub(crate) fn print_verbose(&self, text: &str) {
        if self.verbosity == Verbosity::Details {
            print_line_to_stderr(&human::printable(text));
        }
    }

    /// Prints a failure: as a document to stdout for programs, and as lines to stderr for people.
    pub(crate) fn print_failure(&self, failure: &Failure) {
        match self.format {
            Format::Json | Format::Jsonl | Format::Yaml if !failure.stderr => {
                let view = View::document("Error", failure.document());
                // If stdout cannot be written either, nothing more can be done.
                self.show(&view).unwrap_or_default();
            }
            Format::Nagios if !failure.stderr => {
                let text = format!(
                    "DSYNC UNKNOWN - {}\n",
                    failure.fault.message.replace(['|', '\n'], " ")
                );
                self.write(&text).unwrap_or_default();
            }
            Format::Table
            | Format::Plain
            | Format::Name
            | Format::Token
            | Format::Json
            | Format::Jsonl
            | Format::Yaml
            | Format::Junit
            | Format::Nagios
            | Format::Prometheus => {
                for line in failure.message_lines() {
                    let line = format_for_stderr(&line);
                    match (self.color_err, line.strip_prefix("error:")) {
                        (true, Some(rest)) => {
                            print_line_to_stderr(&format!("\u{1b}[1;31merror:\u{1b}[0m{rest}"));
                        }
                        _ => print_line_to_stderr(&line),
                    }
                }
            }
        }
    }

    /// Writes to stdout immediately. If it has no reader any more, printing ends silently.
    fn write(&self, text: &str) -> Result<()> {
        self.write_bytes(text.as_bytes())
    }

    fn write_bytes(&self, bytes: &[u8]) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed.store(true, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => {
                self.closed.store(true, Ordering::Relaxed);
                let text = format!("cannot write to stdout: {error}");
                Err(Failure::new(Code::Internal, text).on_stderr())
            }
        }
    }
}

/// Escapes a message, and wraps it if stderr is a terminal. Files and pipes get whole lines.
fn format_for_stderr(text: &str) -> String {
    let columns = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| size.ws_col);
    fit::wrap_prose(&human::printable(text), if columns == 0 { usize::MAX } else { columns.into() })
}

fn print_unwritten(text: &str) {
    print_line_to_stderr("the following output could not be written to stdout:");
    print_line_to_stderr(text.trim_end());
}

/// Returns whether stdin and stderr are terminals, so that the user can answer a prompt.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks the user for confirmation, unless `yes` is set. Without a terminal, fails with a hint to
/// use `--yes`.
pub(crate) fn confirm(question: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    if !is_interactive() {
        return Err(Failure::usage(format!("{question} Not done without confirmation"))
            .hint("add --yes to confirm"));
    }
    let mut err = io::stderr().lock();
    let asked = write!(err, "{question} [y/N] ").and_then(|()| err.flush());
    drop(err);
    let mut answer = String::new();
    let read = asked.and_then(|()| io::stdin().lock().read_line(&mut answer));
    match (read, answer.trim().to_ascii_lowercase().as_str()) {
        (Ok(_), "y" | "yes") => Ok(()),
        _ => Err(Failure::usage("cancelled: the answer was not yes")),
    }
}

/// Returns whether a path is another name of stdout.
pub(crate) fn is_stdout(file: &Path) -> bool {
    ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|name| file == Path::new(name))
}

/// Checks that `file` can be replaced by a new file, and returns its path with symbolic links
/// resolved.
///
/// # Errors
/// Fails if the path is `-`, or is not a regular file, such as a device or a pipe.
pub(crate) fn resolve_output_file(file: &Path) -> Result<PathBuf> {
    let refused = |what: &str| {
        Failure::usage(format!("{} {what}", file.display()))
            .hint("choose a regular file, or one that does not exist yet")
    };
    if file == Path::new("-") {
        return Err(refused(
            "is not a regular file: stdout is reserved for the summary of this command",
        ));
    }
    // A path to a stream of this process may lead to a file that others write to as well.
    let is_in_memory = file.starts_with("/dev/shm") && file.iter().all(|part| part != "..");
    if file.starts_with("/dev") && !is_in_memory || file.starts_with("/proc") {
        return Err(refused("refers to a device or a stream"));
    }
    match fs::metadata(file) {
        Ok(there) if !there.is_file() => Err(refused("exists and is not a regular file")),
        Ok(_) => Ok(fs::canonicalize(file).unwrap_or_else(|_| file.to_owned())),
        // Any error will be reported when the file is created.
        Err(_) => Ok(file.to_owned()),
    }
}

/// Returns whether replacing `file` would destroy anything.
pub(crate) fn has_contents(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|there| there.len() > 0)
}

/// Returns the path of a temporary file that will replace `file`. Process ids would not do: they
/// are predictable, and repeat across containers.
pub(crate) fn draft_path(file: &Path) -> PathBuf {
    file.with_extension(format!("part.{:016x}", rand::random::<u64>()))
}

/// Returns the directory that contains `file`.
pub(crate) fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes the name of a new or renamed file durable.
pub(crate) fn sync_parent_dir(file: &Path) -> io::Result<()> {
    fs::File::open(parent_dir(file))?.sync_all()
}

/// Forwards output from a child process to stderr. Writes on another thread, so that a blocked
/// stderr stalls only the child.
pub(crate) async fn forward_child_stderr(said: Vec<u8>) {
    let writing = move || io::stderr().lock().write_all(&said).unwrap_or_default();
    tokio::task::spawn_blocking(writing).await.unwrap_or_default();
}

/// Prints a line to stderr. Errors are ignored.
fn print_line_to_stderr(line: &str) {
    writeln!(io::stderr().lock(), "{line}").unwrap_or_default();
}

/// Renders a view as text in the given format.
fn render_view(view: &View, format: Format, color: bool, width: usize) -> String {
    match format {
        // The doctor creates the formats for monitoring itself.
        Format::Table | Format::Junit | Format::Nagios | Format::Prometheus => {
            render::render_table_format(view, color, width)
        }
        Format::Plain => render::render_plain_format(view),
        Format::Name => join_lines(view.names.iter().cloned()),
        Format::Token => {
            let tokens =
                view.document.records().iter().filter_map(|one| one.get("token")?.as_str());
            join_lines(tokens.map(str::to_owned))
        }
        Format::Json => {
            let text =
                serde_json::to_string_pretty(&view.document.complete_json()).unwrap_or_default();
            format!("{}\n", human::printable_json(&text))
        }
        Format::Jsonl => {
            let text = join_lines(view.document.record_documents().iter().map(Value::to_string));
            human::printable_json(&text).into_owned()
        }
        Format::Yaml => yaml::format_yaml(&view.document.complete_json()),
    }
}

fn join_lines(texts: impl IntoIterator<Item = String>) -> String {
    texts.into_iter().fold(String::new(), |mut all, line| {
        all.push_str(&line);
        all.push('\n');
        all
    })
}

#[cfg(test)]
pub(crate) fn text_for_test(view: &View, format: Format) -> String {
    render_view(view, format, false, usize::MAX)
}
