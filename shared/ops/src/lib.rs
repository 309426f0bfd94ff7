//! The commands (verbs) of dsync. `dsctl` and the HTTP gateway share these implementations.
//!
//! A verb is one file with three things:
//! - its **parameters**, a struct that is both the arguments of `dsctl` and the [`Parameters`] of a route;
//! - its **answer**, a struct that is the JSON document, its schema, and the table for people ([`Answer`]);
//! - **what it does** ([`Operation::run`]), over a [`Backend`]: a client in `dsctl`, the node in `dsd`.
//!
//! The `mod.rs` of each command group lists its verbs in a table, from which `dsctl` generates its
//! subcommands and `dsd` its routes and `openapi.json`. For each program, a verb is one of:
//! - `derived`: generated from the table, without further code;
//! - `own`: the program adds its own code, for example to read stdin or an `ETag`. Without that code,
//!   the program does not compile;
//! - `none`: the program does not offer the verb.
//!
//! The table also declares the [`policy`] of each verb.
//!
//! `CONTRIBUTING.md` explains how to add a verb.

#![expect(clippy::missing_errors_doc, reason = "an `Error` carries its own message and hint")]

// Lets the derive macros refer to this crate as `dsync_ops` from within the crate too.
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
