//! `dsctl completion SHELL`.

use clap::CommandFactory as _;

use crate::args::Cli;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;

use super::args::Completion;

/// Prints the completion script of a shell.
pub(crate) fn run(args: &Completion, ctx: &Ctx) -> Result<Exit> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "dsctl", &mut script);
    ctx.out.print_raw(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}
