//! Tests of a single node: its configuration, its log on real files, and its health check.

mod full_disk;
mod healthcheck;
mod log_damage;
mod log_suite;

mod basic {
    mod config;
    mod log_kill;
}
