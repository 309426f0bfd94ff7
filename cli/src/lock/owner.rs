//! Owners that span several commands. Pure.
//!
//! Each command has an id, and knows those of the commands around it: `lock run` passes them on in
//! the environment. It can enter the locks that these hold, and makes them wait while it waits. Two
//! commands beside each other, as `make -j` starts them, exclude each other as always. `--id` gives
//! separate commands one id.

use dsync_core::lock::{LINE_MAX, owner_id};
use dsync_core::protocol::name::Name;

/// Ids of the commands around this one, from the outermost on, and its own.
pub(super) fn line(around: &str, id: Option<&Name>, own: u128) -> Vec<u128> {
    let own = id.map_or(own, |id| owner_id(id.as_str()));
    let around = around.split(',').filter_map(|id| u128::from_str_radix(id, 16).ok());
    let mut line: Vec<u128> = around.filter(|id| *id != own).collect();
    line.drain(..line.len().saturating_sub(LINE_MAX - 1));
    line.push(own);
    line
}

/// The same as a variable for the commands inside.
pub(super) fn text(line: &[u128]) -> String {
    line.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_knows_those_around_it() {
        let outer = line("", None, 0xa);
        let inner = line(&text(&outer), None, 0xb);
        assert_eq!((&outer[..], &inner[..]), (&[0xa][..], &[0xa, 0xb][..]));
        assert_eq!(line("no id,-1,", None, 0xa), [0xa]);
        let deep: Vec<u128> = (1..100).collect();
        let last = line(&text(&deep), None, 0xffff);
        assert_eq!((last.len(), last[LINE_MAX - 2..].to_vec()), (LINE_MAX, vec![99, 0xffff]));
    }

    #[test]
    fn one_name_is_one_id() {
        let [deploy, other] = ["deploy-17", "deploy-18"].map(|id| Name::parse("id", id).unwrap());
        let one = line("", Some(&deploy), 1);
        assert_eq!(one, line("", Some(&deploy), 2));
        assert_ne!(one, line("", Some(&other), 1));
        assert_eq!(line(&text(&one), Some(&deploy), 3), one, "inside its own command");
    }
}
