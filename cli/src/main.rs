//! `dsctl`: the admin CLI of dsync. It talks to any node.
#![expect(
    clippy::doc_markdown,
    reason = "doc comments of arguments are help texts, where backticks would show"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a request hopes for one kind of answer; every other one is a refusal"
)]

mod about;
mod access;
mod app;
mod args;
mod backend;
mod backup;
mod bench;
mod cache;
mod child;
mod cluster;
mod connect;
mod context;
mod ctx;
mod debug;
mod doctor;
mod error;
mod exit;
mod hints;
mod input;
mod lock;
mod logs;
mod node;
mod output;
#[cfg(test)]
mod output_snapshots;
mod queue;
mod raft;
mod run;
mod settings;
mod signals;
mod survey;
mod top;
mod verbs;
mod version;
mod watch;

use std::process::ExitCode;

fn main() -> ExitCode {
    app::main()
}
