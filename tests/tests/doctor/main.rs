//! `dsctl doctor` on clusters and files that are broken on purpose.

mod comings;
mod compose;
mod files;
mod lock;
mod machine;
mod redis;
