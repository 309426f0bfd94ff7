//! Logs of nodes: names of events, and masking of secrets.

mod event;
mod mask;

pub use event::NodeEvent;
pub use mask::{MASKED, is_secret, mask, mask_tokens};
