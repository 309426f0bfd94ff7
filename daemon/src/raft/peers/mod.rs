//! Sends Raft calls to the other members, and validates and handles their calls.

pub(super) mod appends;
pub(super) mod applied;
pub(super) mod contact;
pub(super) mod links;
pub(super) mod network;
pub(super) mod service;
pub(super) mod transport;
pub(super) mod validate;
