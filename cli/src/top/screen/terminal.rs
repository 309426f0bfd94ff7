//! Controls the terminal, and restores it however the program ends.

use std::io::{self, IsTerminal as _, stdout};
use std::mem::ManuallyDrop;

use crossterm::event::{Event as Happened, EventStream, KeyEvent, KeyEventKind};
use crossterm::execute;
use crossterm::terminal::{EnterAlternateScreen, enable_raw_mode};
use dsync_core::Code;
use futures::StreamExt as _;
use ratatui::DefaultTerminal;
use ratatui::text::Text;
use rustix::process::{Signal as Number, getpgid, getpid, getppid, getsid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{Failure, Result};
use crate::top::Sample;

use super::draw::draw_screen;
use super::state::{Extent, State};

/// Returns whether stdin and stdout are a terminal.
pub(crate) fn has_interactive_terminal() -> bool {
    io::stdin().is_terminal() && stdout().is_terminal()
}

/// The terminal while this program controls it. Dropping this restores the terminal; a panic
/// restores it before printing its message.
#[derive(Debug)]
pub(crate) struct Screen {
    /// Never dropped, because its `Drop` prints to stderr if the terminal is gone, and stderr is
    /// then gone too.
    terminal: ManuallyDrop<DefaultTerminal>,
    keys: EventStream,
    stops: Signal,
    color: bool,
}

/// Events of the terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Key(KeyEvent),
    Resized,
    /// The user wants to suspend the program.
    Suspend,
}

impl Screen {
    /// Takes control of the terminal.
    ///
    /// # Errors
    /// Fails with `Internal` if the terminal cannot be set up, and leaves it unchanged.
    pub(crate) fn open(color: bool) -> Result<Self> {
        let stops = signal(SignalKind::from_raw(Number::TSTP.as_raw())).map_err(terminal_error)?;
        let terminal = ratatui::try_init().map_err(|error| {
            restore_terminal();
            terminal_error(error)
        })?;
        let terminal = ManuallyDrop::new(terminal);
        Ok(Self { terminal, keys: EventStream::new(), stops, color })
    }

    /// Draws the screen, and returns the size of the current view.
    pub(crate) fn draw(&mut self, sample: &Sample, state: &State) -> Result<Extent> {
        let mut extent = Extent::default();
        let draw = |frame: &mut ratatui::Frame<'_>| {
            extent = paint(frame, sample, state, self.color);
        };
        self.terminal.draw(draw).map_err(terminal_error)?;
        Ok(extent)
    }

    /// Waits for the next key press, resize or suspend request.
    ///
    /// # Cancel safety
    /// Cancel safe: no event is lost.
    pub(crate) async fn next_event(&mut self) -> Result<Event> {
        loop {
            let happened = tokio::select! {
                happened = self.keys.next() => happened,
                Some(()) = self.stops.recv() => return Ok(Event::Suspend),
            };
            match happened {
                Some(Ok(Happened::Key(key))) if key.kind != KeyEventKind::Release => {
                    return Ok(Event::Key(key));
                }
                Some(Ok(Happened::Resize(..))) => return Ok(Event::Resized),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(terminal_error(error)),
                None => return Err(terminal_error("keyboard input was closed")),
            }
        }
    }

    /// Gives the terminal back to the shell until the program is continued. If no shell could
    /// continue it, this does nothing.
    pub(crate) fn suspend(&mut self) -> Result<()> {
        if !is_shell_job() {
            return Ok(());
        }
        ratatui::try_restore().map_err(terminal_error)?;
        self.terminal.show_cursor().map_err(terminal_error)?;
        kill_process(getpid(), Number::STOP).map_err(terminal_error)?;
        // The shell has resumed the program, so set up the terminal again.
        enable_raw_mode().map_err(terminal_error)?;
        execute!(stdout(), EnterAlternateScreen).map_err(terminal_error)?;
        self.terminal.clear().map_err(terminal_error)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore_terminal();
        self.terminal.show_cursor().unwrap_or_default();
    }
}

/// Draws one frame.
pub(super) fn paint(
    frame: &mut ratatui::Frame<'_>,
    sample: &Sample,
    state: &State,
    color: bool,
) -> Extent {
    let area = frame.area();
    let size = (usize::from(area.width), usize::from(area.height));
    let (lines, extent) = draw_screen(sample, state, size, color);
    frame.render_widget(Text::from(lines), area);
    extent
}

/// Restores the terminal. Errors do not matter if the terminal is gone.
fn restore_terminal() {
    ratatui::try_restore().unwrap_or_default();
}

/// Returns whether a shell started this program as a job. Only then can the shell resume it.
fn is_shell_job() -> bool {
    let Some(parent) = getppid() else { return false };
    let same_session = matches!((getsid(Some(parent)), getsid(None)), (Ok(a), Ok(b)) if a == b);
    let own_group = matches!((getpgid(Some(parent)), getpgid(None)), (Ok(a), Ok(b)) if a != b);
    same_session && own_group
}

fn terminal_error(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, format!("the terminal cannot be used: {error}"))
        .hint("`dsctl top --once` needs no terminal")
}
