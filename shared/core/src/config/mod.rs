//! Configuration of a node: pure parsing and validation.
//!
//! The daemon reads flags, environment variables and `.env` files; this module evaluates them. The
//! result is either a [`NodeConfig`] with the source of each value, or **all** problems at once.
//!
//! Precedence: flags, environment variables (an empty value means unset), `.env` files (the last
//! one wins), defaults.
//!
//! # `.env` files
//! One `KEY=value` per line, optionally with `export`. A value is unquoted, or completely in single
//! or double quotes. Every value is literal: `$` is a dollar sign, and variables are not expanded.
//! A `#` after a space starts a comment. Only double quotes have escapes: `\\`, `\"`, `\'`, `\$`,
//! `\ ` and `\n`. Ambiguous lines are refused, and so is a setting that refers to a variable.

mod address;
mod agreement;
mod all_roles;
mod build;
mod cache;
mod identity;
mod key;
mod limits;
mod node_config;
mod problem;
mod redis;
mod removed;
mod security;
mod tuning;
mod values;
mod variables;

pub mod dotenv;
pub mod installed;

#[cfg(test)]
mod tests;

pub use address::{ADDRESSES_MAX, Address, format_host_port, split_host_port};
pub use agreement::Agreement;
pub use all_roles::{DEFAULT_PORT, ips_needing_route_lookup};
pub use build::{AUTO, Resolved, resolve, resolve_partial_config};
pub use cache::CacheConfig;
pub use key::Key;
pub use limits::LimitsConfig;
pub use node_config::{
    LogFormat, NodeConfig, Redis, Secret, Store, Timers, normalize_member_address,
};
pub use problem::{Problem, Refused, Warning};
pub use removed::removed_settings;
pub use security::{
    OLD_REDIS_PASSWORD, Security, TlsFiles, is_accessible_to_others, is_writable_by_others,
    secret_files,
};
pub use tuning::parse_log_level;
pub use values::{EnvFile, EnvLine, Flag, Inputs, Setting, files_to_read};
