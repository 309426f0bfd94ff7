//! Tests of a single node: its configuration, its log on real files, and its health check.

mod config;
mod full_disk;
mod healthcheck;
mod log_damage;
mod log_kill;
mod log_suite;
