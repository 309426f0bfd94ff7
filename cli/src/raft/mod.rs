//! `dsctl raft …`: the verbs that use files or show progress. The others are in `dsync_ops`.

mod args;
mod probe;
pub(crate) mod snapshot;

use self::args::Snapshot;
use self::probe::Probe;
use crate::verbs::subcommands;

dsync_ops::raft_verbs!(subcommands);
