//! Lock owners that span several commands.
//!
//! Each command has an id, and knows the ids of the enclosing commands, which `lock run` passes on
//! in the environment. A command can re-enter the locks that they hold, and while it waits, they
//! count as waiting too. Sibling commands, such as those that `make -j` starts, still exclude each
//! other. `--id` gives separate commands the same id.

use dsync_core::lock::{LINE_MAX, owner_id};
use dsync_core::protocol::name::Name;

/// Returns the ids of the enclosing commands, outermost first, followed by this command's id.
pub(super) fn owner_chain(around: &str, id: Option<&Name>, own: u128) -> Vec<u128> {
    let own = id.map_or(own, |id| owner_id(id.as_str()));
    let around = around.split(',').filter_map(|id| u128::from_str_radix(id, 16).ok());
    let mut line: Vec<u128> = around.filter(|id| *id != own).collect();
    line.drain(..line.len().saturating_sub(LINE_MAX - 1));
    line.push(own);
    line
}

/// Formats a chain of owner ids as the environment variable that nested commands read.
pub(super) fn format_chain(line: &[u128]) -> String {
    line.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_chain_includes_enclosing_commands_up_to_the_limit() {
        let outer = owner_chain("", None, 0xa);
        let inner = owner_chain(&format_chain(&outer), None, 0xb);
        assert_eq!((&outer[..], &inner[..]), (&[0xa][..], &[0xa, 0xb][..]));
        assert_eq!(owner_chain("no id,-1,", None, 0xa), [0xa]);
        let deep: Vec<u128> = (1..100).collect();
        let last = owner_chain(&format_chain(&deep), None, 0xffff);
        assert_eq!((last.len(), last[LINE_MAX - 2..].to_vec()), (LINE_MAX, vec![99, 0xffff]));
    }

    #[test]
    fn same_id_flag_gives_the_same_owner_id() {
        let [deploy, other] = ["deploy-17", "deploy-18"].map(|id| Name::parse("id", id).unwrap());
        let one = owner_chain("", Some(&deploy), 1);
        assert_eq!(one, owner_chain("", Some(&deploy), 2));
        assert_ne!(one, owner_chain("", Some(&other), 1));
        assert_eq!(
            owner_chain(&format_chain(&one), Some(&deploy), 3),
            one,
            "inside its own command"
        );
    }
}
