//! Keeps nodes of an earlier format from writing.
//!
//! A node that was frozen while the format was raised still has its connection, and runs its own
//! scripts. So the data itself must make those scripts fail. A script can access only the keys of
//! one hash tag, so each hash tag has its own `format` key, and is fenced in a separate step:
//!
//! | keys | what scripts of formats 1 and 2 read before they write | since format 3 |
//! |---|---|---|
//! | a queue | its counters: `s` in the hash `c` | a text that is too short for them; they are in `S` |
//! | a new queue | the size of the sorted set `queues` | a string; the names are in `names` |
//! | queue nodes | the hash `dsync:members` | a string; the heartbeats are in `beats` |
//! | the cache | the hashes `s` and `b` | strings; their contents are in `state` and `beats` |
//!
//! No job or value is moved. Scripts since format 3 refuse a later format (`lua/format.lua`), which
//! therefore only has to set the `format` keys. Our scripts also refuse a hash tag that has not been
//! fenced for a served format (`lua/served.lua`).

use super::Call;
use crate::compat::format::Format;
use crate::{cache, queue};

/// The key that holds the format for which all [`calls`] were executed. It is lost together with
/// their effects if the store is emptied or an earlier backup is restored.
pub const FENCED: &str = "dsync:fenced";

/// The error code with which a script refuses a hash tag that is not fenced.
pub const UNFENCED: &str = "DSYNCUNFENCED";

/// The Lua script that each of the [`calls`] runs.
pub const FENCE: &str = concat!(include_str!("lua/format.lua"), include_str!("lua/fence.lua"));

/// Returns the script calls that fence all keys. They may run in any order, and repeatedly. The
/// calls for the heartbeats come first.
pub fn calls(format: Format) -> Vec<Call> {
    let call = |moved: &[(&[u8], &str)]| {
        let names = moved.iter().map(|(_, name)| name.as_bytes().to_vec());
        Call {
            keys: moved.iter().map(|(key, _)| key.to_vec()).collect(),
            args: std::iter::once(format.to_string().into_bytes()).chain(names).collect(),
        }
    };
    let state = cache::import::layout::STATE_KEY.as_bytes();
    let signs = cache::import::layout::HEARTBEAT_KEY.as_bytes();
    let nodes = [
        call(&[(queue::redis::HEARTBEAT_KEYS.as_bytes(), "beats")]),
        call(&[(state, "state"), (signs, "beats")]),
    ];
    let partition = |number| call(&[(&queue::redis::names_key(number), "names")]);
    nodes.into_iter().chain((0..queue::PARTITIONS).map(partition)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_script_begins_with_the_check_of_the_format() {
        let check = concat!(include_str!("lua/format.lua"), include_str!("lua/served.lua"));
        assert!(check.contains(&format!("FORMAT_MAX = {}\n", Format::LATEST)));
        assert!(check.contains(&format!("FORMAT_MIN = {}\n", Format::OLDEST_SERVED)));
        assert!(check.contains(UNFENCED));
        let of_queue = [
            queue::redis::COMMANDS.as_str(),
            queue::redis::READS,
            queue::redis::MEMBERS,
            queue::redis::BACKUP,
        ];
        assert!(of_queue.iter().all(|script| script.starts_with(check)));
    }
}
