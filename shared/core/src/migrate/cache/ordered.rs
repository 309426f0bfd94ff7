//! Replays the batches of writes of format 6, which every replica evaluated itself.
//!
//! This code is frozen: a change would make an old log replay to another state.

mod batches;
mod late;
mod message;
mod number;
mod parse;
mod plan;
pub mod script;
mod step;
mod step_result;
mod transaction;

pub(crate) use self::batches::LastBatch;
pub use self::message::{BatchResult, Late, Request, Transaction, Write, WriteBatch, WriteResult};
pub use self::step::{End, IfTtl, SetReply, Step, When};
pub use self::step_result::StepResult;
