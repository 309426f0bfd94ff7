//! `dsctl cache …`: the verbs that read files, print bytes or stream. The others are in `dsync_ops`.

mod get;
mod invalidate;
mod keys;
mod load;
mod policy;
mod set;
pub(super) mod stats;
#[cfg(test)]
mod view_tests;

use self::get::{Get, Mget};
use self::invalidate::Invalidate;
use self::keys::Keys;
use self::policy::SetPolicy;
use self::set::{Mset, Set};
use self::stats::Stats;
use crate::verbs::subcommands;

dsync_ops::cache_verbs!(subcommands);
