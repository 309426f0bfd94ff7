//! The queue service: commands, workers, backups and full stores.

mod full;
mod queue_cli;
mod queue_export;
mod queue_lines;
mod queue_work;
mod queue_workers;
mod redis_backups;
