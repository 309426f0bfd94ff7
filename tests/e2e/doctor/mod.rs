//! `dsctl doctor` on clusters and files that are broken on purpose.

mod clients;
mod compose;
mod files;
mod generated;
mod habits;
mod lock;
mod machine;
mod membership_changes;
mod redis;
mod restoring;
mod slowness;
mod users;
mod victims;
mod work;
