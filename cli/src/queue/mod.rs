//! `dsctl queue …`: the verbs that read files, wait long, stream or start programs. The others are in `dsync_ops`.

mod cron;
mod dlq;
pub(crate) mod export;
pub(crate) mod import;
mod imported_letters;
mod job;
mod line_reader;
mod lines;
mod plain_lines;
mod pop;
mod push;
pub(super) mod stats;
#[cfg(test)]
mod view_tests;
mod work;

use self::cron::Cron;
use self::dlq::Dlq;
use self::export::Export;
use self::import::Import;
use self::job::Job;
use self::pop::Pop;
use self::push::Push;
use self::stats::Stats;
use self::work::args::Work;
use crate::verbs::subcommands;

dsync_ops::queue_verbs!(subcommands);
