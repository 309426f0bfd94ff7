//! `dsctl help`.

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::{Exit, TABLE};

use super::args::Help;
use super::{commands, view};

/// Explains a command, or prints the exit codes.
pub(crate) fn run(args: &Help, ctx: &Ctx) -> Result<Exit> {
    match args.topic.as_slice() {
        [topic] if topic == "exit-codes" => ctx.out.show(&view::exit_codes_view(TABLE))?,
        words => ctx.out.print_styled(&commands::long_help(words)?)?,
    }
    Ok(Exit::Done)
}
