//! The process: from the command line and the configuration to a running node, and its shutdown.
//!
//! This is the top layer. It uses all other modules of the daemon.

pub mod args;
pub mod bootstrap;
pub mod config;
mod data_dir;
pub mod demo;
pub mod dev;
pub mod exit;
mod exit_reason;
pub mod fd_limit;
mod free_ports;
pub mod healthcheck;
mod memory_limit;
pub mod report;
pub mod run;
mod sample;
pub mod shutdown_notice;
pub mod start;
mod start_history;
mod stored_name;
mod threads;
