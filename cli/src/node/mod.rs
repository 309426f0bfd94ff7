//! `dsctl node …`. Only `ping`, which streams its results, is here. The other verbs are in
//! `dsync_ops`.

pub(crate) mod ping;

use self::ping::Ping;
use crate::verbs::subcommands;

dsync_ops::node_verbs!(subcommands);
