//! Help as text, and looking up a subcommand by its name.

use clap::{Command, CommandFactory};

use crate::args::Cli;
use crate::args::usage::command_with_global_options_hidden;
use crate::error::{Failure, Result};

/// Returns the fully built subcommand at the path `words`, such as `lock acquire`.
pub(crate) fn resolve_subcommand(words: &[String]) -> Result<Command> {
    find_subcommand(Cli::command(), words)
}

fn find_subcommand(mut root: Command, words: &[String]) -> Result<Command> {
    root.build();
    let mut found = &mut root;
    for word in words {
        let parent = found.get_name().to_owned();
        found = found.find_subcommand_mut(word).ok_or_else(|| {
            Failure::usage(format!("{word:?} is not a command of {parent}"))
                .hint("`dsctl help` lists the commands; `dsctl help exit-codes` the exit codes")
        })?;
    }
    Ok(found.clone())
}

/// Returns the long help of the subcommand at the path `words`.
pub(crate) fn long_help(words: &[String]) -> Result<clap::builder::StyledStr> {
    let root = if words.is_empty() { Cli::command() } else { command_with_global_options_hidden() };
    Ok(find_subcommand(root, words)?.render_long_help())
}
