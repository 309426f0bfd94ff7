//! The queue service: commands, workers, backups and full stores.

mod full;
mod other_store;
mod queue_backups;
mod queue_export;
mod queue_lines;
mod queue_work;
mod queue_workers;
mod redis_backups;

mod basic {
    mod queue_cli;
}
