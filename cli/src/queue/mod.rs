//! `dsctl queue …`: the verbs that read files, wait long, stream or start programs. The others are in `dsync_ops`.

mod dlq;
mod export;
mod import;
mod jsonl;
mod lines;
mod pages;
mod pop;
mod push;
pub(super) mod stats;
#[cfg(test)]
mod view_tests;
mod work;

use self::dlq::Dlq;
use self::export::Export;
use self::import::Import;
use self::pop::Pop;
use self::push::Push;
use self::stats::Stats;
use self::work::args::Work;
use crate::verbs::subcommands;

dsync_ops::queue_verbs!(subcommands);
