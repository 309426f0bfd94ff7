//! The dsync daemon: a process has one role.

pub mod args;
pub mod assembly;
pub mod config;
pub mod demo;
pub mod descriptors;
pub mod dev;
pub mod directory;
mod doors;
pub mod exit;
pub mod forward;
pub mod gauges;
pub mod greeting;
pub mod healthcheck;
pub mod node;
pub mod raft;
pub mod report;
pub mod roles;
pub mod run;
pub mod security;
pub mod server;
pub mod shutdown_notice;
pub mod start;
pub mod store;
pub mod surroundings;
pub mod task;
pub mod telemetry;
pub mod version;
