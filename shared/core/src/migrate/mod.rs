//! Reads what formats 1 to 6 stored. These formats are replayed, and never served.
//!
//! A stopped node leaves a log whose tail may be in any format, and only the rules of that format
//! replay it to the state that its clients saw. So the old commands, algorithms and decoders are
//! kept here, and the state machines reach them through one-line tests of a [`Replay`] rule.

pub mod cache;
pub mod lock;
pub mod queue;
mod replay;
mod waiting;

pub use self::replay::Replay;
pub use self::waiting::waiting_message;
