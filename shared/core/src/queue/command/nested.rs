//! Decodes nested commands with a depth limit. Each level costs only two bytes of input but a whole
//! stack frame, so unlimited nesting could overflow the stack.

use std::cell::Cell;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Maximum nesting depth. Only one level is valid, but a few more are decoded so that validation
/// can report a clear error.
const DEPTH_MAX: u8 = 4;

thread_local! {
    /// Current nesting depth. Thread-local because serde cannot pass state down to fields.
    static DEPTH: Cell<u8> = const { Cell::new(0) };
}

pub(crate) fn deserialize_command<'de, D: Deserializer<'de>, C: Deserialize<'de>>(
    from: D,
) -> Result<Box<C>, D::Error> {
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(D::Error::custom("commands are nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let command = Box::deserialize(from);
    DEPTH.set(depth);
    command
}

#[cfg(test)]
mod tests {
    use crate::queue::Command;

    #[test]
    fn a_megabyte_of_nested_commands_is_refused() {
        let once = Command::Once { key: 0, command: Box::new(Command::Resume) };
        let bytes = postcard::to_stdvec(&once).unwrap();
        let (level, innermost) = bytes.split_at(2);
        let deep = [&level.repeat(500_000), innermost].concat();
        assert!(postcard::from_bytes::<Command>(&deep).is_err());
        assert_eq!(postcard::from_bytes(&bytes), Ok(once));
    }
}
