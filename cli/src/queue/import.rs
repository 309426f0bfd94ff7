//! `dsctl queue import`.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use dsync_core::name::Name;
use dsync_ops::parse;
use dsync_ops::queue::JobFields;

use super::lines::push_lines;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::input::open_file;
use crate::verbs::Execute;

/// Push jobs that `queue export` wrote, from a file or stdin
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue import mails mails.jsonl")]
#[group(skip)]
pub(crate) struct Import {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    queue: Name,
    /// File to read; - or nothing: stdin
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: JobFields,
}

impl Execute for Import {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let template = self.fields.template(ctx)?;
        let from = match self.file.as_deref() {
            None => Box::new(io::stdin()),
            Some(file) if file == Path::new("-") => Box::new(io::stdin()),
            Some(file) => open_file(file)?,
        };
        push_lines(ctx, &self.queue, &template, &self.fields, from).await
    }
}
