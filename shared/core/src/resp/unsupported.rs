//! The error for a command that is not in the table.

use super::reply::{Reply, argument_excerpt};

/// The beginnings of the commands for streams, geo indexes and `HyperLogLog`.
const FAMILIES: [&str; 3] = ["x", "geo", "pf"];

/// Other commands of Redis or Valkey that change keys, and the reads that go with them.
///
/// Administrative commands such as `MEMORY` and `MODULE` are left out on purpose: libraries try
/// them, and go on after `ERR unknown command`.
const COMMANDS: &str = "dump restore migrate move swapdb fcall fcall_ro \
    hexpire hexpireat hpexpire hpexpireat hpersist httl hpttl hexpiretime hpexpiretime \
    hgetdel hgetex hsetex msetex delifeq vadd vrem vsetattr vsim";

/// Returns whether a Redis, perhaps with a module, would have run the command.
pub(crate) fn exists_in_redis(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    // Modules name their commands like `JSON.SET`.
    name.contains('.')
        || FAMILIES.iter().any(|family| name.starts_with(family))
        || COMMANDS.split(' ').any(|command| command == name)
}

/// Returns the error for an unknown command. It always has Redis' words, because programs look for
/// them to detect a missing module.
pub(super) fn unknown_command(name: &[u8], arguments: &[&[u8]]) -> Reply {
    let mut first = String::new();
    for argument in arguments {
        if first.len() >= 128 {
            break;
        }
        first = format!("{first}'{}' ", argument_excerpt(argument));
    }
    let name = argument_excerpt(name);
    let text = format!("unknown command '{name}', with args beginning with: {first}");
    if exists_in_redis(&name) { Reply::refusal(text) } else { Reply::error(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_redis_would_run_are_refusals() {
        for (names, code) in [
            ("XADD geoadd PFADD JSON.SET restore HEXPIRE hgetdel", "REFUSED"),
            ("FOO MEMORY module DSYNC/1", "ERR"),
        ] {
            for name in names.split(' ') {
                let text =
                    format!("{code} unknown command '{name}', with args beginning with: 'k' ");
                assert_eq!(unknown_command(name.as_bytes(), &[b"k"]), Reply::Error(text));
            }
        }
    }
}
