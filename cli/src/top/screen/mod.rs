//! The live view of `dsctl top`. The content of the screen is a pure function of the data, the keys
//! pressed and the size; only `terminal` accesses the terminal.

mod draw;
mod grid;
mod state;
mod terminal;
#[cfg(test)]
mod tests;

pub(crate) use state::{State, Step, handle_key};
pub(crate) use terminal::{Event, Screen, has_interactive_terminal};
