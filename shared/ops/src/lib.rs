//! The commands (verbs) of dsync. `dsctl` and the HTTP gateway share these implementations.
//!
//! A verb is one file with three things:
//! - its **parameters**, a struct that is both the arguments of `dsctl` and the [`Parameters`] of a route;
//! - its **answer**, a struct that is the JSON document, its schema, and the table for people ([`Answer`]);
//! - **what it does** ([`Operation::run`]), over a [`Backend`]: a client in `dsctl`, the node in `dsd`.
//!
//! The `mod.rs` of each noun lists its verbs in a table, from which `dsctl` makes its subcommands and `dsd`
//! its routes and `openapi.json`. For each of the two, a verb is
//! - `derived`: nothing more is written;
//! - `own`: it adds what only that program can do, such as reading stdin or an `ETag`. If that is missing,
//!   the program does not compile;
//! - `none`: it does not exist there.
//!
//! The table also declares the [`policy`] of each verb.
//!
//! `CONTRIBUTING.md` walks through a new verb.

#![expect(clippy::missing_errors_doc, reason = "an `Error` carries its own message and hint")]

// The derived code names this crate as other crates do.
extern crate self as dsync_ops;

mod answer;
mod backend;
pub mod batch;
pub mod cache;
pub mod cluster;
pub mod doctor;
pub mod documents;
mod error;
pub mod human;
pub mod lock;
pub mod logs;
pub mod node;
mod operation;
pub mod parameters;
pub mod parse;
pub mod policy;
pub mod queue;
pub mod raft;
pub mod view;

pub use answer::{Answer, Either, Long, Schemas, Verdict};
pub use backend::{Backend, Call, Served};
pub use dsync_derive::Parameters;
pub use error::{Error, Reason, Result};
pub use operation::{Method, Operation, Route};
pub use parameters::Parameters;
pub use queue::cron;
pub use queue::{dlq, jobs};
