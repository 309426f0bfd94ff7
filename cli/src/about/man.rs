//! `dsctl man`.

use std::fs;
use std::path::Path;

use clap::Command;
use dsync_core::Code;
use serde_json::json;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;

use super::args::Man;
use super::commands;

/// Prints one manual page, or writes all of them.
pub(crate) fn run(args: &Man, ctx: &Ctx) -> Result<Exit> {
    let Some(directory) = &args.dir else {
        let page = render_page(commands::resolve_subcommand(&args.command)?)?;
        ctx.out.print_raw(&page)?;
        return Ok(Exit::Done);
    };
    fs::create_dir_all(directory).map_err(|error| write_error(directory, &error))?;
    let mut written = 0_usize;
    write_pages(commands::resolve_subcommand(&[])?, directory, &mut written)?;
    let text = format!("{written} pages written to {}", directory.display());
    let place = directory.display().to_string();
    ctx.out.report_success("ManualPages", json!({"directory": place, "pages": written}), &text)?;
    Ok(Exit::Done)
}

/// Writes the page of a command and those of its subcommands.
fn write_pages(command: Command, directory: &Path, written: &mut usize) -> Result<()> {
    for sub in command.get_subcommands() {
        write_pages(sub.clone(), directory, written)?;
    }
    let file = directory.join(format!("{}.1", man_page_name(&command)));
    let text = render_page(command)?;
    fs::write(&file, text).map_err(|error| write_error(&file, &error))?;
    *written += 1;
    Ok(())
}

/// Returns the name of a command's manual page, such as `dsctl-lock-acquire`.
fn man_page_name(command: &Command) -> String {
    command.get_display_name().unwrap_or_else(|| command.get_name()).replace(' ', "-")
}

fn render_page(command: Command) -> Result<String> {
    let name = man_page_name(&command);
    let mut text = Vec::new();
    clap_mangen::Man::new(command.disable_help_flag(true))
        .title(name.to_uppercase())
        .render(&mut text)
        .map_err(|error| {
            Failure::new(Code::Internal, format!("cannot render a manual page: {error}"))
        })?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn write_error(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Code::Internal, format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page() {
        let directory = tempfile::tempdir().unwrap();
        let mut written = 0;
        write_pages(commands::resolve_subcommand(&[]).unwrap(), directory.path(), &mut written)
            .unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), written);
        let page = fs::read_to_string(directory.path().join("dsctl-lock-acquire.1")).unwrap();
        assert!(page.contains(".TH DSCTL-LOCK-ACQUIRE 1"), "{page}");
        assert!(page.contains("dsctl lock acquire"), "{page}");
        assert!(directory.path().join("dsctl-raft-snapshot-save.1").exists());
    }
}
