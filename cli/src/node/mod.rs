//! `dsctl node …`: the verb that streams. The others are in `dsync_ops`.

pub(crate) mod ping;

use self::ping::Ping;
use crate::verbs::subcommands;

dsync_ops::node_verbs!(subcommands);
