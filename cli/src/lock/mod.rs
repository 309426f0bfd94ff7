//! `dsctl lock …`: the verbs that wait, watch or start programs. The others are in `dsync_ops`.

mod acquire;
mod ancestors;
mod args;
mod asking_subshells;
mod calling_script;
mod convert;
pub(crate) mod lease;
mod list;
mod owner;
pub(crate) mod refusal;
mod release;
mod run;
mod show;
mod supervise;
mod watch;

use self::args::{Acquire, Run};
use self::convert::Convert;
use self::list::List;
use self::release::Release;
use self::show::Show;
use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::verbs::subcommands;

dsync_ops::lock_verbs!(subcommands);

/// The session descriptions of `lock run` and `lock acquire --keepalive`, which keep their sessions
/// alive while they run.
const BY_RUN: &str = dsync_ops::lock::Release::HELD_BY_DSCTL[0];
const BY_KEEPALIVE: &str = dsync_ops::lock::Release::HELD_BY_DSCTL[1];
/// Description of the session of a `lock run` that has ended.
const BY_HOLD: &str = dsync_ops::lock::Release::HELD_BY_DSCTL[2];
