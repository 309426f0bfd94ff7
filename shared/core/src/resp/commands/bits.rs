//! Commands on the bits of strings.

use crate::resp::table::Command;

pub(super) const ROWS: &[Command] = &[];
