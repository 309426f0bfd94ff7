//! Lock owners that span several commands.
//!
//! Each command has an id, and knows the ids of the enclosing commands, which `lock run` passes on
//! in the environment. A command can re-enter the locks that they hold, and while it waits, they
//! count as waiting too. Sibling commands, such as those that `make -j` starts, still exclude each
//! other. `--id` gives separate commands the same id.

use dsync_core::lock::{LINE_MAX, owner_id};
use dsync_core::protocol::name::Name;

use super::Ctx;
use super::ancestors::pid_namespace_id;

/// Returns the owner id for the flags `--id` and `--owner`, or `None` without `--id`.
///
/// An id such as `job-$$` is unique only among the processes of one machine or container. The owner
/// label does not tell these apart either, because containers can share a host name, and an image can
/// set `DSCTL_OWNER`. So only `--owner` makes an id count elsewhere.
pub(super) fn named_id(ctx: &Ctx, id: Option<&Name>, owner: Option<&Name>) -> Option<u128> {
    let id = id?;
    // The separator is unambiguous, because a name cannot contain a line break.
    Some(owner_id(&match owner {
        Some(owner) => format!("{owner}\n\n{id}"),
        None => format!("{}\n{}\n{id}", ctx.settings.owner, pid_namespace_id()),
    }))
}

/// Returns the ids of the enclosing commands, outermost first, followed by this command's id.
pub(super) fn owner_chain(around: &str, own: u128) -> Vec<u128> {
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
        let outer = owner_chain("", 0xa);
        let inner = owner_chain(&format_chain(&outer), 0xb);
        assert_eq!((&outer[..], &inner[..]), (&[0xa][..], &[0xa, 0xb][..]));
        assert_eq!(owner_chain("no id,-1,", 0xa), [0xa]);
        let deep: Vec<u128> = (1..100).collect();
        let last = owner_chain(&format_chain(&deep), 0xffff);
        assert_eq!((last.len(), last[LINE_MAX - 2..].to_vec()), (LINE_MAX, vec![99, 0xffff]));
    }

    #[test]
    fn a_command_inside_one_with_the_same_id_adds_nothing_to_the_chain() {
        assert_eq!(owner_chain(&format_chain(&[0xa]), 0xa), [0xa]);
    }
}
