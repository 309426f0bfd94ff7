//! `dsctl version`.

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::version::VERSION;

use super::view;

/// Prints the version of this program.
pub(crate) fn run(ctx: &Ctx) -> Result<Exit> {
    ctx.out.show(&view::version_view(VERSION))?;
    Ok(Exit::Done)
}
