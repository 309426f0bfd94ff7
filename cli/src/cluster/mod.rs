//! `dsctl cluster …`: the verbs that wait or have an exit code of their own. The others are in `dsync_ops`.

mod founded;
mod init;
mod members;
mod upgrade;
pub(crate) mod wait;

use self::init::Init;
use self::members::{Add, Remove};
use self::upgrade::Upgrade;
use self::wait::Wait;
use crate::verbs::subcommands;

dsync_ops::cluster_verbs!(subcommands);
