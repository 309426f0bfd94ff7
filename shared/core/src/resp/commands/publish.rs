//! `PUBLISH` and `SPUBLISH`.

use super::{Answer, Arguments, exactly};
use crate::cache::keyspace::Keyspace;
use crate::resp::pubsub::{Message, check_name};
use crate::resp::reply::{Reply, argument_excerpt};
use crate::resp::sentinel::is_reserved;
use crate::resp::table::{Command, Intent, NONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("publish", 3, NONE, |keyspace, arguments| publish(keyspace, arguments, false))
        .with_intent(Intent::Shrink),
    Command::write("spublish", 3, NONE, |keyspace, arguments| publish(keyspace, arguments, true))
        .with_intent(Intent::Shrink),
];

/// Replies 0, because the leader knows no subscribers. The gateway fills in their number.
fn publish(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, is_sharded: bool) -> Answer {
    let [channel, payload] = exactly(arguments)?;
    if is_reserved(channel) {
        let name = argument_excerpt(channel);
        return Err(Reply::refusal(format!("the channel {name} is reserved for Sentinel events")));
    }
    keyspace.publish(Message {
        is_sharded,
        channel: check_name(channel)?,
        payload: payload.into(),
    })?;
    Ok(Reply::Integer(0))
}
