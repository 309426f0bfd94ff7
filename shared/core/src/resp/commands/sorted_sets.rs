//! Commands on sorted sets.

use crate::resp::table::Command;

pub(super) const ROWS: &[Command] = &[];
