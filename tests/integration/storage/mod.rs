//! The Raft log on real files.

mod full_disk;
mod log_damage;
mod log_suite;

mod basic {
    mod log_kill;
}
