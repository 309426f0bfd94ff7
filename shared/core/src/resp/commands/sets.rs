//! Commands on sets.

use crate::resp::table::Command;

pub(super) const ROWS: &[Command] = &[];
